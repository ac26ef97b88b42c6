"""Registers the demo command with the `tallystick` CLI."""

from typing import Final

from tallystick_cli.command_registration import Entry, Panels

COMMANDS: Final[Panels] = {
    "Trying it out": {
        "demo": Entry(
            "tallystick_demo.app:app",
            "See three nodes settle real usage and survive a leader crash.",
            "cluster",
        ),
    },
}
