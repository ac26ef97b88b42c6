"""The subcommand of `tallystick` that runs the demos."""

from typing import Final

from tallystick.cli.support.command_entry import Entry, Panels

COMMANDS: Final[Panels] = {
    "Trying it out": {
        "demo": Entry(
            "tallystick_demo.app:app",
            "Watch three nodes settle real usage and survive a kill.",
            "cluster",
        ),
    },
}
