"""The durable half of a node: one directory, opened only if it is whole and this node's own.

| in the directory | what |
|---|---|
| rocks/ | log, hard state, derived rows, pins (database.py) |
| segments/ | the old part of the log (sealed_log.py) |
| checkpoints/ | kernel state (snapshots.py) |
| SYNCED | lower bound of what is durable (sync_mark.py) |
| RESERVE | keeps room for a start (disk_space.py) |
| REBUILD | there if the next start must build the indexes anew (indexes.py) |

What `open` proves before it returns, in this order: the store exists, belongs to this ledger, node
and incarnation; RocksDB recovered all that was synced (state row against sync mark); the log is
contiguous from its sealed part to its end and reaches the commit index; every entry behind the
commit index matches its digest. Entries up to the commit index are checked when they are replayed,
before the node votes, and segments whenever they are read.
Whatever fails is a refusal to start, never a truncation.
"""

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final, Protocol, Self

import structlog
from tallystick_core import Checkpoint

from tallystick_node.directory_sync import sync_directory
from tallystick_node.errors import (
    AlreadyInitialisedError,
    DamagedLogError,
    NotInitialisedError,
    WrongStoreError,
)
from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import WRITE_TURNS
from tallystick_node.storage.database import Database
from tallystick_node.storage.derived import APPLIED_KEY, DerivedRows
from tallystick_node.storage.disk_space import DiskSpace, make_room_to_open
from tallystick_node.storage.history import HistoryRows
from tallystick_node.storage.indexes import must_rebuild, rebuild_began
from tallystick_node.storage.log import STATE_KEY, LogRows, check_log
from tallystick_node.storage.rows import (
    HardState,
    OwnerRow,
    Recovered,
    StateRow,
    index_key,
    index_of_key,
)
from tallystick_node.storage.sealed_log import SealedLog, SealedRow
from tallystick_node.storage.snapshots import Snapshots
from tallystick_node.storage.sync_mark import SyncMark

OWNER_KEY: Final = b"owner"
PEER_PREFIX: Final = b"peer"
RECOVERY_KEY: Final = b"recovery"
_DATABASE: Final = "rocks"
_CHECKPOINTS: Final = "checkpoints"

_log = structlog.get_logger(__name__)


class Owner(Protocol):
    """Who a store belongs to; a `NodeIdentity` is one."""

    @property
    def ledger_id(self) -> bytes:
        """32 bytes."""

    @property
    def raft_id(self) -> int:
        """1 to 65,535."""

    @property
    def incarnation(self) -> bytes:
        """16 bytes."""


class Store(LogRows, DerivedRows, HistoryRows):
    """One node's store.

    Attributes:
        room: how full its disk is.
        turn: when it does large writes, below `WRITE_TURNS`.

    Threads: log writes and syncs belong to the persist thread, `write_applied` to the apply thread,
    `write_checkpoint` and the history index to one of their own each, reads to any. A failed write
    or sync ends the process.
    """

    def __init__(
        self,
        database: Database,
        mark: SyncMark,
        checkpoints: Snapshots,
        room: DiskSpace,
        state: StateRow,
        sealed: SealedLog,
        runs: tuple[tuple[int, int], ...],
        turn: int,
    ) -> None:
        LogRows.__init__(self, database, mark, state, sealed)
        DerivedRows.__init__(self, database)
        HistoryRows.__init__(self, database)
        self._checkpoints = checkpoints
        self._recovered = Recovered(state.hard_state, runs, state.last_index)
        self.room = room
        self.turn = turn

    @classmethod
    def create(
        cls,
        directory: Path,
        owner: Owner,
        *,
        term: int = 0,
        recovery: bytes = b"",
        database: type[Database] = Database,
    ) -> None:
        """Make an empty store; only `node init` and `node recover` do that.

        Args:
            directory: where.
            owner: whose it is.
            term: for a node that starts anew, one that it may have known.
            recovery: for such a node, the operators' word (peers/node_recovery.py).
            database: what keeps the rows.

        Raises:
            AlreadyInitialisedError: the directory holds anything at all.
            OSError: it cannot be written.
        """
        if directory.exists() and any(directory.iterdir()):
            raise AlreadyInitialisedError(
                f"{directory} is not empty: it may hold a node's only copy"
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
        owner: Owner,
        *,
        for_repair: bool = False,
        database: type[Database] = Database,
    ) -> Self:
        """Open what `create` made, after the checks named above.

        Args:
            directory: where it is.
            owner: whose it must be.
            for_repair: leave the payloads unchecked, for repair.py. No node may run on that.
            database: what keeps the rows.

        Raises:
            NotInitialisedError: no store here (an empty or wiped directory).
            WrongStoreError: the store belongs to another ledger, node or incarnation.
            DamagedLogError: acknowledged data is missing or damaged; names the index.
            StartRefusedError: RocksDB cannot open it, for example because another process has.
        """
        mark = SyncMark.open(directory)
        logs = (directory / _DATABASE).glob("*.log")
        make_room_to_open(directory, sum(path.stat().st_size for path in logs))
        turn = (owner.raft_id - 1) % WRITE_TURNS
        rows = _open_database(database, directory / _DATABASE, mark, turn)
        try:
            _check_owner(rows, owner)
            sealed = SealedLog(rows, directory, owner.ledger_id)
            state = _read_state(rows, mark, sealed.row)
            runs = check_log(rows, state, sealed.row)
            checkpoints = Snapshots(directory / _CHECKPOINTS)
            room = DiskSpace(directory, rows.unwritten_bytes)
            store = cls(rows, mark, checkpoints, room, state, sealed, runs, turn)
            if must_rebuild(directory):
                store.reset_history()
                rows.sync()
                rebuild_began(directory)
            if not for_repair:
                for _ in store.payloads(state.hard_state.commit + 1, state.last_index + 1):
                    pass  # reading checks
        except BaseException:
            rows.close()
            mark.close()
            raise
        return store

    def uncache_wal(self) -> None:
        """Gives back the memory that holds what was synced."""
        self._database.uncache_wal()

    def is_flushing(self) -> bool:
        """Whether tables are being written, so that a sync may have to wait for the disk."""
        return self._database.is_flushing()

    def unwritten_bytes(self) -> int:
        """What is in memory, and on disk in the write-ahead log only."""
        return self._database.unwritten_bytes()

    def write_out(self) -> None:
        """Write that into tables and free the room of the log. Blocks; fatal if it fails."""
        try:
            self._database.write_out()
        except Exception as error:  # noqa: BLE001 - rocksdict raises nothing more precise
            fatal("store: write out", error)

    def close(self) -> None:
        """Make everything durable and release the directory. Fatal if it fails."""
        self.sync()
        self.sync_mark()
        self._mark.close()
        self._database.close()

    @property
    def recovered(self) -> Recovered:
        """What `open` found."""
        return self._recovered

    @property
    def commit_index(self) -> int:
        """The index that was known to be committed when the store was opened."""
        return self._recovered.hard_state.commit

    # -- checkpoints -----------------------------------------------------------------------------

    def note_applied(self, index: int) -> None:
        """Write that everything up to `index` is applied, not synced. Fatal if it fails.

        Belongs to the apply thread, before it writes another block.
        """
        try:
            batch = self._database.batch()
            self.put_applied_index(batch, index)
            self._database.write(batch)
        except BaseException as error:  # noqa: BLE001 - nothing that fails here may be survived
            fatal("apply: write", error)

    def write_checkpoint(self, applied_index: int, state: bytes | Checkpoint) -> None:
        """Write a checkpoint of the kernel; a crash on the way leaves the older ones.

        Call `note_applied` for it first. A failure is fatal. Without room there is none: the next
        start replays more.
        Everything written before is synced first: replay starts behind the checkpoint and does not
        write the derived rows before it again.

        Args:
            applied_index: log index up to which the state is applied.
            state: what `Kernel.checkpoint` gave.
        """
        if not self.room.has_room(len(state)):
            _log.warning("no checkpoint: the disk is full", needs_bytes=len(state))
            return
        try:
            self._database.sync()
            self._mark.sync()
            self._checkpoints.write(applied_index, state)
        except BaseException as error:  # noqa: BLE001 - nothing that fails here may be survived
            fatal("checkpoint", error)

    @property
    def checkpoint_bytes(self) -> int:
        """Size of the newest checkpoint, 0 if there is none."""
        return self._checkpoints.newest_bytes()

    def load_checkpoint(self) -> tuple[int, bytes] | None:
        """(applied index, state) of the newest whole checkpoint, None if there is none."""
        for path in self._checkpoints.damaged():
            _log.warning("damaged checkpoint passed over", path=str(path))
        return self._checkpoints.newest()

    # -- peers -----------------------------------------------------------------------------------

    def pin_incarnation(self, raft_id: int, incarnation: bytes) -> bytes:
        """Pin a peer's incarnation at the first contact, durably. Blocks for a sync then.

        Returns:
            What is pinned: `incarnation`, or another that was pinned before.
        """
        pinned = self.pinned_incarnation(raft_id)
        if pinned is not None:
            return pinned
        self._write_pins({PEER_PREFIX + index_key(raft_id): incarnation})
        return incarnation

    def pinned_incarnation(self, raft_id: int) -> bytes | None:
        """What is pinned for a peer."""
        pinned: bytes | None = self._database.rows.get(PEER_PREFIX + index_key(raft_id))
        return pinned

    @property
    def recovery(self) -> bytes | None:
        """What `keep_recovery` wrote last."""
        kept: bytes | None = self._database.rows.get(RECOVERY_KEY)
        return kept

    def keep_recovery(self, recovery: bytes, gone: Collection[int]) -> None:
        """Keep the operators' word that a node starts anew, durably. Blocks for a sync.

        Args:
            recovery: their word.
            gone: peers whose pins do not count any more.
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
        except BaseException as error:  # noqa: BLE001 - nothing that fails here may be survived
            fatal("peers: pin", error)


def _open_database(database: type[Database], path: Path, mark: SyncMark, turn: int) -> Database:
    """Opens RocksDB; without what a power cut has torn of its log, if none of it was synced."""
    try:
        return database.open(path, turn=turn)
    except DamagedLogError:
        _check_state(database.peek(path, STATE_KEY), mark)
        return database.open(path, drop_torn_log=True, turn=turn)


def _check_owner(database: Database, owner: Owner) -> None:
    row: bytes | None = database.rows.get(OWNER_KEY)
    if row is None:
        raise NotInitialisedError("the store was never finished: its owner is missing")
    try:
        found = OwnerRow.decode(row)
    except ValueError as error:
        raise DamagedLogError(f"the store's owner row is damaged: {error}") from error
    for name, own, other in (
        ("ledger", owner.ledger_id.hex(), found.ledger_id.hex()),
        ("node", owner.raft_id, found.raft_id),
        ("incarnation", owner.incarnation.hex(), found.incarnation.hex()),
    ):
        if own != other:
            raise WrongStoreError(f"the store belongs to {name} {other}, not to {own}")


def _read_state(database: Database, mark: SyncMark, sealed: SealedRow) -> StateRow:
    """The hard state with `commit` raised to what is known to be applied."""
    state = _check_state(database.rows.get(STATE_KEY), mark)
    applied: bytes | None = database.rows.get(APPLIED_KEY)
    known = index_of_key(applied) if applied else 0
    commit = max(state.hard_state.commit, known, sealed.last)
    hard_state = HardState(state.hard_state.term, state.hard_state.vote, commit)
    return StateRow(hard_state, state.last_index, state.group)


def _check_state(row: bytes | None, mark: SyncMark) -> StateRow:
    """The hard state as written, if nothing is missing that was synced."""
    if row is None:
        raise DamagedLogError("the hard state is missing: this node may have voted, and not again")
    try:
        state = StateRow.decode(row)
    except ValueError as error:
        raise DamagedLogError(f"the hard state is damaged: {error}") from error
    if state.group < mark.group:
        raise DamagedLogError(
            f"synced writes are missing: the store ends with group {state.group}, but group "
            f"{mark.group} was durable; this node may have acknowledged what it does not hold",
            state.last_index + 1,
        )
    return state
