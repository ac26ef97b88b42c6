"""Finds the most complete backup that the surviving files allow, and what it lacks.

The nightly check, a restore, a repair and a new archive all start with `survey`, so they agree on
what is damaged. It recovers the small files, then the end of the log, and then older epochs.

Invariants:

1. Nothing is written to the backup before `SurvivingFiles.commit`, which deletes no block.
2. The same files give the same log, so operators with separate copies sign the same decision.
3. A survey makes nothing trusted. A restore still audits the log from `Survey.start`.
4. Of the epochs before `Scope.read_days`, only *suspects* are read: those that the listing lacks,
   that `scrub.json` or `lost.json` names, or in which a later block cannot read what it cites.
   Only the last kind can shorten the log, so neither the scope nor a hint changes its end.
"""

import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import Enum, auto
from itertools import islice
from pathlib import Path

from tallystick_core import block_header

from tallystick_admin.backup.archive.check import Trusted, signed_start
from tallystick_admin.backup.archive.files import (
    Backup,
    BackupError,
    DamagedBackupError,
    LastEpoch,
    LaterFormatError,
    Manifest,
    parse_decisions,
)
from tallystick_admin.backup.archive.log_files import JoinedFiles
from tallystick_admin.backup.archive.scrub_state import ScrubState
from tallystick_admin.backup.audit.replay import FileBlocks
from tallystick_admin.backup.salvage import small_files
from tallystick_admin.backup.salvage.citations import epochs_with_damaged_citations
from tallystick_admin.backup.salvage.rebuild import rebuild_epochs, rebuild_manifest
from tallystick_admin.backup.salvage.surviving_files import SurvivingFiles
from tallystick_admin.backup.salvage.surviving_log import Fetch, SurvivingLog, next_sequence
from tallystick_ledger.errors import ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.archive.install import kept_days
from tallystick_node.archive.old_log import first_local_epoch
from tallystick_node.epochs.boundaries import Summary
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.excerpts import excerpted_file
from tallystick_node.epochs.lost_history import LOST_FILE, LostHistory
from tallystick_node.epochs.signed_chain import newest_signed_chain, stored_notes
from tallystick_node.epochs.table_file import DamagedFileError
from tallystick_node.limits import SURVEYED_NOTES
from tallystick_node.object_store.storage import CONTENTS_FILE, Storage
from tallystick_node.peers.identity import RESTORED_FILE


class Start(Enum):
    """The point from which the log must have no gap."""

    GENESIS = auto()
    SIGNED_SNAPSHOT = auto()
    ANY_SNAPSHOT = auto()
    """Enough to continue a backup: nodes sign later epochs only if the snapshot was right."""


@dataclass(frozen=True, slots=True)
class Scope:
    """What a survey looks for, and what it may use besides the backup.

    Attributes:
        read_days: The `keep_days` of a node whose copies are to be read: 0 for no epoch before the
            start, and None for all.
        also_read: Further epochs to read, such as those that only a given node may have intact.
        assumes_short_logs: Whether such a node may keep under 97 days, whatever the files say.
        keeps_tail: Whether to look for blocks beyond an intact manifest.
        genesis: From a trusted source.
        read_members: Returns a verified members file from elsewhere, if there is one.
        restores: The restores that a node reports.
        copies: Other places that have an `epochs/` directory.
        on_epoch: Called with the number of each checked epoch, and of the last.
    """

    start: Start = Start.SIGNED_SNAPSHOT
    read_days: int | None = 0
    also_read: range = range(0)
    assumes_short_logs: bool = False
    keeps_tail: bool = False
    genesis: Genesis | None = None
    read_members: Callable[[Genesis], MembersFile | None] = lambda _: None
    restores: Sequence[Note] | None = None
    copies: Sequence[Storage] = ()
    nodes: Sequence[Fetch] = ()
    on_epoch: Callable[[int, int], None] = lambda _, __: None


@dataclass(frozen=True, slots=True)
class Survey:
    """A consistent `backup`, whose storage is `files`.

    Attributes:
        declared: The history that an operator has declared lost.
        lost: The history that is lost, whether declared or not.
        lost_end: What is lost at the end of the log, or "".
        unknown_end: What else may be lost because no manifest says where the log ended, or "".
        has_later_log: Looks for blocks beyond the end of `backup`.
        allows_short_logs: Whether the nodes have agreed on short logs, or None if no file says.
    """

    backup: Backup
    files: SurvivingFiles
    start: Trusted
    declared: LostHistory
    lost: LostHistory
    lost_end: str
    unknown_end: str
    has_later_log: Callable[[], bool]
    allows_short_logs: bool | None

    def first_kept_epoch(self, keep_days: int | None) -> int:
        """Returns the oldest epoch that a node with this setting copies. None keeps all.

        Without the nodes' agreement on short logs, that can be older than `first_needed_epoch`.
        """
        is_agreed = bool(self.allows_short_logs)
        return _first_kept_epoch(
            self.backup.epochs, self.start.epoch, keep_days, is_agreed=is_agreed
        )

    @property
    def damage(self) -> list[str]:
        """What is wrong with the stored files, apart from the declared losses."""
        found = sorted(self.files.damage.items())
        return [text for path, text in found if not self.declared.covers(path)]

    @property
    def losses(self) -> list[str]:
        """What cannot be recovered, and has not been declared lost."""
        new = LostHistory(self.lost.epochs - self.declared.epochs)
        history = [new.describe(self.backup.epochs)] if new.epochs else []
        return [*history, self.lost_end] if self.lost_end else history

    def declare_losses(self) -> None:
        """Makes the declaration name exactly the lost files, with the next commit."""
        if self.lost != self.declared:
            self.files.write(LOST_FILE, self.lost.encode())
        for path in self.files.names():
            if self.lost.covers(excerpted_file(path)):  # later blocks may cite it
                self.files.keep(path)


def has_backup_files(storage: Storage) -> bool:
    return any(x.startswith((CONTENTS_FILE, "epochs/", "log/", "open/")) for x in storage.names())


@contextmanager
def survey(storage: Storage, scope: Scope) -> Iterator[Survey]:
    """Opens whatever survives of a backup, even while a writer extends it.

    Raises:
        BackupError: Nothing can be recovered, or the files contradict what nodes have signed.
        StorageError, OSError: The storage is unreachable, which is never taken for damage.
    """
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        files = SurvivingFiles(storage, scope.copies, Path(scratch))
        if not has_backup_files(files):
            raise BackupError(f"no backup found in {storage}")
        yield _Surveyor(files, scope, stack).run()


def first_needed_epoch(chain: Epochs, start: int, keep_days: int | None) -> int:
    """Returns the oldest epoch within `keep_days`, or `start` if that is older. None keeps all."""
    if not start or keep_days is None:
        return 1
    return min(start, first_local_epoch(chain.summaries[:start], keep_days, time.time_ns()))


def _first_kept_epoch(chain: Epochs, start: int, keep_days: int | None, *, is_agreed: bool) -> int:
    return first_needed_epoch(chain, start, keep_days and kept_days(keep_days, is_agreed=is_agreed))


class _Surveyor:
    _backup: Backup

    def __init__(self, files: SurvivingFiles, scope: Scope, stack: ExitStack) -> None:
        self._files, self._scope, self._stack = files, scope, stack
        self._lost_end = self._lost_signature = ""
        self._genesis = genesis = small_files.recover_genesis(files, scope.genesis)
        given = scope.read_members(genesis) or MembersFile(genesis)
        self._known = History.kept(given)
        self._members = small_files.recover_members(files, given)
        # Before the manifest, so that a running writer cannot make the manifest look outdated.
        newest_notes = islice(stored_notes(files, files.listed), SURVEYED_NOTES)
        notes = [*stored_notes(files, ()), *newest_notes]
        self._history = History.kept(self._members)
        self._notes = [each for each in notes if each.has_majority(self._history)]
        self._stored = self._open_manifest()
        manifest = self._stored.contents if self._stored else None
        self._completed = small_files.recover_decisions(
            files,
            self._history,
            manifest,
            scope.restores,
            {each.restoration for each in self._notes},
        )
        if manifest is not None and self._is_superseded(manifest):
            files.damage[CONTENTS_FILE] = f"{CONTENTS_FILE} is from before the last restore"
            self._stored = None
        self._decisions = self._stored.restorations if self._stored else self._completed
        restores = [Restoration.parse(each.text) for each in self._decisions]
        self._log = SurvivingLog(files, genesis, restores, scope.nodes)
        self._declared = LostHistory.read(files)
        self._hinted = ScrubState.read(files).damaged
        self._allows_short_logs: bool | None = scope.assumes_short_logs
        self._signed_size = 0
        self._signed_epochs: Sequence[Summary] = ()
        self._named_epochs: Sequence[Summary] = ()  # by a note, or later by the manifest

    def run(self) -> Survey:
        files, stored = self._files, self._stored
        decisions = parse_decisions(files.read(RESTORED_FILE), self._genesis)
        decisions = self._decisions if stored else decisions
        size = stored.contents.tree.size if stored else 0
        note = small_files.recover_note(files, self._history, decisions, size)
        if note is not None and not self._scope.assumes_short_logs:
            self._allows_short_logs = note.allows_short_logs
        for signed in self._notes:
            with suppress(ProofError):
                if signed.tree_size > self._signed_size and signed.verify(self._history, decisions):
                    self._signed_size = signed.tree_size
        if stored is not None and self._is_intact(stored) and not self._takes_later_log(stored):
            self._backup = stored
        else:
            self._rebuild_end(decisions)
        start, lost, damaged = self._recover_history()
        if any(each > start.epoch for each in damaged - lost.epochs):
            # The search for cited records ended at damage that has now been repaired.
            start, lost, _ = self._recover_history()
        # Later blocks may follow a gap, or cite an epoch that is lost or has just been rebuilt.
        cites_gap = lost.epochs & self._log.unreadable
        has_later_gap = max(lost.epochs, default=0) > start.epoch
        is_end_in_doubt = bool(cites_gap or has_later_gap or (damaged and self._lost_end))
        while is_end_in_doubt:
            known_count = len(self._log.unreadable)
            self._rebuild_end(decisions, start.epoch)
            start, lost, _ = self._recover_history()
            is_end_in_doubt = bool(self._lost_end) and len(self._log.unreadable) > known_count
        contents = self._backup.contents
        if contents.epoch is not None:
            small_files.recover_evidence(files, contents, self._members, self._completed, note)
        self._withdraw_false_declaration(lost)
        return Survey(
            self._backup,
            files,
            start,
            self._declared,
            lost,
            lost_end=self._lost_end or self._lost_signature,
            unknown_end=_describe_unknown_end(contents) if self._is_end_unknown else "",
            has_later_log=lambda: self._has_later_log(contents),
            allows_short_logs=self._allows_short_logs,
        )

    # -- the end of the log ----------------------------------------------------------------------

    def _open_manifest(self) -> Backup | None:
        files, backup = self._files, None
        try:
            backup = Backup(files)
            backup.signed_checkpoint()
        except LaterFormatError:
            raise
        except BackupError as error:
            is_there = CONTENTS_FILE in files.listed
            files.damage[CONTENTS_FILE] = str(error) if is_there else f"{CONTENTS_FILE} is missing"
            if backup is not None and not self._scope.nodes:
                self._lost_signature = "the nodes' signatures on the newest records"
            return None
        return backup

    def _is_superseded(self, manifest: Manifest) -> bool:
        """Returns whether a manifest describes log that a completed restore has discarded."""
        later = () if manifest.restore_count is None else self._completed[manifest.restore_count :]
        return any(Restoration.parse(each.text).size < manifest.tree.size for each in later)

    def _is_intact(self, stored: Backup) -> bool:
        """Returns whether the manifest is current, and agrees with intact log files."""
        damage = self._files.damage
        try:
            self._stack.enter_context(stored.pinned())
            stored.verify_checksums(())
        except DamagedBackupError as error:
            if isinstance(cause := error.__cause__, DamagedFileError):
                damage[cause.path] = str(cause)
            else:
                damage["log"] = str(error)
            return False
        if self._signed_size > stored.contents.tree.size or not _manifest_fits_log(stored):
            damage[CONTENTS_FILE] = f"{CONTENTS_FILE} is corrupt or outdated"
        return CONTENTS_FILE not in damage

    @property
    def _is_end_unknown(self) -> bool:
        return CONTENTS_FILE in self._files.damage and not self._scope.nodes

    def _takes_later_log(self, stored: Backup) -> bool:
        if self._scope.keeps_tail:
            return self._has_later_log(stored.contents)
        return bool(self._scope.copies) and self._has_later_epochs(stored.contents)

    def _has_later_log(self, contents: Manifest) -> bool:
        if self._has_later_epochs(contents):
            return True
        return self._log.end_of_log_files() > contents.next_sequence

    def _has_later_epochs(self, contents: Manifest) -> bool:
        can_have_epochs = contents.epoch is not None or not contents.parts
        return can_have_epochs and self._log.end_of_epochs() > contents.next_sequence

    def _signed_snapshot(self, decisions: Sequence[Note]) -> int | None:
        """Prefers the files of the signed chain, and returns the latest start that it allows."""
        with suppress(ProofError, DamagedFileError):
            if chain := newest_signed_chain(self._files, self._genesis, decisions, self._known):
                self._signed_epochs = chain.epochs.summaries
                self._prefer(chain.epochs)
                if self._scope.start is not Start.ANY_SNAPSHOT:
                    return chain.epochs.newest_snapshot()
        return None

    def _prefer_listed_files(self, stored: Backup) -> None:
        """Prefers a manifest's files, which are current even if a decision has a wrong time."""
        contents = stored.contents
        if all(Restoration.parse(each.text).size < contents.tree.size for each in self._decisions):
            self._log.prefer(part.name for part in contents.parts)
        with suppress(BackupError):
            if _starts_with(stored.epochs.summaries, self._signed_epochs):
                self._prefer(stored.epochs)

    def _prefer(self, chain: Epochs) -> None:
        self._named_epochs = chain.summaries
        self._log.prefer(chain.path(each + 1)[0] for each in range(len(chain.summaries)))

    def _rebuild_end(self, decisions: Sequence[Note], latest_start: int | None = None) -> None:
        """Replaces the manifest by one for all blocks that follow the newest usable snapshot."""
        signed_snapshot = self._signed_snapshot(decisions)
        if latest_start is None:
            latest_start = signed_snapshot
        if self._stored is not None:
            self._prefer_listed_files(self._stored)
        log, old = self._log, self._old_manifest()
        known_end = max(log.end_of_log_files(), log.end_of_epochs() if old.epoch else 1)
        new = self._longest_manifest(old, latest_start, max(known_end, old.next_sequence))
        if new.tree.size < old.tree.size:
            known_end = max(known_end, old.next_sequence)
        lost_envelopes = max(self._signed_size, old.tree.size) - new.tree.size
        known_end = max(known_end, new.next_sequence + lost_envelopes)
        if not new.tree.size and known_end > 1:
            cause = min(self._files.damage.values(), default="files are missing")
            raise BackupError(
                f"{cause}. These files alone cannot be restored: the log lacks its start, and "
                "no signed snapshot can be used instead. Add a stopped node's files with "
                f"`tallystick backup {self._files} --from NODE`, or a running node's with "
                "`--copy NODE/db`"
            )
        if not new.checkpoint and new.next_timestamp_ns > time.time_ns() + DAY_NS:
            raise BackupError(
                f"record {new.next_sequence - 1:,} is unsigned and dated in the future. Check this "
                "machine's clock, and who can write to the backup"
            )
        self._lost_end = self._describe_lost_end(new, known_end)
        self._files.write(CONTENTS_FILE, new.encode())
        self._backup = Backup(self._files)

    def _describe_lost_end(self, kept: Manifest, known_end: int) -> str:
        first = kept.next_sequence
        if known_end > first:
            last = f"{known_end - 1:,}"
        elif self._is_end_unknown and (path := self._log.file_that_breaks_off(first)):
            self._files.damage[path] = f"{path} is truncated or corrupt"
            last = "the end of the log"
        else:
            return ""
        return f"records {first:,} to {last}, with all payments after {_end_time(kept)}"

    def _old_manifest(self) -> Manifest:
        """Returns the stored manifest or an empty one, in the format that the files have."""
        old = self._stored.contents if self._stored else Manifest()
        paths = self._files.listed if old.parts else self._files.names()
        if old.epoch is None and any(each.startswith("epochs/") for each in paths):
            old = replace(old, epoch=LastEpoch())
        return (
            old if old.restore_count is None else replace(old, restore_count=len(self._completed))
        )

    def _longest_manifest(self, old: Manifest, latest_start: int | None, until: int) -> Manifest:
        def rebuild(start: Epochs) -> Manifest:
            return rebuild_manifest(self._log, start, old, self._members, until)

        def is_named(start: Epochs) -> bool:
            return _starts_with(self._named_epochs, start.summaries)

        starts = self._starts(latest_start if old.epoch else 0)
        newest, named = next(starts), filter(is_named, starts)
        new = rebuild(newest if is_named(newest) else next(named))
        # Anybody may have made a snapshot that nothing names, so use it only to get past a gap.
        if new.next_sequence < newest.end.next_sequence:
            return rebuild(newest)
        # An epoch ends only with the next block. A restored ledger may add to it instead.
        is_for_restore = self._scope.start is not Start.ANY_SNAPSHOT
        if is_for_restore and not new.parts and (earlier := next(named, None)):
            reopened = rebuild(earlier)
            return reopened if reopened.tree == new.tree else new
        return new

    def _starts(self, latest: int | None) -> Iterator[Epochs]:
        """Yields the starts up to an epoch that do not contradict the signed chain."""
        for start in self._log.starts():
            count = len(start.summaries)
            is_too_late = latest is not None and count > latest
            if not is_too_late and _starts_with(start.summaries, self._signed_epochs[:count]):
                yield start

    # -- older epochs ----------------------------------------------------------------------------

    def _recover_history(self) -> tuple[Trusted, LostHistory, set[int]]:
        """Rebuilds damaged epochs and snapshots as far as possible, and reopens `_backup.epochs`.

        Returns the point from which the log is to be replayed, the history that stays lost, and the
        epochs that were damaged before the rebuild.
        """
        chain, start, files = self._backup.epochs, self._start(), self._files
        damaged = self._damaged_epochs(chain, start.epoch)

        def has_log(number: int) -> bool:
            return files.find_intact(*chain.path(number))

        if self._scope.start is Start.ANY_SNAPSHOT:
            to_rebuild = damaged
        else:
            # A restore needs every file after its start. Up to the start, it needs only the log and
            # no snapshots, and it does not search again for an epoch that was declared lost.
            old = (x for x in damaged if not has_log(x) and x not in self._declared.epochs)
            to_rebuild = {*old, *(each for each in damaged if each > start.epoch)}
        rebuild_epochs(self._log, chain, to_rebuild)
        self._backup.epochs = chain = Epochs(files.read_range, chain.summaries)
        epochs = frozenset(each for each in damaged if not has_log(each))
        snapshots = frozenset(x for x in damaged - epochs if not self._log.has_files(chain, x))
        # A rebuilt snapshot may allow a later start.
        return self._start() if to_rebuild else start, LostHistory(epochs, snapshots), damaged

    def _withdraw_false_declaration(self, lost: LostHistory) -> None:
        """Removes intact epochs from `lost.json`, because new nodes would not copy them."""
        declared = self._declared.epochs
        if intact := declared - lost.epochs:
            self._files.damage[LOST_FILE] = f"{LOST_FILE} wrongly lists epoch {min(intact)}"
            self._files.write(LOST_FILE, replace(lost, epochs=declared - intact).encode())

    def _start(self) -> Trusted:
        backup = self._backup
        if self._scope.start is Start.GENESIS or backup.contents.epoch is None:
            return Trusted()
        if self._scope.start is Start.ANY_SNAPSHOT:
            return Trusted(backup.epochs.newest_intact_snapshot())
        try:
            return signed_start(backup, self._genesis, backup.restorations, self._known)
        except BackupError as error:
            raise BackupError(f"{error}. Pass --full to verify the log from the genesis") from error

    def _damaged_epochs(self, chain: Epochs, start: int) -> set[int]:
        count, damaged, also_read = len(chain.summaries), set(), self._scope.also_read
        days, is_agreed = self._scope.read_days, bool(self._allows_short_logs)
        first_read = _first_kept_epoch(chain, start, days, is_agreed=is_agreed)
        suspects = self._backup.missing_epochs(self._files.listed)
        suspects |= self._declared.epochs | self._declared.snapshots | self._hinted
        self._log.unreadable |= epochs_with_damaged_citations(self._backup, start)
        suspects |= self._log.unreadable
        for number in range(1, count + 1):
            must_read = number >= first_read or number in suspects or number in also_read
            if must_read and not self._log.has_files(chain, number):
                damaged.add(number)
            self._scope.on_epoch(number, count)
        return damaged


def _manifest_fits_log(backup: Backup) -> bool:
    """Returns whether the manifest's unsigned numbers agree with its intact log files."""
    contents, first = backup.contents, backup.epochs.end.next_sequence
    if not contents.parts:
        return contents.next_sequence == first
    with backup.reading(), closing(JoinedFiles(backup, contents.parts[-1:])) as joined:
        last = deque(FileBlocks(joined), maxlen=1)
    if not last or contents.parts[0].first_sequence > first:
        return False
    header = block_header(last[0])
    end = (next_sequence(last[0]), header.timestamp_ns + header.record_count, header.rules_version)
    return end == (contents.next_sequence, contents.next_timestamp_ns, contents.rules_version)


def _starts_with(chain: Sequence[Summary], start: Sequence[Summary]) -> bool:
    return [*chain[: len(start)]] == [*start]


def _describe_unknown_end(kept: Manifest) -> str:
    return f"any payments after {_end_time(kept)}, because no file says where the log ended"


def _end_time(kept: Manifest) -> str:
    return f"{datetime.fromtimestamp(kept.next_timestamp_ns // 10**9, UTC):%Y-%m-%d %H:%M:%S} UTC"
