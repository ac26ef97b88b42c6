"""The SQLite file that stores the audit log.

SQLite suits a log that is written rarely, searched by people and must survive a crash. At the size
limit, the oldest entries are deleted and `complete_since_ns` advances. Errors come from `sqlite3`.
A plain `DatabaseError` means corruption; after any other error, the file is intact.
"""

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick_ledger.ids import PublicKey
from tallystick_node.limits import MAX_TRAIL_BYTES, TRAIL_SHARE_DROPPED

_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS complete (since_ns INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS read (
    number INTEGER PRIMARY KEY AUTOINCREMENT, at_ns INTEGER NOT NULL, key BLOB NOT NULL,
    method TEXT NOT NULL, asked TEXT NOT NULL, concerned BLOB NOT NULL,
    concerns_more INTEGER NOT NULL, answered INTEGER NOT NULL
);
"""
_INSERT: Final = """
INSERT INTO read (at_ns, key, method, asked, concerned, concerns_more, answered)
VALUES (?, ?, ?, ?, ?, ?, ?)
"""
_SELECT: Final = """
SELECT at_ns, key, method, asked, concerned, concerns_more, answered, number FROM read
WHERE number > :above AND number < :below AND at_ns >= :since_ns AND at_ns < :until_ns
    AND (:key = x'' OR key = :key)
    AND (:about = x'' OR concerns_more OR instr(concerned, :about))
ORDER BY number {order} LIMIT :limit
"""
_MAX_INTEGER: Final = 2**63 - 1
_FIXED_ROW_BYTES: Final = 128


@dataclass(frozen=True, slots=True)
class AuditRead:
    """An audit log entry: one call made with an AUDIT key, timed by the node's clock.

    `asked` describes the request. `concerned` has the requested ids, related accounts and their
    owners, 16 bytes each, and `concerns_more` if truncated. `answered` means it succeeded. `number`
    is the position in the audit log, or 0 if not yet written.
    """

    at_ns: int
    key: PublicKey
    method: str
    asked: str
    concerned: bytes
    concerns_more: bool
    answered: bool
    number: int = 0

    @property
    def max_disk_bytes(self) -> int:
        """A page can be half empty, and is stored in the write-ahead log and in the file."""
        return 4 * (_FIXED_ROW_BYTES + len(self.asked) + len(self.concerned))


@dataclass(frozen=True, slots=True)
class AuditLogQuery:
    """An audit log query. An entry must match all filters that are not empty or 0.

    `about` is an id that the call touched, and `key` the caller's. The period is [`since_ns`,
    `until_ns`). `behind` is the entry number to continue after.
    """

    about: bytes = b""
    key: bytes = b""
    since_ns: int = 0
    until_ns: int = 0
    oldest_first: bool = False
    behind: int = 0
    limit: int = 100


@dataclass(frozen=True, slots=True)
class AuditLogPage:
    """One page of the audit log. The log has no missing entries from `complete_since_ns` on."""

    reads: list[AuditRead]
    complete_since_ns: int


class AuditLogFile:
    """A size-limited audit log in SQLite. Use from one thread only."""

    def __init__(self, path: Path, now_ns: int, max_bytes: int = MAX_TRAIL_BYTES) -> None:
        """Opens or creates the file. A new file records that it has no gaps from `now_ns` on."""
        path.touch(mode=0o600)
        self._max_bytes = max_bytes
        self._db = sqlite3.connect(path)
        try:
            self._db.execute("PRAGMA journal_mode = WAL")
            self._db.execute("PRAGMA synchronous = FULL")
            self._db.executescript(_SCHEMA)
            with self._db:
                self._db.execute(
                    "INSERT INTO complete SELECT ? WHERE NOT EXISTS (SELECT * FROM complete)",
                    (now_ns,),
                )
        except BaseException:
            self._db.close()
            raise

    def append(self, reads: Sequence[AuditRead]) -> None:
        """Appends entries atomically and durably, deleting the oldest if over the limit."""
        rows = [
            (
                each.at_ns,
                each.key,
                each.method,
                each.asked,
                each.concerned,
                each.concerns_more,
                each.answered,
            )
            for each in reads
        ]
        with self._db:
            self._db.executemany(_INSERT, rows)
            while self._used_bytes() > self._max_bytes and self._drop_oldest():
                pass

    def page(self, wanted: AuditLogQuery) -> AuditLogPage:
        above, below = 0, _MAX_INTEGER
        if wanted.behind and wanted.oldest_first:
            above = wanted.behind
        elif wanted.behind:
            below = wanted.behind
        order = "ASC" if wanted.oldest_first else "DESC"
        values = {
            "above": min(above, _MAX_INTEGER),
            "below": min(below, _MAX_INTEGER),
            "since_ns": min(wanted.since_ns, _MAX_INTEGER),
            "until_ns": min(wanted.until_ns or _MAX_INTEGER, _MAX_INTEGER),
            "key": wanted.key,
            "about": wanted.about,
            "limit": wanted.limit,
        }
        with closing(self._db.execute(_SELECT.format(order=order), values)) as rows:
            reads = [
                AuditRead(at_ns, key, method, asked, ids, bool(has_more), bool(answered), number)
                for at_ns, key, method, asked, ids, has_more, answered, number in rows
            ]
        return AuditLogPage(reads, self._query_scalar("SELECT since_ns FROM complete"))

    def close(self) -> None:
        self._db.close()

    def _used_bytes(self) -> int:
        used = self._query_scalar("PRAGMA page_count") - self._query_scalar("PRAGMA freelist_count")
        return used * self._query_scalar("PRAGMA page_size")

    def _drop_oldest(self) -> bool:
        """Deletes the oldest entries and returns whether any could be deleted."""
        first, last = self._db.execute("SELECT min(number), max(number) FROM read").fetchone()
        if first is None or first == last:
            return False
        cut = first + (last - first) // TRAIL_SHARE_DROPPED
        newest_ns = self._query_scalar("SELECT max(at_ns) FROM read WHERE number <= ?", cut)
        self._db.execute("UPDATE complete SET since_ns = max(since_ns, ?)", (newest_ns + 1,))
        self._db.execute("DELETE FROM read WHERE number <= ?", (cut,))
        return True

    def _query_scalar(self, question: str, *values: int) -> int:
        (value,) = self._db.execute(question, values).fetchone()
        return int(value)
