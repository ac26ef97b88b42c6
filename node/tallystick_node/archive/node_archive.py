"""A node's background work on the archive: signing epochs, installing snapshots and deleting.

It runs in rounds, on threads of its own (archive_jobs.py). A step that fails raises the alarm
`archive`, and is tried again in the next round. No failure stops the node or delays a payment.

A round signs the new epochs, stages a snapshot if the node needs one, and then deletes step by
step, signing again after each. It ends by saying why the node does not delete, if it does not.

The archive's *note* is the nodes' signed statement of its newest signed epoch (epochs/notes.py). A
note is *unanimous* if all voters signed it. An epoch's *name* is the hash that identifies its file.
To *stage* a snapshot is to download it for the next install. *Excerpts* are the parts of an epoch
that hold a cited record (epochs/excerpts.py). deletion.py defines a *step* of deletion.
"""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import TypeVar

import structlog
from tallystick_core import block_header

from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.membership import Membership
from tallystick_node import limits
from tallystick_node.applying.applied_rows import find_block_index
from tallystick_node.applying.cited_payments import CitedRecord, read_first_cited_block
from tallystick_node.archive import deletion_blockers, deletion_room
from tallystick_node.archive.citations import CitationFetcher
from tallystick_node.archive.copy_checks import CopyChecks
from tallystick_node.archive.deletion import (
    BaseMove,
    UnsavedCitations,
    remove_other_downloads,
    tidy,
)
from tallystick_node.archive.deletion_decision import (
    Progress,
    Reason,
    Retention,
    first_fault,
    last_usable_epoch,
    member_blocker,
    reason_of_failure,
    why_no_step,
)
from tallystick_node.archive.install import (
    Staged,
    VerifiedNote,
    find_chain,
    install,
    kept_days,
    may_join,
    newest_snapshot,
)
from tallystick_node.archive.kept_evidence import KeptEvidence
from tallystick_node.archive.local_files import NoRoomError
from tallystick_node.archive.old_log import ArchivedLog, attach, files_of, first_local_epoch
from tallystick_node.archive.signing import EpochMismatchError, EpochSigner
from tallystick_node.archive_jobs import ArchiveJob, idle
from tallystick_node.config import ArchiveSettings, NodeConfig
from tallystick_node.consensus.actions import Alarm, AlarmKind
from tallystick_node.consensus.replica import Replica
from tallystick_node.environment import Environment
from tallystick_node.epochs.boundaries import Summary
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.excerpts import KeptExcerpts
from tallystick_node.epochs.lost_history import LostHistory
from tallystick_node.epochs.table_file import DamagedFileError
from tallystick_node.errors import ArchiveUnavailableError, WrongStoreError
from tallystick_node.fatal_errors import is_failure
from tallystick_node.metrics import NodeMetrics
from tallystick_node.object_store.storage import CONTENTS_FILE
from tallystick_node.peers.identity import DATABASE_DIRECTORY, RESTORED_FILE, NodeIdentity
from tallystick_node.reading.reads import Reads
from tallystick_node.storage import Store
from tallystick_node.storage.archive_rows import CITED_PREFIX, SIGNER_PREFIX, ShortLogStage
from tallystick_node.writing.prefetch import Prefetcher
from tallystick_proto.v1 import monitoring_pb2

_T = TypeVar("_T")
_log = structlog.get_logger(__name__)


def time_share(lag_records: int) -> float:
    """Returns the archive's share of the time, given the records that it has yet to rebuild."""
    factor = max(1, lag_records / limits.ARCHIVE_LAG_RECORDS)
    return min(factor * limits.ARCHIVE_SHARE, limits.MAX_ARCHIVE_SHARE)


class NodeArchive:
    """The archive's part in one node. Use on the event loop.

    Attributes:
        staged: A snapshot that the node needs. The node installs it when it stops, and should then
            be started again.
    """

    def __init__(
        self,
        config: NodeConfig,
        settings: ArchiveSettings,
        identity: NodeIdentity,
        metrics: NodeMetrics,
        environment: Environment,
    ) -> None:
        self._config, self._settings, self._identity = config, settings, identity
        self._metrics, self._environment = metrics, environment
        self._files = files_of(config, always_waits=False)
        self._evidence = KeptEvidence(config.directory / DATABASE_DIRECTORY, identity)
        self._excerpts = KeptExcerpts(
            config.directory / DATABASE_DIRECTORY,
            self._files.read_if_present,
            environment.monotonic_s,
        )
        self.staged: Staged | None = None
        self._signed = self._signed_tree_size = self._seen_index = 0
        self._unsaved_citations = UnsavedCitations()
        self._step_bytes = 0  # the estimated size of the largest step of deletion
        self._stored_share = 1.0  # the size of the local copies, relative to their log
        self._reason = Reason(if_full=deletion_blockers.CATCHING_UP)  # as of the last round or step
        self._logged_reason = ""
        self._failure: Reason | None = None  # the first in this round
        self._copies: CopyChecks | None = None
        self._lag_records: Callable[[], int] = lambda: 0
        self._unsigned = (0, 0)  # the first record after the signed epoch, and its time
        self._worked_from_s = self._reported_s = environment.monotonic_s()
        self._last_signing = (0, environment.monotonic_s())  # see `Progress.unsigned_s`
        self._loaded_until_s = 0.0

    async def open(self, store: Store) -> None:
        """Opens the log before the base. An empty store first gets the newest signed snapshot."""
        self._store = store
        if store.base and store.base.is_restored and not self._identity.restorations:
            raise WrongStoreError(f"{RESTORED_FILE} is missing, but this ledger was restored")
        if not store.last_index:
            try:
                _log.info("looking for a snapshot in the archive")
                async with asyncio.timeout(limits.FIRST_NOTE_WAIT_S):
                    read = partial(VerifiedNote.read, self._files, self._identity, None)
                    note = await self._run(read)
                if note is not None:
                    # An empty node has no membership history yet, and takes any snapshot.
                    await self._stage(None, 0)
                    await self._run(self._install_staged)
            except Exception as error:  # noqa: BLE001 - the leader may still have the whole log
                _log.warning("starting without a snapshot from the archive", why=repr(error))
        await self._run(partial(attach, store, self._config, self._files))
        self.signer = EpochSigner(self._identity, store, self._files)
        await self._run(self._evidence.load)

    def signature(self, number: int) -> tuple[bytes, int]:
        """Returns `EpochSigner.signature`, with the unanimous note that a new archive lacks."""
        return self.signer.signature(number, self._evidence.unanimous)

    def report(self) -> monitoring_pb2.OldLog:
        return monitoring_pb2.OldLog(
            keep_days=self._settings.keep_days,
            short_logs_agreed=self._store.short_log_stage is ShortLogStage.AGREED,
            not_deleting=self._not_deleting,
            deletion_bytes=self._store.disk_space.deletion_bytes,
        )

    @property
    def _not_deleting(self) -> str:
        disk = self._store.disk_space
        return self._reason.text(disk.fill, step_fits=disk.step_fits)

    def connect(self, replica: Replica, reads: Reads, prefetcher: Prefetcher) -> None:
        """Attaches the running node's components. Call it after `open` and before `run`.

        It also creates `citations`, the fetcher of cited records, and registers the metrics.
        """
        self._replica, self._reads, self._prefetcher = replica, reads, prefetcher
        self.citations = CitationFetcher(
            self._store, prefetcher.records, self._alarm, replica.step_down
        )
        self._rounds = self._metrics.register_counter("archive_rounds")
        self._failures = self._metrics.register_counter("archive_failures")
        self._lag_records = lambda: max(0, reads.next_sequence - self.signer.next_sequence)
        store = self._store
        gauges: dict[str, Callable[[], float]] = {
            "verified_epoch": self._verified,
            "signed_epoch": lambda: self._signed,
            "signed_age_seconds": self._unsigned_s,
            "lag_records": self._lag_records,
            "base_sequence": lambda: store.base.next_sequence if store.base else 0,
            "first_local_sequence": lambda: store.base.first_local_sequence if store.base else 1,
            "local_bytes": lambda: self._copies.size_bytes if self._copies else 0,
        }
        for name, read in gauges.items():
            self._metrics.register_gauge(f"archive_{name}", read)

    async def run(self, history: Callable[[], History], members: Callable[[], Membership]) -> None:
        """Runs rounds until a snapshot is staged, given the proved and the current membership."""
        while self.staged is None:
            with self._reporting():
                await self._run(self._look_after_copies)
            await self._round(history, members)
            with self._reporting():
                await self._run(self._keep_excerpts)
            with self._reporting():
                await self._run(self._index_accounts)
            self._rounds.inc()
            await asyncio.sleep(self._settings.poll_s)

    async def keep_room_for_deletion(self) -> None:
        """Updates the room for deletion until cancelled, also while a round waits or works."""
        while True:
            with self._reporting():
                await ArchiveJob(self._set_room_aside).run()
            await asyncio.sleep(min(self._settings.poll_s, limits.DELETION_ROOM_CHECK_S))

    async def close(self) -> None:
        """Installs the staged snapshot, if any. Call once nothing else uses the store."""
        await self.citations.stop()
        with self._reporting():
            await self._run(self._install_staged)

    def _install_staged(self) -> None:
        staged, self.staged = self.staged, None
        if staged is not None:
            install(self._store, staged)

    async def _round(
        self, history: Callable[[], History], members: Callable[[], Membership]
    ) -> None:
        """Signs new epochs, stages a snapshot if the node needs one, and otherwise deletes.

        A part that fails raises an alarm, and the next part still runs.
        """
        self._replica.short_logs.advance()  # a single node gets no probe responses
        self._failure = reason = None
        is_healthy = False
        with self._reporting():  # a node that is far behind needs the snapshot in any case
            await self._sign_new_epochs()
            is_healthy = True
        with self._reporting():  # deleting may make the room that the snapshot lacks
            await self._stage_if_needed(history())
        if self.staged is not None:
            return
        with self._reporting():
            reason = await self._delete(history, members, is_healthy=is_healthy)
        self._say_why_not_deleting(first_fault(reason, self._failure))

    async def _sign_new_epochs(self) -> None:
        if self._prefetcher.is_needed:
            await self._run(lambda: self._store.write_lost_ranges(self._read_lost_ranges()))
        await self._run(partial(self._sign, self._reads.applied_index))

    async def _delete(
        self, history: Callable[[], History], members: Callable[[], Membership], *, is_healthy: bool
    ) -> Reason | None:
        """Takes all steps of deletion that are due, and returns why it takes no further step.

        `is_healthy` is whether this round's signing succeeded. If not, only the archive's note is
        read, and the result is None because the caller reports that failure as the reason. Reading
        the note tells `_stage_if_needed` and the metrics how far the archive is signed.
        """
        while True:
            note = await self._run(partial(self._read_note, history()))
            if not is_healthy:
                return None
            step = await self._run(partial(self._prepare_move, note, members()))
            if isinstance(step, Reason):
                return step
            if not await self._finish_move(step):
                return Reason(deletion_blockers.BLOCKS_IN_FLIGHT)
            self._say_why_not_deleting(Reason(if_full=deletion_blockers.STEP_IS_RUNNING))
            await self._sign_new_epochs()

    async def _finish_move(self, move: BaseMove) -> bool:
        """Takes a step whose files are local. Returns False if it must be tried again later.

        Raising `first_local_sequence` makes new blocks store what they cite in the leaving epochs.
        Blocks that were accepted earlier must reach the store first, where the step finds them.
        """
        store, first = self._store, move.log.base.first_local_sequence
        store.first_local_sequence = max(store.first_local_sequence, first)
        if move.leaving and not await self._replica.settle(limits.SETTLE_S):
            return False
        keep_excerpts = partial(self._keep_excerpts_of, move)
        progress = partial(self._report, "reading epochs back")
        await self._run(
            partial(move.finish, self._unsaved_citations, keep_excerpts, progress, self._rest)
        )
        await self._run(self._look_after_copies)
        return True

    def _say_why_not_deleting(self, reason: Reason) -> None:
        """Keeps the reason for `report`, and logs it when it changes."""
        self._reason = reason
        if (text := self._not_deleting) and text != self._logged_reason:
            _log.warning("old log is not being deleted", why=text)
        elif self._logged_reason and not text:
            _log.info("old log is deleted again")
        self._logged_reason = text

    async def _stage_if_needed(self, known: History) -> None:
        """Stages a snapshot if the leader lacks this node's next entry, or the node is far behind.

        Far means that the snapshot is 90 days ahead of the node's log. That is only looked for if
        the last note that was read covers more envelopes than the node has.
        """
        log_time_ns = self._reads.log_time_ns
        if self._replica.needs_deleted_log:
            self._replica.needs_deleted_log = False  # the leader's next report sets it again
            await self._stage(known, log_time_ns, has_leader_deleted=True)
        elif self._signed_tree_size > self._store.tree_leaf_count():
            await self._stage(known, log_time_ns + limits.INSTALL_BEHIND_NS)

    async def _stage(
        self, known: History | None, after_ns: int, *, has_leader_deleted: bool = False
    ) -> None:
        """Stages the newest snapshot if it is later than `after_ns`, and the log lacks it.

        `known` is the membership history that the node has proved, if any. `has_leader_deleted` is
        whether the leader has reported that it no longer has this node's next entry.
        """
        find = partial(self._find_snapshot, known, after_ns, has_leader_deleted=has_leader_deleted)
        staged = await self._run(find)
        if staged is None:
            return
        await self._run(partial(remove_other_downloads, self._store, staged.log))
        if self._store.old is not None:  # a node without a base has no copies to drop
            await self._drop_expired_copies(staged)
        await self._run(partial(self._copy_snapshot, staged))

    async def _drop_expired_copies(self, staged: Staged) -> None:
        """Drops the local copies of epochs that installing `staged` would drop anyway.

        The disk then need not hold them together with the snapshot's epochs. It stops early if a
        step has to be tried again later.
        """
        now_ns = self._environment.clock_ns()
        first_kept = first_local_epoch(staged.epochs.summaries, self._keep_days(), now_ns)
        plan = partial(
            BaseMove.plan_before_install,
            self._store,
            self.signer,
            self._files,
            first_kept=first_kept,
        )
        while (move := await self._run(plan)) and await self._finish_move(move):
            pass

    # -- on the archive's thread -------------------------------------------------------------------

    def _sign(self, applied_index: int) -> None:
        self._find_oldest_unsigned()
        archived, _ = self._read_manifest()
        progress = partial(self._report, "rebuilding epochs")
        self.signer.catch_up(applied_index, archived, progress, self._rest)

    def _read_manifest(self) -> tuple[int, int]:
        """Returns the archive's last epoch, and the time at which its log ends."""
        with self._files.archive() as storage:
            content = storage.read(CONTENTS_FILE)
        try:
            manifest = json.loads(content or b"")
            return int(manifest.get("epoch", {"number": 0})["number"]), int(
                manifest["next_timestamp_ns"]
            )
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            raise ArchiveUnavailableError(
                f"the archive has no valid {CONTENTS_FILE}. Check `url` in [archive], and that "
                "`tallystick backup --follow` is running"
            ) from error

    def _read_lost_ranges(self) -> list[tuple[int, int]]:
        """Returns the first and last record of each gap that the archive declares lost."""
        with self._files.archive() as storage:
            lost = LostHistory.read(storage)
        if not lost.epochs:
            if self._store.lost_ranges:
                # Raises if the archive is only unmounted, so that the known losses stay.
                self._read_manifest()
            return []
        return lost.record_ranges(Epochs(self._files.read, self.signer.summaries))

    def read_for_prefetch(self, sequences: Sequence[int]) -> dict[int, CitedRecord]:
        """Returns the first of these records, and the others that are in its block.

        A record that this node has deleted is read from the archive, and its excerpts are stored
        if there is room, so that the citing block can be replayed even if that epoch is lost.
        """
        if sequences[0] >= self._store.first_local_sequence:
            return read_first_cited_block(self._store, sequences)
        try:
            return self._excerpts.read([*self.signer.summaries], sequences)[0]
        except DamagedFileError as error:
            raise ArchiveUnavailableError(f"the archive's {error}") from error

    def _keep_excerpts(self) -> None:
        if self._store.short_log_stage is ShortLogStage.AGREED:
            cited = (sequence for sequence, _ in self._store.numbered_rows(CITED_PREFIX))
            self._excerpts.update(self.signer.summaries, cited, self._rest)

    def _keep_excerpts_of(self, move: BaseMove) -> None:
        """Stores the excerpts of the cited records in the epochs that a step deletes.

        Only short logs need excerpts. Until the nodes agree on short logs, each node keeps the
        epochs of all payments that can still be corrected.
        """
        if self._store.short_log_stage is ShortLogStage.AGREED:
            summaries = [*self.signer.summaries]
            low = move.log.epochs.summary(move.leaving.start - 1).next_sequence
            high = move.log.base.first_local_sequence
            cited = [each for each, _ in self._store.numbered_rows(CITED_PREFIX)]
            leaving = [each for each in cited if low <= each < high]
            room_bytes = int(self._step_bytes * limits.STEP_EXCERPT_SHARE)
            self._excerpts.keep_before_deletion(
                summaries, move.leaving.start, leaving, room_bytes, self._rest
            )

    def _keep_days(self, *, is_archive_agreed: bool = False) -> int:
        is_agreed = is_archive_agreed or self._store.short_log_stage is ShortLogStage.AGREED
        return kept_days(self._settings.keep_days, is_agreed=is_agreed)

    def _set_room_aside(self) -> None:
        """Reserves the disk space that the next step of deletion needs, so payments cannot use it.

        That is the size of the largest step, which it saves in `_step_bytes`, plus a share for
        excerpts, less what has been downloaded already.
        """
        store, base, summaries = self._store, self._store.base, [*self.signer.summaries]
        snapshot_bytes = max(self.signer.snapshot_bytes, store.snapshot_bytes)
        self._step_bytes = deletion_room.largest_step_bytes(
            store, summaries, self._log_end(), snapshot_bytes
        )
        if base is not None and self._copies is not None and self._copies.log.base == base:
            kept = [Summary(), *summaries][base.first_local - 1 : base.number + 1]
            copies_bytes = self._copies.size_bytes
            self._stored_share = deletion_room.stored_share(kept, snapshot_bytes, copies_bytes)
        # The copies of epochs after the base are downloads for the next step.
        copied_bytes = self._files.size_bytes((base.number if base else 0) + 1)
        store.disk_space.set_aside_for_deletion(
            int(self._step_bytes * (1 + limits.STEP_EXCERPT_SHARE)) - copied_bytes,
            int(self._step_bytes * self._stored_share) - copied_bytes,
        )

    def _log_end(self) -> Summary:
        reads = self._reads
        return Summary(reads.next_sequence, reads.log_time_ns, self._store.tree_leaf_count())

    def _read_note(self, known: History) -> VerifiedNote | None:
        """Returns the archive's note, if any, after checking it against this node's epochs.

        It also updates `_signed` and `_signed_tree_size`, and stores which nodes have ever signed,
        as the note or their health probes show. `known` is the proved membership history.

        Raises:
            EpochMismatchError: The signed epochs differ from those that this node has verified.
        """
        note = VerifiedNote.read(self._files, self._identity, known)
        if note is None:
            return None
        signed, summaries = note.signed, self.signer.summaries
        self._signed, self._signed_tree_size = signed.number, signed.tree_size
        reported = note.signers(self._identity) | self._replica.peer_storage.signers
        if new := reported - self._signers():
            self._store.write_numbered_rows(SIGNER_PREFIX, dict.fromkeys(new, b""))
        # A node that is behind must delete as it catches up, so it compares the last epoch that it
        # has verified. The note covers all earlier epochs too.
        number = min(signed.number, len(summaries))
        if number and note.name_of_epoch(self._files, number) != summaries[number - 1].name:
            raise EpochMismatchError(f"the signed epoch {number} differs from this node's")
        if number == signed.number:
            # The node has verified the note's own epoch, so it may keep a copy of the note.
            self._find_oldest_unsigned()
            self._evidence.update(note)
        return note

    def _find_snapshot(
        self, known: History | None, after_ns: int, *, has_leader_deleted: bool
    ) -> Staged | None:
        """Returns the snapshot that `_stage` should copy, or None.

        The snapshot must be later than `after_ns`, and not in this node's log. Because the node
        will lack old log, all voters must also have once signed the same epoch (`may_join`).
        `has_leader_deleted` proves that too, since a leader deletes log only after such a note.
        """
        chain = find_chain(self._files, self._identity, known)
        if chain is None or chain.epochs.end.next_timestamp_ns <= after_ns:
            return None
        if not (may_join(chain, self._identity) or has_leader_deleted):
            return None
        keep_days = self._keep_days(is_archive_agreed=bool(chain.signed.allows_short_logs))
        now_ns = self._environment.clock_ns()
        staged = newest_snapshot(self._files, chain, self._identity, keep_days, now_ns)
        # The chain's newest snapshot can be older than its last epoch, so check the time again.
        if staged.log.base.next_timestamp_ns <= after_ns or staged.is_in_log(self._store):
            return None
        # The node will have a short log, and may know of the nodes' agreement on short logs only
        # from the archive.
        if keep_days < limits.CORRECTABLE_LOG_DAYS:
            self._store.advance_short_log_stage(ShortLogStage.AGREED)
        return staged

    def _copy_snapshot(self, staged: Staged) -> None:
        """Downloads a snapshot with its epochs, and sets `staged` if the node still needs it."""
        staged.download(partial(self._report, "copying epochs"), self._rest)
        progress = partial(self._report, "reading epochs back")
        staged.check_discarded_log(self._store, progress, self._rest)
        if not staged.is_in_log(self._store):  # the leader may have sent those entries meanwhile
            self.staged = staged

    def _prepare_move(self, note: VerifiedNote | None, members: Membership) -> BaseMove | Reason:
        """Returns the next step with its files downloaded, or why there is none."""
        if blocker := member_blocker(note, members, self._signers()):
            return Reason(blocker)
        progress, keep_days, move = self._read_progress(note), self._keep_days(), None
        if (signed := last_usable_epoch(progress)) is not None:
            plan = partial(BaseMove.plan, self._store, self.signer, self._files)
            move = plan(signed=signed, keep_days=keep_days, now_ns=progress.now_ns)
        if note is None or move is None:
            summaries, end = self.signer.summaries, self._log_end()
            log_bytes = deletion_room.daily_log_bytes(summaries, end, progress.now_ns)
            daily_bytes = int(log_bytes * self._stored_share)
            return why_no_step(
                progress, Retention(self._settings.keep_days, keep_days, daily_bytes)
            )
        self._copy_for_move(Staged(move.log, note.members))
        return move

    def _read_progress(self, note: VerifiedNote | None) -> Progress:
        archived, archived_until_ns = self._read_manifest()
        log_time_ns, end = self._reads.log_time_ns, self._reads.next_sequence
        # Starting no earlier than the base keeps the search out of the epoch files.
        base_ns = self._store.base.next_timestamp_ns if self._store.base else 0
        first = self._store.sequence_of_time(max(archived_until_ns, base_ns), end)
        signed, now_s = note.signed.number if note else 0, self._environment.monotonic_s()
        if signed != self._last_signing[0] or signed >= archived:
            self._last_signing = signed, now_s
        after_missing = self.signer.end_of_epoch_after(archived)
        return Progress(
            archived=archived,
            signed=signed,
            verified=self._verified(),
            archived_until_ns=archived_until_ns,
            log_time_ns=log_time_ns,
            now_ns=self._environment.clock_ns(),
            first_unarchived_ns=self._time_of_block(first) if first < end else None,
            missing_epoch_ns=self._time_of_block(after_missing) if after_missing else None,
            unsigned_s=now_s - self._last_signing[1],
        )

    def _copy_for_move(self, staged: Staged) -> None:
        """Downloads a step's files. If the disk is full, removes unneeded copies and retries."""
        on_copied = partial(self._report, "copying epochs")
        try:
            staged.download(on_copied, self._rest)
        except NoRoomError:
            # An install that did not fit, or release 0.10.0, may have filled the disk with copies.
            remove_other_downloads(self._store, staged.log)
            self._files.require_room(staged.log.local_files())
            staged.download(on_copied, self._rest)

    def _look_after_copies(self) -> None:
        """Removes the copies that are no longer needed, scrubs one, and replaces damaged ones."""
        log = self._store.old
        if not isinstance(log, ArchivedLog):
            return
        if self._store.is_untidy:
            tidy(self._store, log, self._rest)
        if self._copies is None or self._copies.log is not log:
            self._copies = CopyChecks(log)
        self._copies.run_round(self._environment.clock_ns(), self._rest)

    def _index_accounts(self) -> None:
        """Extends the index of accounts, for about as long as the pause between rounds."""
        log, until_s = self._store.old, self._environment.monotonic_s() + self._settings.poll_s
        if isinstance(log, ArchivedLog):
            # An unreadable epoch needs no alarm here. Signing reports an unreachable archive, and
            # the scrub of `backup --follow` reports a damaged file.
            with suppress(ArchiveUnavailableError):
                for _ in self._files.accounts.update(log.epochs, self._rest):
                    if self._environment.monotonic_s() >= until_s:
                        return

    def _find_oldest_unsigned(self) -> None:
        number = min(self._signed, self._verified())
        first = self.signer.summaries[number - 1].next_sequence if number else 1
        first = max(first, self._store.base.next_sequence if self._store.base else 1)
        if first != self._unsigned[0] and first < self._reads.next_sequence:
            self._unsigned = first, self._time_of_block(first)

    def _time_of_block(self, sequence: int) -> int:
        block = self._store.payload(find_block_index(self._store, sequence)) or b""
        return block_header(block).timestamp_ns

    def _signers(self) -> set[int]:
        return {raft_id for raft_id, _ in self._store.numbered_rows(SIGNER_PREFIX)}

    def _rest(self) -> None:
        """Limits the work to a share of the time, while the ledger has payments."""
        now_s = self._environment.monotonic_s()
        worked_s = now_s - self._worked_from_s
        if worked_s >= limits.ARCHIVE_PIECE_S:
            if self._store.last_index != self._seen_index:
                self._seen_index, self._loaded_until_s = self._store.last_index, now_s + 1
            with idle():
                if now_s < self._loaded_until_s:
                    time.sleep(min(worked_s * (1 / time_share(self._lag_records()) - 1), 1))
            self._worked_from_s = self._environment.monotonic_s()

    def _report(self, event: str, done: int, total: int) -> None:
        now_s = self._environment.monotonic_s()
        if now_s - self._reported_s >= limits.PROGRESS_INTERVAL_S:
            self._reported_s = now_s
            _log.info(event, done=done, total=total)

    # -- on the event loop -------------------------------------------------------------------------

    def _run(self, work: Callable[[], _T]) -> Awaitable[_T]:
        def timed() -> _T:
            self._worked_from_s = self._reported_s = self._environment.monotonic_s()
            return work()

        return ArchiveJob(timed).run()

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            if not is_failure(error):
                raise
            self._failure = self._failure or reason_of_failure(error)
            self._alarm(f"{type(error).__name__}: {error}")

    def _alarm(self, detail: str) -> None:
        self._failures.inc()
        self._replica.alarm(Alarm(AlarmKind.ARCHIVE, self._config.raft_id, 0, detail))

    def _verified(self) -> int:
        return len(self.signer.summaries)

    def _unsigned_s(self) -> float:
        _, since_ns = self._unsigned
        return (self._reads.log_time_ns - since_ns) / 1e9 if since_ns else 0
