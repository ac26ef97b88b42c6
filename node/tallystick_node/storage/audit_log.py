"""The file that says what was read with AUDIT keys on this node.

SQLite, since it is written rarely, searched by people, and has to survive a crash in the middle. It
never grows beyond its bound: then the oldest reads go, and `complete_since_ns` says so. Errors are
those of `sqlite3`; the file is whole after each of them but `DatabaseError` itself, which stands
for damage.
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


@dataclass(frozen=True, slots=True)
class AuditRead:
    """One call with an AUDIT key.

    Attributes:
        at_ns: When, by the node's clock.
        key: Whose.
        method: Name of the RPC.
        asked: The request in words.
        concerned: 16 bytes each: what was asked for, the accounts that it concerns, their owners.
        concerns_more: Whether not all of these had room.
        answered: Whether the key got what it asked for.
        number: Its place in the trail; 0 for one that is not there yet.
    """

    at_ns: int
    key: PublicKey
    method: str
    asked: str
    concerned: bytes
    concerns_more: bool
    answered: bool
    number: int = 0


@dataclass(frozen=True, slots=True)
class Wanted:
    """Which reads are asked for; all that is given has to hold.

    Attributes:
        about: Only those that concern this id; empty for any.
        key: Only those with this key; empty for any.
        since_ns: Not older than that.
        until_ns: Older than that; 0 for no end.
        oldest_first: The order.
        behind: Only what follows this number in that order; 0 for all.
        limit: At most so many.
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
    """What was found.

    Attributes:
        reads: In the order that was asked for.
        complete_since_ns: No read since then is missing.
    """

    reads: list[AuditRead]
    complete_since_ns: int


class AuditLogFile:
    """The file. Belongs to one thread."""

    def __init__(self, path: Path, now_ns: int, max_bytes: int = MAX_TRAIL_BYTES) -> None:
        """Opens the file; a new one is complete from now on.

        Args:
            path: Where it is.
            now_ns: The node's clock.
            max_bytes: What it may have.
        """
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
        """Writes reads, all or none; they are durable then."""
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

    def page(self, wanted: Wanted) -> AuditLogPage:
        """Returns the reads that are wanted."""
        above, below = 0, _MAX_INTEGER
        if wanted.behind and wanted.oldest_first:
            above = wanted.behind
        elif wanted.behind:
            below = wanted.behind
        order = "ASC" if wanted.oldest_first else "DESC"
        values = {
            "above": above,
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
        return AuditLogPage(reads, self._one("SELECT since_ns FROM complete"))

    def close(self) -> None:
        """Closes the file."""
        self._db.close()

    def _used_bytes(self) -> int:
        used = self._one("PRAGMA page_count") - self._one("PRAGMA freelist_count")
        return used * self._one("PRAGMA page_size")

    def _drop_oldest(self) -> bool:
        """Drops a share of the reads, at least one; False if only one is left."""
        first, last = self._db.execute("SELECT min(number), max(number) FROM read").fetchone()
        if first is None or first == last:
            return False
        cut = first + (last - first) // TRAIL_SHARE_DROPPED
        newest_ns = self._one("SELECT max(at_ns) FROM read WHERE number <= ?", cut)
        self._db.execute("UPDATE complete SET since_ns = max(since_ns, ?)", (newest_ns + 1,))
        self._db.execute("DELETE FROM read WHERE number <= ?", (cut,))
        return True

    def _one(self, question: str, *values: int) -> int:
        """The only value of an answer."""
        (value,) = self._db.execute(question, values).fetchone()
        return int(value)
