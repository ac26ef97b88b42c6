"""RocksDB, opened the one way a node opens it.

Families (all share one write-ahead log, so a batch over several is atomic):

| family | key | value |
|---|---|---|
| default | `owner`, `state`, `applied`, `signed`, `peer` ‖ Raft id | see rows.py, tree.py |
|  | `history` | catalogue of the history index, see history.py |
|  | `sealed`, `segment` ‖ first index | the old part of the log, see sealed_log.py |
|  | `step`, `proof` ‖ sequence number | changes of who runs the ledger, see membership_changes.py |
| log | log index | payload |
| meta | log index | term, length, SHA-256 of the payload |
| applied | log index | what applying made, for blocks that were not plain |
| sequence | first sequence number of a block | log index, timestamp, index of its first leaf |
| ids | largest id ‖ smallest id ‖ log index | run of consumed ids |
| history | see history.py | page of postings |
| names | see names.py | name |
| tree | see tree.py | hashes |
| operators | see operator_index.py | operator of an envelope |

Options, as measured: large write buffers and direct I/O for flushes (page-cache growth was a third
of all CPU), and no compaction of payloads (they are written once and read by index). So there is a
file for each write buffer of log, until segments have taken its place (`free_payloads`).
`MAX_STORE_FILES` are open at a time.

Tables are compressed with LZ4, which halves a payment: signatures, nonces and digests do not
compress, but ledger, signer, accounts and reserved fields repeat. Each block of a table says how it
was written, so releases with and without compression read each other's tables. The write-ahead log
is not compressed.

The write-ahead log may end in an incomplete record, where a process died; other damage fails the
open. But after a power cut any page of what was never synced may be missing, not only the last.
Whether what is gone was synced, and may have been acknowledged, is not RocksDB's to say: the sync
mark does (sync_mark.py). So `Store.open` first looks how far the log is whole, writing nothing
(`peek`), and only then has the rest dropped.

rocksdict's `get`, `put` and `write` hold the GIL; `flush_wal` does not.
"""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Self

from rocksdict import (
    AccessType,
    BlockBasedOptions,
    ColumnFamily,
    CompactOptions,
    DBCompressionType,
    DBRecoveryMode,
    Options,
    Rdict,
    SstFileWriter,
    WriteBatch,
)

from tallystick_node.errors import (
    AlreadyInitialisedError,
    DamagedLogError,
    NotInitialisedError,
    StartRefusedError,
)
from tallystick_node.launch import raise_file_limit
from tallystick_node.limits import (
    HISTORY_PAUSE_S,
    HISTORY_WAIT_S,
    HISTORY_WRITE_BUFFERS,
    LOG_WRITE_BUFFER_BYTES,
    LOG_WRITE_BUFFER_STEP_BYTES,
    MAX_STORE_FILES,
    MAX_WAL_BYTES,
    TABLE_WRITE_BUFFER_BYTES,
)
from tallystick_node.storage.indexes import Index, must_rebuild, note_damage
from tallystick_node.storage.rows import index_key

INDEXES: Final = ("applied", "sequence", "ids", "history", "names", "tree", "operators")
FAMILIES: Final = ("log", "meta", *INDEXES)
# Made where they are missing: their indexes are built at the next start.
_ADDED: Final = frozenset({"history", "names", "tree", "operators"})
_FREED: Final = "freed.sst"
_CACHED_END_BYTES: Final = 64 * 1024
# Without compaction, level 0 only grows: no number of files may slow a write down.
_NO_TRIGGER: Final = 1 << 30


class Database:
    """RocksDB with its families. Usable from any thread.

    Attributes:
        rows: the default family.
        log, meta: those of the log.
        applied, sequence, ids, history, names, tree, operators: the indexes, for reading.
        handles: all but the default one for use in a batch, by name.
    """

    def __init__(self, rocks: Rdict, directory: Path) -> None:
        """Made by `create` and `open`, in the directory of the store."""
        self._directory = directory
        families = {name: rocks.get_column_family(name) for name in FAMILIES}
        self._families = [rocks, *families.values()]
        self._history = families["history"]
        self.rows = rocks
        self.log = families["log"]
        self.meta = families["meta"]
        indexes = {name: Index(name, families[name], directory) for name in INDEXES}
        self.applied, self.sequence, self.ids = (
            indexes[name] for name in ("applied", "sequence", "ids")
        )
        self.history, self.names = indexes["history"], indexes["names"]
        self.tree, self.operators = indexes["tree"], indexes["operators"]
        self.handles: dict[str, ColumnFamily] = {
            name: rocks.get_column_family_handle(name) for name in FAMILIES
        }

    @classmethod
    def create(cls, path: Path) -> Self:
        """Make an empty database.

        Raises:
            AlreadyInitialisedError: `path` exists.
        """
        if path.exists():
            raise AlreadyInitialisedError(f"{path} exists: a store is never made over another")
        return cls(_open(path, create=True), path.parent)

    @classmethod
    def open(cls, path: Path, *, drop_torn_log: bool = False, turn: int = 0) -> Self:
        """Open what `create` made; with empty indexes, if the last process found them damaged.

        Args:
            path: where it is.
            drop_torn_log: drop the write-ahead log from its first damaged record on.
            turn: of this node, below `WRITE_TURNS`.

        Raises:
            NotInitialisedError: no database here.
            DamagedLogError: RocksDB finds its files damaged.
            StartRefusedError: RocksDB cannot open it, for example because another process has.
        """
        # RocksDB would leave a directory behind where it finds none.
        if not (path / "CURRENT").is_file():
            raise NotInitialisedError(
                f"there is no store in {path}: a node whose directory was emptied has forgotten "
                "its vote and its log: `tallystick node recover` brings it back"
            )
        with _explained(path):
            rocks = _open(path, create=False, drop_torn_log=drop_torn_log, turn=turn)
            return cls(rocks, path.parent)

    @staticmethod
    def peek(path: Path, key: bytes) -> bytes | None:
        """A row of the default family as of the last whole record of the log. Writes nothing.

        Raises:
            DamagedLogError: more than the write-ahead log is damaged.
            StartRefusedError: RocksDB cannot read it.
        """
        options = _table_options()
        options.set_wal_recovery_mode(DBRecoveryMode.point_in_time())
        with _explained(path):
            rocks = Rdict(str(path), options, {}, AccessType.read_only(False))
            row: bytes | None = rocks.get(key)
            rocks.close()
            return row

    def batch(self) -> WriteBatch:
        """An empty batch for `write`."""
        return WriteBatch(raw_mode=True)

    def write(self, batch: WriteBatch) -> None:
        """Write a batch, not yet durable."""
        try:
            self.rows.write(batch)
        except Exception as error:
            # RocksDB takes no more writes once it could not merge the files of an index.
            note_damage(self._directory, error)
            raise

    def let_history_flush(self) -> None:
        """Return once RocksDB has room for some more of the history index.

        That comes in large pieces. Where it fills all buffers, RocksDB has every writer wait, and
        that of the log with them.
        """
        name, until_s = "rocksdb.num-immutable-mem-table", time.monotonic() + HISTORY_WAIT_S
        while (self._history.property_int_value(name) or 0) > HISTORY_WRITE_BUFFERS // 2:
            if time.monotonic() > until_s:
                return  # what is wrong, the write will say
            time.sleep(HISTORY_PAUSE_S)

    def sync(self) -> None:
        """One fsync of the write-ahead log: all that was written before is durable."""
        self.rows.flush_wal(True)

    def uncache_wal(self) -> None:
        """Has the system reuse the memory in which it keeps what is synced of the write-ahead log.

        Only a start reads that. Left alone, it displaces what is read, and memory that was never
        used is dear on a virtual machine. The end stays: the next write would have to read it.
        """
        for path in Path(self.rows.path()).glob("*.log"):
            with suppress(OSError), path.open("rb", buffering=0) as file:  # RocksDB removes them
                size = os.fstat(file.fileno()).st_size - _CACHED_END_BYTES
                if size > 0:
                    os.posix_fadvise(file.fileno(), 0, size, os.POSIX_FADV_DONTNEED)

    def is_flushing(self) -> bool:
        """Whether RocksDB is writing tables, so that a sync may have to wait for the disk."""
        return bool(self.rows.property_int_value("rocksdb.num-running-flushes"))

    def unwritten_bytes(self) -> int:
        """What is in memory, and on disk in the write-ahead log only."""
        name = "rocksdb.size-all-mem-tables"
        return sum(family.property_int_value(name) or 0 for family in self._families)

    def write_out(self) -> None:
        """Write all of that into tables; RocksDB then removes the write-ahead log. Blocks."""
        for family in self._families:
            family.flush(True)

    def free_payloads(self, low: int, high: int) -> None:
        """Remove the rows [low, high) of the log, and give their room back to the disk. Blocks.

        RocksDB does not compact this family by itself. A `delete_range` would get into a file with
        new rows, and RocksDB would merge that with all between. So the deletions come in a file of
        their own, and RocksDB reads only files that have removed rows.
        """
        path = self._directory / _FREED
        writer = SstFileWriter(Options(raw_mode=True))
        writer.open(str(path))
        for index in range(low, high):
            del writer[index_key(index)]
        writer.finish()
        self.log.flush(True)  # else writers would wait until RocksDB has done it
        self.log.ingest_external_file([str(path)])
        path.unlink()
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        self.log.compact_range(None, index_key(high - 1), options)

    def close(self) -> None:
        """Release the database; another process may open it then."""
        # Each of these keeps RocksDB's lock.
        self.handles.clear()
        for family in self._families[1:]:
            family.close()
        self.rows.close()


@contextmanager
def _explained(path: Path) -> Iterator[None]:
    """Says what is wrong with the store in `path`; rocksdict raises nothing more precise."""
    try:
        yield
    except Exception as error:
        if "orrupt" in str(error):
            raise DamagedLogError(f"the store in {path} is damaged: {error}") from error
        raise StartRefusedError(f"cannot open the store in {path}: {error}") from error


def _open(path: Path, *, create: bool, drop_torn_log: bool = False, turn: int = 0) -> Rdict:
    families = {name: _table_options() for name in FAMILIES}
    families["log"] = _log_options(turn)
    families["history"].set_max_write_buffer_number(HISTORY_WRITE_BUFFERS)
    options = _table_options()
    options.create_if_missing(create)
    rebuild = not create and must_rebuild(path.parent)
    options.create_missing_column_families(create or rebuild or _lacks_only_added(path))
    options.set_wal_recovery_mode(
        DBRecoveryMode.point_in_time()
        if drop_torn_log
        else DBRecoveryMode.tolerate_corrupted_tail_records()
    )
    # Half of them where the system allows the process few.
    options.set_max_open_files(min(MAX_STORE_FILES, raise_file_limit() // 2))
    options.set_paranoid_checks(True)
    options.set_use_direct_io_for_flush_and_compaction(True)
    options.set_max_total_wal_size(MAX_WAL_BYTES)
    options.set_max_background_jobs(2)
    # Whoever gives up the last cursor on old files would delete these itself: seconds with the GIL.
    options.set_avoid_unnecessary_blocking_io(True)
    options.set_keep_log_file_num(4)
    rocks = Rdict(str(path), options, column_families=families)
    if rebuild:
        for name in INDEXES:
            rocks.drop_column_family(name)
            rocks.create_column_family(name, families[name])
    return rocks


def _lacks_only_added(path: Path) -> bool:
    """Whether the families that are missing are those that older stores have not."""
    return set(FAMILIES) - set(Rdict.list_cf(str(path))) <= _ADDED


def _table_options() -> Options:
    options = Options(raw_mode=True)
    options.set_write_buffer_size(TABLE_WRITE_BUFFER_BYTES)
    options.set_compression_type(DBCompressionType.lz4())
    return options


def _log_options(turn: int) -> Options:
    options = _table_options()
    options.set_write_buffer_size(LOG_WRITE_BUFFER_BYTES - turn * LOG_WRITE_BUFFER_STEP_BYTES)
    options.set_max_write_buffer_number(3)
    options.set_disable_auto_compactions(True)
    options.set_level_zero_file_num_compaction_trigger(_NO_TRIGGER)
    options.set_level_zero_slowdown_writes_trigger(_NO_TRIGGER)
    options.set_level_zero_stop_writes_trigger(_NO_TRIGGER)
    # A payload is read once, by replay or for a lagging peer.
    table = BlockBasedOptions()
    table.disable_cache()
    options.set_block_based_table_factory(table)
    return options
