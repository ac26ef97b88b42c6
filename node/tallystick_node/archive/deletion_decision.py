"""Decides whether a node may take a step of deletion, and why not, from facts that it has read.

Nothing here reads the store, the archive or a clock. deletion.py plans the step itself.
"""

from collections.abc import Collection
from dataclasses import dataclass

from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node import limits
from tallystick_node.archive import deletion_blockers
from tallystick_node.archive.install import VerifiedNote
from tallystick_node.epochs.table_file import DamagedFileError
from tallystick_node.errors import HistoryLostError
from tallystick_node.object_store.storage import CONTENTS_FILE, StorageError
from tallystick_node.storage.disk_space import UsageLevel


@dataclass(frozen=True, slots=True)
class Reason:
    """Why a node does not delete.

    Attributes:
        fault: What is wrong, or "" if the node only waits. It is reported on any disk.
        if_full: What a node with a full disk reports instead, if `fault` lacks the cause or cure.
    """

    fault: str = ""
    if_full: str = ""

    def text(self, fill: UsageLevel, *, step_fits: bool) -> str:
        """Returns what a node reports, given its disk's level and whether a step fits on it."""
        if fill < UsageLevel.FULL:
            return self.fault
        text = self.if_full or self.fault
        if not step_fits:
            return f"{text}. {deletion_blockers.NO_ROOM_FOR_STEP}"
        return f"{text}. {deletion_blockers.NO_ROOM_FOR_BLOCKS}" if fill is UsageLevel.OUT else text


@dataclass(frozen=True, slots=True)
class Retention:
    """How much log a node keeps.

    Attributes:
        setting_days: Its `keep_days`.
        kept_days: What applies, which is more until the nodes have agreed on short logs.
        daily_bytes: The estimated growth of its log on disk.
    """

    setting_days: int
    kept_days: int
    daily_bytes: int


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
        missing_epoch_ns: The time at which an epoch ended that the archive lacks, if any.
        unsigned_s: For how long `signed` has neither risen nor been the archive's last epoch.
    """

    archived: int
    signed: int
    verified: int
    archived_until_ns: int
    log_time_ns: int
    now_ns: int
    first_unarchived_ns: int | None
    missing_epoch_ns: int | None
    unsigned_s: float

    @property
    def is_behind(self) -> bool:
        """Whether the archive's log ends over an hour before the node's."""
        return self.archived_until_ns < self.log_time_ns - limits.ARCHIVE_LAG_NS

    @property
    def lacks_signatures(self) -> bool:
        return self.archived > self.signed + limits.EPOCHS_AFTER_BASE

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


def why_no_step(progress: Progress, retention: Retention) -> Reason:
    """Returns why a node takes no step, although no member blocks deletion."""
    if fault := _fault(progress, retention):
        return Reason(fault)
    if progress.is_behind:
        return Reason(if_full=deletion_blockers.ARCHIVE_LACKS_BLOCKS)
    if progress.missing_epoch_ns is not None:
        return Reason(if_full=deletion_blockers.EPOCH_IS_MISSING)
    if progress.lacks_signatures or progress.verified < progress.archived:
        return Reason(if_full=deletion_blockers.CATCHING_UP)
    return Reason(if_full=_nothing_is_due(progress, retention))


def reason_of_failure(error: BaseException) -> Reason:
    """Returns an error of the archive's work as the reason, with its cure for a full disk."""
    text, causes = str(error), [error]
    while cause := causes[-1].__cause__:
        causes.append(cause)
    if any(isinstance(each, DamagedFileError | HistoryLostError) for each in causes):
        cure = "Repair the archive: `tallystick backup ARCHIVE -k KEY --repair --copy NODE/db`"
    elif isinstance(error, OSError):
        cure = "Enlarge the disk, or remove other programs' files"
    elif any(isinstance(each, OSError | StorageError) for each in causes):
        cure = "Check `url` in [archive], the credentials and the network"
    elif CONTENTS_FILE in text:
        cure = 'If the archive is lost, follow "Start a new archive" under disaster recovery'
    else:
        cure = "The node retries. Until that succeeds, payments need a larger disk"
    return Reason(text, f"{text.rstrip('.')}. {cure}")


def first_fault(*reasons: Reason | None) -> Reason:
    """Returns the first reason that is a fault, or else the first of all."""
    given = [each for each in reasons if each is not None]
    return next((each for each in given if each.fault), given[0] if given else Reason())


def _fault(progress: Progress, retention: Retention) -> str:
    # After an hour without blocks, one new block puts even a healthy archive an hour behind, until
    # `backup --follow` has copied it. Deletion waits for that too, but it is no fault.
    if progress.is_behind and progress.has_waited_for(progress.first_unarchived_ns):
        return deletion_blockers.ARCHIVE_IS_BEHIND
    is_stuck = progress.verified >= progress.archived and progress.unsigned_s > limits.SIGNING_S
    if progress.lacks_signatures and is_stuck:
        return deletion_blockers.NO_SIGNED_EPOCH
    if retention.kept_days > retention.setting_days:
        return deletion_blockers.SHORT_LOGS_NOT_AGREED
    is_missing = progress.has_waited_for(progress.missing_epoch_ns)
    return deletion_blockers.EPOCH_IS_MISSING if is_missing else ""


def _nothing_is_due(progress: Progress, retention: Retention) -> str:
    days = retention.kept_days
    text = (
        f"no step of deletion is due, because the node keeps {days:,} days before its base, a "
        "signed snapshot"
    )
    if (ahead_ns := progress.log_time_ns - progress.now_ns) > limits.ARCHIVE_LAG_NS:
        text += (
            f". Log time is {ahead_ns / DAY_NS:,.1f} days ahead of the clock, and new log does not "
            "age until the clock has caught up"
        )
    lower = ", or lower `keep_days`" if days > limits.MIN_KEEP_DAYS else ""
    growth = _format_size(retention.daily_bytes)
    return f"{text}. The log grows by about {growth} a day. Enlarge the disk{lower}"


def _format_size(size_bytes: int) -> str:
    for unit, bits in ("GiB", 30), ("MiB", 20):
        if size_bytes >> bits:
            return f"{size_bytes / 2**bits:,.1f} {unit}"
    return f"{max(1, round(size_bytes / 1024)):,} KiB"
