"""Verifies restore decisions for `tallystick audit`, by their signatures and against the log."""

from collections.abc import Sequence
from pathlib import Path

from tallystick.cli.support.output import CommandFailed
from tallystick.texts.members_files import GET_ONE
from tallystick.texts.text_files import read_text
from tallystick_ledger.errors import ProofError, UnknownNodesError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.admin.audit import Offices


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


def require_in_office(
    notes: Sequence[Note], genesis: Genesis, offices: Offices, *, is_doubted: bool
) -> None:
    """Raises `CommandFailed` unless the log shows the latest decision's signers in office.

    They must be in office at the restore point. If the decision `is_doubted`, because it comes from
    elsewhere or excuses a missing record, they must also be in office at the decision's time. That
    time is from an operator's clock, so a wrong clock must not fail every audit.
    """
    for note in notes[-1:]:
        decided = restore.Restoration.parse(note.text)
        try:
            if present := offices.at_point.get(decided):
                restore.check_in_office(note, genesis, present)
            later = offices.at_time[decided]
            if is_doubted and present and restore.missing_in_office(note, genesis, later):
                raise ProofError("its signers had left office when they made it")
        except ProofError as error:
            raise CommandFailed(
                f"The decision to restore the ledger after record {decided.last_sequence:,} is "
                f"not valid: {error}.",
                advice="Preserve the files unchanged as evidence.",
            ) from error
