"""Helpers for the store tests."""

import os
import threading
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from rocksdict import DBCompressionType, Options

from tallystick_node.applying.history_index import HistoryIndex
from tallystick_node.storage import HardState, LogEntry, Store, database


@dataclass(frozen=True)
class Owner:
    """The identity that owns the store."""

    ledger_id: bytes = b"L" * 32
    raft_id: int = 1
    incarnation: bytes = b"i" * 16


OWNER = Owner()


def entry(index: int, term: int = 1, size: int = 100) -> LogEntry:
    """An entry whose payload depends on index and term alone."""
    payload = (f"entry {index} of term {term} ".encode() * (size // 10 + 1))[:size]
    return LogEntry(index, term, payload)


def new_store(directory: Path) -> Store:
    Store.create(directory, OWNER)
    return Store.open(directory, OWNER)


def reopen(store: Store, directory: Path) -> Store:
    store.close()
    return Store.open(directory, OWNER)


def append(store: Store, entries: Sequence[LogEntry], commit: int = 0, term: int = 1) -> None:
    store.write([(entries, HardState(term, 1, commit))])
    store.sync()


def write_index(history: HistoryIndex) -> None:
    """Flushes the history index's pending data."""
    written = threading.Event()
    history.flush(written.set)
    written.wait()


def break_payload(store: Store, index: int, payload: bytes | None) -> None:
    """Overwrites or deletes an entry's payload."""
    key = index.to_bytes(8, "big")
    if payload is None:
        store._database.log.delete(key)
    else:
        store._database.log.put(key, payload)


def lacks_old_log(store: Store) -> None:
    """Marks the store as missing the old log, as on a node that joined later."""
    store.segments.row = replace(store.segments.row, whole_from=2)


def leave_uncompressed(patch: pytest.MonkeyPatch) -> None:
    """Writes tables uncompressed, as earlier releases did, so rows appear verbatim in files."""
    compressed = database._table_options

    def options() -> Options:
        made = compressed()
        made.set_compression_type(DBCompressionType.none())
        return made

    patch.setattr(database, "_table_options", options)


def wal_files(directory: Path) -> list[Path]:
    """RocksDB's write-ahead logs with content, oldest first."""
    return sorted(path for path in (directory / "rocks").glob("*.log") if path.stat().st_size)


def cut(path: Path, count: int) -> None:
    """Truncates bytes from the end of a file."""
    os.truncate(path, path.stat().st_size - count)


def flip(path: Path, needle: bytes) -> None:
    """Change one bit of the first occurrence of `needle` in a file."""
    content = bytearray(path.read_bytes())
    at = content.index(needle)
    content[at] ^= 1
    path.write_bytes(content)
