"""The administration commands of the `tallystick` CLI."""

from typing import Final

from tallystick_cli.command_registration import Entry, Panels

_HERE: Final = "tallystick_admin.commands"

COMMANDS: Final[Panels] = {
    "Operating nodes": {
        "prepare": Entry(
            f"{_HERE}.prepare:app", "Prepare a new ledger for several hosts.", "node", is_first=True
        ),
        "genesis": Entry(f"{_HERE}.genesis:app", "Create or show a ledger's genesis file."),
        "backup": Entry(
            f"{_HERE}.backup:app", "Back up the log incrementally and verify it.", "node"
        ),
        "restore": Entry(
            f"{_HERE}.restore:app", "Verify a backup, or restore the ledger from it.", "node"
        ),
        "authority": Entry(
            f"{_HERE}.authority:app",
            "Renew node TLS certificates and rotate their CA.",
            "node",
        ),
        "provider": Entry(
            f"{_HERE}.provider:app", "Show who holds which power, and remove providers.", "node"
        ),
        "node": Entry(f"{_HERE}.node:app", "Set up, run and repair a node.", "node"),
    },
    "Proofs and reports": {
        "audit": Entry(f"{_HERE}.audit:app", "Verify an entire ledger offline.", "node"),
    },
}
