"""Decides whether a node may take a step of deletion, from facts that it has read beforehand.

Nothing here reads the store, the archive or a clock. deletion.py plans the step itself.
"""

from collections.abc import Collection
from dataclasses import dataclass

from tallystick_ledger.governance.membership import Membership
from tallystick_node import limits
from tallystick_node.archive import deletion_blockers
from tallystick_node.archive.install import VerifiedNote


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """How far the archive has followed a node's log.

    Attributes:
        archived: The archive's last epoch.
        signed: The last epoch that a majority has signed, or 0.
        verified: The last epoch that this node has verified.
        archived_until_ns: The time at which the archive's log ends.
        log_time_ns: The time at which the node's log ends.
        now_ns: The node's clock.
        first_unarchived_ns: The time of the first block that the archive lacks, if there is one.
    """

    archived: int
    signed: int
    verified: int
    archived_until_ns: int
    log_time_ns: int
    now_ns: int
    first_unarchived_ns: int | None

    @property
    def is_behind(self) -> bool:
        """Whether the archive's log ends over an hour before the node's."""
        return self.archived_until_ns < self.log_time_ns - limits.ARCHIVE_LAG_NS

    def has_waited_for(self, time_ns: int | None) -> bool:
        return time_ns is not None and time_ns < self.now_ns - limits.ARCHIVE_LAG_NS


def member_blocker(note: VerifiedNote | None, members: Membership, signers: Collection[int]) -> str:
    """Returns which members keep all nodes from deleting, or "" if none does.

    `members` is the membership that the node has applied. `signers` have ever signed an epoch.
    """
    if note is None:
        return ""  # `last_usable_epoch` then allows no step
    # A node that is behind has not applied the latest changes, which the archive proves.
    members = max(members, note.history.newest, key=lambda each: each.number)
    # A removed voter that never signed would otherwise block until the next epoch ends.
    have_all_signed = members.voters <= note.signed.signers(note.history)
    is_unanimous = have_all_signed or note.signed.is_unanimous(note.history)
    return deletion_blockers.membership_blocker(members, signers, is_unanimous=is_unanimous)


def last_usable_epoch(progress: Progress) -> int | None:
    """Returns the last epoch that a step may rely on, or None if the node may take no step.

    A full or abandoned archive still answers reads, so an archive that is behind allows none.
    """
    if not progress.signed or progress.is_behind:
        return None
    return min(progress.signed, progress.verified)


def why_no_step(progress: Progress, *, awaits_short_logs: bool) -> str:
    """Returns the fault that keeps a node from taking a step, or "" if nothing is wrong.

    `awaits_short_logs` is whether it keeps more than `keep_days` until the nodes agree on that.
    """
    # After an hour without blocks, one new block puts even a healthy archive an hour behind, until
    # `backup --follow` has copied it. Deletion waits for that too, but it is no fault.
    if progress.is_behind and progress.has_waited_for(progress.first_unarchived_ns):
        return deletion_blockers.ARCHIVE_IS_BEHIND
    if progress.archived > progress.signed + limits.EPOCHS_AFTER_BASE:
        return deletion_blockers.NO_SIGNED_EPOCH
    return deletion_blockers.SHORT_LOGS_NOT_AGREED if awaits_short_logs else ""
