"""The administration commands of the `tallystick` CLI."""

from typing import Final

from tallystick.cli.support.command_entry import Entry, Panels

_HERE: Final = "tallystick_admin.commands"

COMMANDS: Final[Panels] = {
    "Operating nodes": {
        "genesis": Entry(
            f"{_HERE}.genesis:app", "Make the genesis file of a new ledger; show one."
        ),
        "backup": Entry(
            f"{_HERE}.backup:app", "Copy what is new in the log, and check it.", "node"
        ),
        "restore": Entry(f"{_HERE}.restore:app", "Check a back-up; go on from it.", "node"),
        "authority": Entry(
            f"{_HERE}.authority:app",
            "Renew the nodes' certificates; change who signs them.",
            "node",
        ),
        "node": Entry(f"{_HERE}.node:app", "Prepare, run and repair a node.", "node"),
    },
    "Proofs and reports": {
        "audit": Entry(f"{_HERE}.audit:app", "Check a whole ledger, offline.", "node"),
    },
}
