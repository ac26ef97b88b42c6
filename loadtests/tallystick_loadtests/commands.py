"""Registers the benchmark command with the `tallystick` CLI."""

from typing import Final

from tallystick_cli.command_registration import Entry, Panels

COMMANDS: Final[Panels] = {
    "Trying it out": {
        "bench": Entry(
            "tallystick_loadtests.bench:app", "Benchmark a cluster on this machine.", "loadtests"
        ),
    },
}
