"""The RocksDB database under the store, with its column families and options.

All column families share one write-ahead log (WAL), so a batch across several is atomic:

| family | key | value |
|---|---|---|
| default | `owner`, `state`, `applied`, `peer` ‖ Raft id | see row_encoding.py |
|  | `signed` | see merkle_tree.py |
|  | `history` | the history index's catalogue, see history.py |
|  | `sealed`, `segment` ‖ first index | the sealed log, see segment_chain.py |
|  | `step`, `proof` ‖ sequence number | see membership_changes.py |
|  | `base`, `epoch` ‖ number, and others | see archive_rows.py |
| log | log index | payload |
| meta | log index | term, length, SHA-256 of the payload |
| applied | log index | results and effects, unless all records simply succeeded |
| sequence | first sequence number of a block | log index, timestamp, index of its first leaf |
| ids | largest id ‖ smallest id ‖ log index | run of consumed ids |
| history | see history.py | page of postings |
| names | see name_index.py and card_index.py | name, superseded rate card |
| tree | see merkle_tree.py | hashes |
| operators | see operator_index.py | operator of an envelope |

The options are based on measurements: large write buffers, direct I/O for flushes (page cache
growth took a third of all CPU), and no compaction of payloads, which are written once and read by
index. Each log write buffer thus becomes one file, until segments replace it (`free_payloads`). At
most `MAX_STORE_FILES` are open at a time.

Tables use LZ4, which halves the size of a payment: signatures, nonces and digests do not compress,
but ledger ids, signers, accounts and reserved fields repeat. Each table block records its
compression, so releases with and without it read each other's tables. The WAL is not compressed.

An incomplete last WAL record, as left by a crash, is tolerated; other corruption fails the open.
After a power failure, however, any unsynced page may be missing, not only the last. RocksDB cannot
tell whether the lost data was synced and possibly acknowledged, but the sync mark can
(sync_mark.py). `Store.open` therefore first checks read-only how far the WAL is intact (`peek`),
and only then discards the rest.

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
    BottommostLevelCompaction,
    ColumnFamily,
    CompactOptions,
    DBCompressionType,
    DBRecoveryMode,
    IngestExternalFileOptions,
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
    TemporaryStartError,
)
from tallystick_node.limits import (
    HISTORY_PAUSE_S,
    HISTORY_WAIT_S,
    HISTORY_WRITE_BUFFERS,
    LOG_WRITE_BUFFER_BYTES,
    LOG_WRITE_BUFFER_STEP_BYTES,
    MAX_INFO_LOG_BYTES,
    MAX_MANIFEST_BYTES,
    MAX_STORE_FILES,
    MAX_WAL_BYTES,
    TABLE_WRITE_BUFFER_BYTES,
)
from tallystick_node.portability import evict_from_page_cache
from tallystick_node.process_setup import raise_file_limit
from tallystick_node.storage.indexes import Index, must_rebuild, schedule_rebuild
from tallystick_node.storage.row_encoding import index_key

INDEXES: Final = ("applied", "sequence", "ids", "history", "names", "tree", "operators")
FAMILIES: Final = ("log", "meta", *INDEXES)
# Families that older stores lack. They are created on open and backfilled at startup.
_ADDED: Final = frozenset({"history", "names", "tree", "operators"})
_FREED: Final = "freed.sst"
_CACHED_END_BYTES: Final = 64 * 1024
# Without compaction, level 0 only grows, so its file count must never stall writes.
_NO_TRIGGER: Final = 1 << 30
# RocksDB reports errors only as text.
_LOCKED: Final = "While lock file"
_NO_SPACE: Final = ("No space left on device", "Disk quota exceeded")
_NO_HARD_LINK: Final = "while link file"
_NO_DIRECT_IO: Final = "Direct I/O is not supported"


class Database:
    """An open RocksDB database and its column families. Thread-safe.

    Attributes:
        rows: The default column family.
        log, meta: The Raft log's payloads and metadata.
        applied, sequence, ids, history, names, tree, operators: The indexes, for reading.
        handles: The handles of the non-default families, by name, for use in batches.
    """

    def __init__(self, rocks: Rdict, directory: Path) -> None:
        """Wraps an open database. Use `create` or `open` instead."""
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
        """Creates a database, raising AlreadyInitialisedError if `path` exists."""
        if path.exists():
            raise AlreadyInitialisedError(f"{path} exists: refusing to overwrite an existing store")
        return cls(_open(path, create=True), path.parent)

    @classmethod
    def open(cls, path: Path, *, drop_torn_log: bool = False, turn: int = 0) -> Self:
        """Opens an existing database, and empties its indexes if a rebuild is scheduled.

        `drop_torn_log` discards the write-ahead log from its first corrupt record on. `turn` is
        this node's slot for staggered writes, below `WRITE_TURNS`.

        Raises:
            NotInitialisedError: There is no database at `path`.
            DamagedLogError: RocksDB reports corruption.
            StartRefusedError: RocksDB cannot open it, for example because it is locked.
        """
        # Checked first, because RocksDB would create the directory.
        if not (path / "CURRENT").is_file():
            raise NotInitialisedError(
                f"no store found in {path}. A node whose directory was wiped has lost its vote "
                "and its log: use `tallystick node recover` to bring it back"
            )
        with _translate_errors(path):
            rocks = _open(path, create=False, drop_torn_log=drop_torn_log, turn=turn)
            return cls(rocks, path.parent)

    @staticmethod
    def peek(path: Path, key: bytes) -> bytes | None:
        """Reads a row from the default column family as of the last intact WAL record, without
        modifying the database.

        Raises:
            DamagedLogError: Files other than the write-ahead log are corrupt.
            StartRefusedError: RocksDB cannot read the database.
        """
        options = _table_options()
        options.set_wal_recovery_mode(DBRecoveryMode.point_in_time())
        with _translate_errors(path):
            rocks = Rdict(str(path), options, {}, AccessType.read_only(False))
            row: bytes | None = rocks.get(key)
            rocks.close()
            return row

    def batch(self) -> WriteBatch:
        return WriteBatch(raw_mode=True)

    def write(self, batch: WriteBatch) -> None:
        """Writes a batch atomically, without syncing."""
        try:
            self.rows.write(batch)
        except Exception as error:
            # RocksDB rejects all writes after a failed compaction of a corrupt index.
            schedule_rebuild(self._directory, error)
            raise

    def wait_for_history_flush(self) -> None:
        """Waits while the history index has too many unflushed write buffers.

        That index is written in bursts. If it filled all its buffers, RocksDB would stall every
        writer, including the Raft log's.
        """
        name, until_s = "rocksdb.num-immutable-mem-table", time.monotonic() + HISTORY_WAIT_S
        while (self._history.property_int_value(name) or 0) > HISTORY_WRITE_BUFFERS // 2:
            if time.monotonic() > until_s:
                return  # the write will report any real problem
            time.sleep(HISTORY_PAUSE_S)

    def sync(self) -> None:
        """Syncs the write-ahead log, which makes all earlier writes durable."""
        self.rows.flush_wal(True)

    def uncache_wal(self) -> None:
        """Evicts the write-ahead log from the OS page cache, except for its tail.

        The WAL is read only at startup. Cached, it displaces useful pages, and touching fresh
        memory is expensive on a virtual machine. The tail stays because the next write would have
        to read it.
        """
        for path in Path(self.rows.path()).glob("*.log"):
            with suppress(OSError), path.open("rb", buffering=0) as file:  # RocksDB may delete it
                size = os.fstat(file.fileno()).st_size - _CACHED_END_BYTES
                if size > 0:
                    evict_from_page_cache(file.fileno(), size)

    def is_flushing(self) -> bool:
        """Returns whether RocksDB is flushing a memtable, which may slow down a sync."""
        return bool(self.rows.property_int_value("rocksdb.num-running-flushes"))

    def unwritten_bytes(self) -> int:
        """Returns the size of the memtables, whose data is on disk only in the WAL."""
        name = "rocksdb.size-all-mem-tables"
        return sum(family.property_int_value(name) or 0 for family in self._families)

    def flush_memtables(self) -> None:
        """Flushes all memtables, which lets RocksDB delete the WAL. Blocks until done."""
        for family in self._families:
            family.flush(True)

    def free_payloads(self, low: int, high: int) -> None:
        """Deletes the payloads of entries [low, high) and reclaims their disk space.

        Blocks until done. This family has no automatic compaction. A `delete_range` would land in a
        file with new rows, and compacting that would rewrite everything in between. The deletions
        are therefore ingested as a separate file, so RocksDB reads only the affected files.
        """
        path = self._directory / _FREED
        # After a crash during an ingestion, this name can be a hard link to one of RocksDB's files.
        path.unlink(missing_ok=True)
        writer = SstFileWriter(Options(raw_mode=True))
        writer.open(str(path))
        for index in range(low, high):
            del writer[index_key(index)]
        writer.finish()
        self.log.flush(True)  # otherwise the ingestion would stall writers to flush
        self._ingest_into_log(path)
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        self.log.compact_range(None, index_key(high - 1), options)

    def _ingest_into_log(self, path: Path) -> None:
        """Moves a table file into the family `log`.

        rocksdict keeps the GIL meanwhile, so a hard link spares it a copy of the file and its sync.
        If the link fails, as on a file system without hard links, the file is copied instead.
        """
        by_link = IngestExternalFileOptions()
        by_link.set_move_files(True)
        try:
            self.log.ingest_external_file([str(path)], by_link)
        except Exception as error:
            # rocksdict raises a plain Exception, so only the message identifies the failure.
            if _NO_HARD_LINK not in str(error):
                raise
            self.log.ingest_external_file([str(path)], IngestExternalFileOptions())
        path.unlink(missing_ok=True)

    def compact(self, name: str, low: bytes, high: bytes) -> None:
        """Reclaims the space of the deleted rows in a key range of a family. Blocks until done."""
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
        self._families[("default", *FAMILIES).index(name)].compact_range(low, high, options)

    def close(self) -> None:
        # Each handle keeps RocksDB's lock held.
        self.handles.clear()
        for family in self._families[1:]:
            family.close()
        self.rows.close()


@contextmanager
def _translate_errors(path: Path) -> Iterator[None]:
    """Converts RocksDB errors into DamagedLogError or StartRefusedError."""
    try:
        yield
    except Exception as error:
        if "orrupt" in str(error):
            raise DamagedLogError(f"the store in {path} is corrupt: {error}") from error
        if "No such file" in str(error):
            raise DamagedLogError(f"the store in {path} lacks a file: {error}") from error
        if _LOCKED in str(error):
            raise TemporaryStartError(
                f"cannot open the store in {path}: the node is already running, or another "
                "command is using its directory. Stop that process first"
            ) from error
        is_temporary = any(text in str(error) for text in _NO_SPACE)
        error_type = TemporaryStartError if is_temporary else StartRefusedError
        raise error_type(f"cannot open the store in {path}: {error}") from error


def _open(path: Path, *, create: bool, drop_torn_log: bool = False, turn: int = 0) -> Rdict:
    families = {name: _table_options() for name in FAMILIES}
    families["log"] = _log_options(turn)
    families["history"].set_max_write_buffer_number(HISTORY_WRITE_BUFFERS)
    options = _table_options()
    options.create_if_missing(create)
    rebuild = not create and must_rebuild(path.parent)
    options.create_missing_column_families(create or rebuild or _lacks_only_new_families(path))
    options.set_wal_recovery_mode(
        DBRecoveryMode.point_in_time()
        if drop_torn_log
        else DBRecoveryMode.tolerate_corrupted_tail_records()
    )
    # Use at most half of the process's open file limit.
    options.set_max_open_files(min(MAX_STORE_FILES, raise_file_limit() // 2))
    options.set_paranoid_checks(True)
    options.set_use_direct_io_for_flush_and_compaction(True)
    options.set_max_total_wal_size(MAX_WAL_BYTES)
    options.set_max_background_jobs(2)
    # Otherwise the last cursor's owner deletes obsolete files, holding the GIL for seconds.
    options.set_avoid_unnecessary_blocking_io(True)
    options.set_keep_log_file_num(4)
    options.set_max_log_file_size(MAX_INFO_LOG_BYTES)
    options.set_max_manifest_file_size(MAX_MANIFEST_BYTES)
    try:
        rocks = Rdict(str(path), options, column_families=families)
    except Exception as error:
        if _NO_DIRECT_IO not in str(error):
            raise
        # Direct I/O only saves CPU time. Durability comes from fsync in either case.
        options.set_use_direct_io_for_flush_and_compaction(False)
        rocks = Rdict(str(path), options, column_families=families)
    if rebuild:
        for name in INDEXES:
            rocks.drop_column_family(name)
            rocks.create_column_family(name, families[name])
    return rocks


def _lacks_only_new_families(path: Path) -> bool:
    """Returns whether the only missing column families were added by later releases."""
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
    # No cache: a payload is read only once, by replay or for a lagging peer.
    table = BlockBasedOptions()
    table.disable_cache()
    options.set_block_based_table_factory(table)
    return options
