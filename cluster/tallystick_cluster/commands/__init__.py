"""The `shop`, `dev` and `cluster` commands of the `tallystick` CLI."""

from typing import Final

from tallystick_cli.command_registration import Entry, Panels

_HERE: Final = "tallystick_cluster.commands"

COMMANDS: Final[Panels] = {
    "Start here": {
        "dev": Entry(
            f"{_HERE}.dev:app",
            "Start a development ledger with a paid model.",
            "cluster",
            is_first=True,
        ),
        "shop": Entry(
            f"{_HERE}.shop:app",
            "Sell a model server's models, for real.",
            "cluster",
            is_first=True,
        ),
        "cluster": Entry(
            f"{_HERE}.cluster:app",
            "Start and stop a local cluster.",
            "cluster",
            is_first=True,
        ),
    },
}
