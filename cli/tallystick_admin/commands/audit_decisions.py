"""Verifies restore decisions for `tallystick audit`, by their signatures and against the log."""

from collections.abc import Sequence
from pathlib import Path

from tallystick.texts.members_files import GET_ONE
from tallystick.texts.text_files import read_text
from tallystick_admin.backup.audit.offices import Offices
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.errors import ProofError, UnknownNodesError
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.peers.identity import INCARNATION_FILE, RESTORED_FILE


def read_decisions(path: Path, history: History) -> tuple[Note, ...]:
    """Reads and verifies restore decisions. Returns () if the file does not exist.

    Raises:
        CommandFailed: The file is not a valid decision of the operators.
    """
    if not path.is_file():
        return ()
    try:
        notes = restore.parse_all(read_text(path))
        restore.check_all(notes, history.genesis, history)
    except UnknownNodesError as error:
        raise CommandFailed(f"Cannot verify {path}: {error}.", advice=GET_ONE) from error
    except ProofError as error:
        raise CommandFailed(f"{path} is not a valid restore decision: {error}.") from error
    return notes


def superseding(source: Path, notes: Sequence[Note]) -> restore.Restoration | None:
    """Returns the first decision that a node's directory lacks, or None for any other source."""
    if not notes or not (source / INCARNATION_FILE).is_file():
        return None
    own = read_text(path) if (path := source / RESTORED_FILE).is_file() else ""
    return next((restore.Restoration.parse(x.text) for x in notes if x.text not in own), None)


def require_in_office(notes: Sequence[Note], offices: Offices, *, is_doubted: bool) -> None:
    """Raises `CommandFailed` unless the log shows the signers of the decisions in office.

    The decisions are doubted if they come from elsewhere, or excuse a missing record.
    """
    try:
        offices.check_at_points(notes)
        if is_doubted:
            offices.check_at_times(notes)
    except ProofError as error:
        raise CommandFailed(
            f"A restore decision is not valid: {error}.",
            advice="Preserve the files unchanged as evidence.",
        ) from error
