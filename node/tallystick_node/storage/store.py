"""The store: a node's Raft log, derived indexes, snapshots and peers' incarnations.

| path | contents |
|---|---|
| rocks/ | the log, hard state, derived rows and pins (database.py) |
| segments/ | the sealed part of the log (segment_chain.py) |
| epochs/ | copies of the archive's files, for the log before the base (old_log.py) |
| checkpoints/ | state snapshots (snapshots.py) |
| SYNCED | a lower bound on what is durable (sync_mark.py) |
| RESERVE | disk space reserved for a start (disk_space.py) |
| REBUILD | present if the next start must rebuild the indexes (indexes.py) |

`open` verifies, in this order, that the store exists and belongs to this ledger, node and
incarnation; that RocksDB recovered every synced write (state row against sync mark); that the log
is contiguous from its sealed part to its end and reaches the commit index; and that every entry
after the commit index matches its digest. Committed entries are verified during replay, before the
node votes, and segments whenever they are read. A failed check prevents the start. It never
truncates the log.
"""

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Final, Protocol, Self

import structlog
from tallystick_core import Checkpoint

from tallystick_ledger.limits import MAX_U64
from tallystick_node.errors import (
    AlreadyInitialisedError,
    DamagedLogError,
    NotInitialisedError,
    WrongStoreError,
)
from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import WRITE_TURNS
from tallystick_node.storage.database import Database
from tallystick_node.storage.derived_rows import APPLIED_KEY
from tallystick_node.storage.disk_space import DiskSpace, make_room_to_open, total_bytes
from tallystick_node.storage.history import HistoryRows
from tallystick_node.storage.indexes import clear_rebuild_marker, must_rebuild
from tallystick_node.storage.log import STATE_KEY, check_log
from tallystick_node.storage.membership_changes import MembershipChange
from tallystick_node.storage.old_log import OldLog, WholeLog
from tallystick_node.storage.row_encoding import (
    HardState,
    OwnerRow,
    RecoveredState,
    StateRow,
    index_key,
    index_of_key,
)
from tallystick_node.storage.segment_chain import SealedLog, SealedRow
from tallystick_node.storage.segments import Runs
from tallystick_node.storage.snapshots import Snapshots
from tallystick_node.storage.sync_mark import SyncMark
from tallystick_proto.durable_files import sync_directory

OWNER_KEY: Final = b"owner"
PEER_PREFIX: Final = b"peer"
RECOVERY_KEY: Final = b"recovery"
_DATABASE: Final = "rocks"
_CHECKPOINTS: Final = "checkpoints"

_log = structlog.get_logger(__name__)


class StoreOwner(Protocol):
    """The identity that a store belongs to, such as a `NodeIdentity`."""

    @property
    def ledger_id(self) -> bytes:
        """The ledger's id (32 bytes)."""

    @property
    def raft_id(self) -> int:
        """The node's Raft id, from 1 to 65,535."""

    @property
    def incarnation(self) -> bytes:
        """The node's incarnation (16 bytes)."""


class Store(WholeLog, HistoryRows):
    """All durable state of one node.

    Log writes and syncs run on the persist thread, `write_applied` on the apply thread, and
    `write_snapshot` and the history index on one thread each. Any thread may read. A failed write
    or sync terminates the process.

    Attributes:
        disk_space: Tracks the free disk space.
        turn: This node's slot for staggered large writes, below `WRITE_TURNS`.
        replayed_bytes: The size of the log that was replayed at startup.
    """

    def __init__(
        self,
        database: Database,
        mark: SyncMark,
        checkpoints: Snapshots,
        disk_space: DiskSpace,
        state: StateRow,
        sealed: SealedLog,
        runs: tuple[tuple[int, int], ...],
        turn: int,
    ) -> None:
        WholeLog.__init__(self, database, mark, state, sealed)
        HistoryRows.__init__(self, database)
        self._checkpoints = checkpoints
        self._recovered = RecoveredState(state.hard_state, runs, state.last_index)
        self.disk_space = disk_space
        self.turn = turn
        self.replayed_bytes = 0

    @classmethod
    def create(
        cls,
        directory: Path,
        owner: StoreOwner,
        *,
        term: int = 0,
        recovery: bytes = b"",
        database: type[Database] = Database,
    ) -> None:
        """Creates an empty store in a new or empty directory.

        A recovered node passes the highest `term` it may have seen, and the signed `recovery`
        (peers/node_recovery.py).

        Raises:
            AlreadyInitialisedError: The directory is not empty.
            OSError: The store cannot be written.
        """
        if directory.exists() and any(directory.iterdir()):
            raise AlreadyInitialisedError(
                f"{directory} is not empty: it may contain the only copy of a node's data"
            )
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        SyncMark.create(directory)
        rows = database.create(directory / _DATABASE)
        try:
            batch = rows.batch()
            row = OwnerRow(owner.ledger_id, owner.raft_id, owner.incarnation)
            batch.put(OWNER_KEY, row.encode())
            batch.put(STATE_KEY, StateRow(HardState(term, 0, 0), 0, 0).encode())
            if recovery:
                batch.put(RECOVERY_KEY, recovery)
            rows.write(batch)
            rows.sync()
        finally:
            rows.close()
        for each in (directory, directory.parent):
            sync_directory(each)

    @classmethod
    def open(
        cls,
        directory: Path,
        owner: StoreOwner,
        *,
        for_repair: bool = False,
        database: type[Database] = Database,
    ) -> Self:
        """Opens a store after verifying its owner and that no synced data is missing.

        `for_repair` skips the payload checks, for repair.py. A node must not run on such a store.

        Raises:
            NotInitialisedError: There is no store, as in an empty or wiped directory.
            WrongStoreError: The store belongs to a different ledger, node or incarnation.
            DamagedLogError: Acknowledged data is missing or corrupt. The error has the index.
            StartRefusedError: RocksDB cannot open it, for example because it is locked.
        """
        mark = SyncMark.open(directory)
        make_room_to_open(directory, total_bytes((directory / _DATABASE).glob("*.log")))
        turn = (owner.raft_id - 1) % WRITE_TURNS
        rows = _open_database(database, directory / _DATABASE, mark, turn)
        try:
            _check_owner(rows, owner)
            sealed = SealedLog(rows, directory, owner.ledger_id)
            state = _read_state(rows, mark, sealed.row)
            runs = check_log(rows, state, sealed.row)
            checkpoints = Snapshots(directory / _CHECKPOINTS)
            disk_space = DiskSpace(directory, rows.unwritten_bytes)
            store = cls(rows, mark, checkpoints, disk_space, state, sealed, runs, turn)
            if must_rebuild(directory):
                store.reset_history()
                rows.sync()
                clear_rebuild_marker(directory)
            if not for_repair:
                for _ in store.payloads(state.hard_state.commit + 1, state.last_index + 1):
                    pass  # reading verifies the digests
        except BaseException:
            rows.close()
            mark.close()
            raise
        return store

    def uncache_wal(self) -> None:
        """Evicts the synced write-ahead log from the OS page cache."""
        self._database.uncache_wal()

    def is_flushing(self) -> bool:
        """Returns whether RocksDB is flushing a memtable, which may slow down a sync."""
        return self._database.is_flushing()

    def unwritten_bytes(self) -> int:
        """Returns the size of the memtables, whose data is on disk only in the WAL."""
        return self._database.unwritten_bytes()

    def flush_memtables(self) -> None:
        """Flushes all memtables to free the WAL. Blocks until done; a failure is fatal."""
        try:
            self._database.flush_memtables()
        except Exception as error:  # noqa: BLE001 - rocksdict raises nothing more precise
            fatal("store: write out", error)

    def close(self) -> None:
        """Syncs and closes the store. A failure is fatal."""
        self.sync()
        self.sync_mark()
        self._mark.close()
        self._database.close()

    @property
    def recovered(self) -> RecoveredState:
        """The Raft state that was found when the store was opened, or that an install has set."""
        return self._recovered

    @property
    def commit_index(self) -> int:
        """The commit index that was found when the store was opened."""
        return self._recovered.hard_state.commit

    def replace_log(
        self,
        old: OldLog,
        runs: Runs,
        tree: Sequence[tuple[bytes, bytes]],
        changes: Sequence[tuple[MembershipChange, str | None]],
    ) -> None:
        """Like `move_base`, for a log that lacks the base's entry, while nothing else runs.

        All entries go. `changes` are the membership changes up to the base, with their proofs.
        """
        batch, index, before = self._database.batch(), old.base.index, self._state.hard_state
        term = max(before.term, runs[-1][1])
        hard_state = HardState(term, before.vote if term == before.term else 0, index)
        self._state = StateRow(hard_state, index, self._state.group + 1)
        self._recovered = RecoveredState(hard_state, runs, index)
        batch.put(STATE_KEY, self._state.encode())
        for name in ("log", "meta"):
            batch.delete_range(
                index_key(index + 1), index_key(MAX_U64), self._database.handles[name]
            )
        self.put_applied_index(batch, index)
        self.put_proved_changes(batch, changes)
        self._switch(batch, old, runs, tree)

    # -- snapshots -------------------------------------------------------------------------------

    def record_applied(self, index: int) -> None:
        """Records, without syncing, that the entries up to `index` are applied.

        Call on the apply thread, before it writes another block. A failure is fatal.
        """
        try:
            batch = self._database.batch()
            self.put_applied_index(batch, index)
            self._database.write(batch)
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("apply: write", error)

    def write_snapshot(self, applied_index: int, state: bytes | Checkpoint) -> None:
        """Syncs the database and writes a state snapshot, unless the disk is full.

        Call `record_applied` first. The sync is needed because replay starts after the snapshot and
        does not rewrite earlier derived rows. A crash leaves the older snapshots intact, and a
        skipped snapshot only lengthens the next replay. A write failure is fatal.
        """
        if not self.disk_space.has_room(len(state) + self.disk_space.deletion_bytes):
            _log.warning("snapshot skipped: the disk is full", needs_bytes=len(state))
            return
        try:
            self._database.sync()
            self._mark.sync()
            self._checkpoints.write(applied_index, state)
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("checkpoint", error)

    @property
    def snapshot_bytes(self) -> int:
        """The size of the newest snapshot file, or 0 if there is none."""
        return self._checkpoints.newest_bytes()

    def load_snapshot(self) -> tuple[int, bytes] | None:
        """Returns the index and state of the newest intact snapshot, or None."""
        for path in self._checkpoints.damaged_files():
            _log.warning("skipped a damaged snapshot", path=str(path))
        return self._checkpoints.newest()

    # -- peers -----------------------------------------------------------------------------------

    def pin_incarnation(self, raft_id: int, incarnation: bytes) -> bytes:
        """Durably stores a peer's incarnation unless one is already stored, and returns the stored
        one.

        Blocks for an fsync on first contact.
        """
        pinned = self.pinned_incarnation(raft_id)
        if pinned is not None:
            return pinned
        self._write_pins({PEER_PREFIX + index_key(raft_id): incarnation})
        return incarnation

    def pinned_incarnation(self, raft_id: int) -> bytes | None:
        pinned: bytes | None = self._database.rows.get(PEER_PREFIX + index_key(raft_id))
        return pinned

    @property
    def recovery(self) -> bytes | None:
        """The latest signed node recovery that this node accepted, or None."""
        kept: bytes | None = self._database.rows.get(RECOVERY_KEY)
        return kept

    def save_recovery(self, recovery: bytes, gone: Collection[int]) -> None:
        """Durably stores a signed node recovery, and forgets the incarnations of the peers in
        `gone`.

        Blocks for an fsync.
        """
        pins = {PEER_PREFIX + index_key(raft_id): None for raft_id in gone}
        self._write_pins({RECOVERY_KEY: recovery, **pins})

    def _write_pins(self, rows: Mapping[bytes, bytes | None]) -> None:
        try:
            batch = self._database.batch()
            for key, value in rows.items():
                if value is None:
                    batch.delete(key)
                else:
                    batch.put(key, value)
            self._database.write(batch)
            self._database.sync()
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("peers: pin", error)


def _open_database(database: type[Database], path: Path, mark: SyncMark, turn: int) -> Database:
    """Opens the database. A torn write-ahead log is discarded only if it had not been synced."""
    try:
        return database.open(path, turn=turn)
    except DamagedLogError:
        _check_state(database.peek(path, STATE_KEY), mark)
        return database.open(path, drop_torn_log=True, turn=turn)


def _check_owner(database: Database, owner: StoreOwner) -> None:
    row: bytes | None = database.rows.get(OWNER_KEY)
    if row is None:
        raise NotInitialisedError(
            "the store was not fully created: the row that names its node and ledger is missing"
        )
    try:
        found = OwnerRow.decode(row)
    except ValueError as error:
        raise DamagedLogError(
            f"the database row that names the store's node and ledger is corrupt: {error}"
        ) from error
    for name, own, other in (
        ("ledger", owner.ledger_id.hex(), found.ledger_id.hex()),
        ("node", owner.raft_id, found.raft_id),
        ("incarnation", owner.incarnation.hex(), found.incarnation.hex()),
    ):
        if own != other:
            raise WrongStoreError(f"the store belongs to {name} {other}, not to {own}")


def _read_state(database: Database, mark: SyncMark, sealed: SealedRow) -> StateRow:
    """Reads the stored Raft state, advancing its commit index to cover entries that are applied or
    in segments.
    """
    state = _check_state(database.rows.get(STATE_KEY), mark)
    applied: bytes | None = database.rows.get(APPLIED_KEY)
    known = index_of_key(applied) if applied else 0
    commit = max(state.hard_state.commit, known, sealed.last)
    hard_state = HardState(state.hard_state.term, state.hard_state.vote, commit)
    return StateRow(hard_state, state.last_index, state.group)


def _check_state(row: bytes | None, mark: SyncMark) -> StateRow:
    """Parses the stored Raft state, raising DamagedLogError if it is older than the last write
    known to be synced.
    """
    if row is None:
        raise DamagedLogError(
            "the Raft hard state is missing: this node may already have voted, so it must not start"
        )
    try:
        state = StateRow.decode(row)
    except ValueError as error:
        raise DamagedLogError(f"the Raft hard state is corrupt: {error}") from error
    if state.group < mark.group:
        raise DamagedLogError(
            f"synced writes are missing: the store ends at write group {state.group}, but group "
            f"{mark.group} was durable. This node may have lost entries that it acknowledged",
            state.last_index + 1,
        )
    return state
