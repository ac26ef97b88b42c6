"""Checks the earlier restore decisions that a plan vouches for against a replay (ADR 0031)."""

from typing import Final

from tallystick_admin.backup.archive.files import BackupError
from tallystick_admin.backup.audit.offices import Offices
from tallystick_admin.backup.restore.plan import Plan, Stage
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.members_file import History
from tallystick_node.peers.identity import RESTORED_FILE

_ADVICE: Final = (
    "Copy the file from a node's directory, or move it aside if the ledger was never restored"
)


def check_decisions(
    plan: Plan, offices: Offices, history: History, *, is_doubted: bool
) -> list[str]:
    """Returns warnings about the decisions, which are doubted if they excuse a missing record.

    Raises:
        BackupError: A decision was not made by the operators in office.
    """
    notes = [*plan.earlier]
    if plan.decision and not plan.missing_operators:  # a false proof is replaced
        notes.append(restore.without_proof(plan.decision))
    try:
        for note in (x for x in notes if not offices.has_passed(x)):
            if restore.check(note, plan.facts.genesis, history).missing:
                raise ProofError("an earlier restore decision lacks signatures")
        offices.check_at_points(notes)
        if plan.stage is Stage.OTHER_END:  # a false proof is reported instead of being replaced
            other = restore.check_signatures(plan.facts.decisions[-1], plan.facts.genesis)
            if other.proved and not other.missing:
                offices.check_at_points(plan.facts.decisions[-1:])
        if is_doubted:
            offices.check_at_times(notes)
    except ProofError as error:
        raise BackupError(f"cannot use {RESTORED_FILE}: {error}. {_ADVICE}") from error
    try:
        offices.check_at_times(plan.earlier)
    except ProofError as error:
        return [f"{RESTORED_FILE} is forged, or has a wrong time: {error}. {_ADVICE}."]
    return []
