"""The append-only audit log: who changed what. It is also the outbox of the webhook.

Entries are numbered without gaps, and bound to the gateway's secret together with the number of the
last one. So a writer of the database cannot forge, alter or remove an entry unnoticed, short of
putting back an earlier state of the whole log. All functions block.
"""

import json
import logging
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from pydantic import BaseModel, ConfigDict, Field
from sqlalchemy import func, or_, select

from tallystick.environment import MACHINE
from tallystick_gateway import limits
from tallystick_gateway.store.database import Database, Row, WriteTransaction
from tallystick_gateway.store.schema import AUDIT_CURSORS, AUDIT_LOG

LOST_CHANGE: Final = "alert.lost_change"
_LOG: Final = logging.getLogger("tallystick.audit")
_ACTOR: Final = ContextVar("actor", default="gateway")
_HEAD: Final = "head"
_PAGE_ENTRIES: Final = 500


class Entry(BaseModel):
    """An entry of the audit log. A restore can reuse its `number`, but never its `id`."""

    model_config = ConfigDict(frozen=True, defer_build=True)

    number: int
    id: str = Field(pattern="^[0-9a-f]{32}$")
    time: int = Field(ge=0, lt=1 << 36)
    actor: str
    action: str
    subject: str
    details: dict[str, Any]

    @property
    def line(self) -> str:
        return json.dumps(dict(self)) + "\n"

    @property
    def summary(self) -> str:
        return " ".join(f"{x}={json.dumps(y, ensure_ascii=False)}" for x, y in self.details.items())

    def text(self, name: str) -> str:
        return _printable(str(self.details[name]))


@contextmanager
def acting_as(actor: str) -> Iterator[None]:
    """Attributes the entries of the `with` body, and of its tasks and `to_thread` calls."""
    token = _ACTOR.set(actor)
    try:
        yield
    finally:
        _ACTOR.reset(token)


def record(change: WriteTransaction, action: str, subject: str, /, **details: object) -> None:
    """Appends an entry such as `key.revoked`. `details` are JSON, and never contain a secret."""
    _append(change, action, subject, "", details)


def notify(database: Database, kind: str, subject: str, once: str, /, **details: object) -> bool:
    """Appends an entry for something that is not a change of the database, and returns True.

    Does nothing if `once` is not empty, and an entry has the same `kind`, `subject` and `once`.
    """
    if has(database, kind, subject, once):  # usually, and without a lock
        return False
    with database.change(is_quiet=True) as change:
        if is_new := not has(database, kind, subject, once):
            record_once(change, kind, subject, once, **details)
    return is_new


def record_once(
    change: WriteTransaction, action: str, subject: str, once: str, /, **details: object
) -> None:
    """Like `record`, for an entry that `has` finds by `once`."""
    _append(change, action, subject, once and json.dumps([action, subject, once]), details)


def has(database: Database, kind: str, subject: str, once: str) -> bool:
    return bool(once and database.rows(AUDIT_LOG, once=json.dumps([kind, subject, once])))


def last_time(database: Database, action: str, subject: str) -> int:
    """Returns the time of the latest such entry, or 0. It searches without an index."""
    rows = database.rows(AUDIT_LOG, action=action, subject=subject)
    return max((int(row["time"]) for row in rows), default=0)


def latest(database: Database, action: str, size: int) -> list[Entry]:
    """Returns the newest entries with an action, newest first. It searches without an index."""
    rows = database.rows(AUDIT_LOG, order=[AUDIT_LOG.c.number.desc()], limit=size, action=action)
    return [*map(_entry_of, rows)]


def about(database: Database, action: str, subject: str) -> list[Entry]:
    """Returns the entries with an action and a subject, oldest first, without an index."""
    rows = database.rows(AUDIT_LOG, order=[AUDIT_LOG.c.number], action=action, subject=subject)
    return [*map(_entry_of, rows)]


def between(database: Database, action: str, after: int, last: int) -> list[Entry]:
    """Returns the entries with an action whose numbers are above `after`, and at most `last`."""
    number = AUDIT_LOG.c.number
    rows = database.rows(AUDIT_LOG, number > after, number <= last, order=[number], action=action)
    return [*map(_entry_of, rows)]


def lost_periods(database: Database) -> list[tuple[int, int]]:
    """Returns the start and end of each period whose changes a restore of the database has lost."""
    periods = []
    for restored in database.rows(AUDIT_LOG, action="database.restored"):
        previous = page(database, 1, before=restored["number"])
        periods.append((previous[0].time if previous else 0, restored["time"]))
    return periods


def _append(
    change: WriteTransaction, action: str, subject: str, once: str, details: dict[str, object]
) -> None:
    database = change.database
    for name, value in details.items():
        if (size := len(json.dumps(value))) > limits.MAX_AUDIT_DETAIL_BYTES:
            details[name] = f"({size:,} bytes)"
    row: dict[str, object] = {
        "id": MACHINE.random_bytes(16).hex(),
        "time": database.now_s(),
        "actor": _printable(_ACTOR.get()),
        "action": action,
        "subject": _printable(subject),
        "details": _printable(json.dumps(details, ensure_ascii=False)),
        "once": once,
    }
    if not change.entries:
        change.before_commit.append(partial(_write, change))
    change.entries.append(row)


def _write(change: WriteTransaction) -> None:
    """Writes all of a transaction's entries at once, so that a large import stays short."""
    database, line = (
        change.database,
        "Audit log entry %(number)d: %(action)s %(subject)s by %(actor)s",
    )
    numbered = enumerate(change.entries, last_number(database) + 1)
    rows = [row | {"number": number} for number, row in numbered]
    database.put(change, AUDIT_LOG, rows)
    database.put(change, AUDIT_CURSORS, [{"name": _HEAD, "number": rows[-1]["number"]}])
    change.on_commit.extend(partial(_LOG.info, line, row) for row in rows)


def last_number(database: Database) -> int:
    """Returns the number of the last entry, even if that was removed."""
    rows = database.rows(AUDIT_LOG, order=[AUDIT_LOG.c.number.desc()], limit=1)
    last: int = rows[0]["number"] if rows else 0
    head = database.rows(AUDIT_CURSORS, name=_HEAD)
    # Without the head, later entries may have been removed. A gap keeps that visible.
    return max(last, int(head[0]["number"])) if head else last + bool(last)


def page(
    database: Database,
    size: int,
    *,
    after: int | None = None,
    before: int = 0,
    search: str = "",
    accounts: Iterable[bytes] = (),
) -> list[Entry]:
    """Returns the genuine entries that contain a text, or else one of `accounts`: those `after` a
    number oldest first, and otherwise newest first.
    """
    log, text = AUDIT_LOG.c, _printable(search)
    low, high = after or 0, before or 2**63 - 1
    where = [log.number > low, log.number < high]
    if text:
        columns = log.actor, log.action, log.subject, log.details
        has_text = (each.icontains(text, autoescape=True) for each in columns)
        where.append(or_(*has_text, *(log.details.contains(each.hex()) for each in accounts)))
    order = log.number.desc() if after is None else log.number.asc()
    rows = database.rows(AUDIT_LOG, *where, order=[order], limit=size)
    return [each for each in map(_entry_of, rows) if low < each.number < high]


def _entry_of(row: Row) -> Entry:
    return Entry(**{**row, "details": json.loads(row["details"])})


def pages(database: Database) -> Iterator[list[Entry]]:
    after = 0
    while found := page(database, _PAGE_ENTRIES, after=after):
        yield found
        after = found[-1].number


def entries(database: Database) -> Iterator[Entry]:
    return (entry for each in pages(database) for entry in each)


def verify(database: Database, exported: Sequence[Entry] = ()) -> list[str]:
    """Returns the signs of tampering, also by comparison with an earlier export."""
    with database.connect(is_bulk=True) as connection:  # first, because the log grows meanwhile
        stored = connection.scalar(select(func.count()).select_from(AUDIT_LOG)) or 0
    last, unseen = last_number(database), {each.id for each in exported}
    gaps, expected, count = [], 1, 0
    for entry in entries(database):
        gaps.append((expected, entry.number - 1))
        expected, count = entry.number + 1, count + 1
        unseen.discard(entry.id)
    problems = [
        f"Altered or removed: {f'entry {x}' if x == y else f'entries {x} to {y}'}."
        for x, y in (*gaps, (expected, last))
        if x <= y
    ]
    if stored > count:
        problems.append(f"Forged or altered rows: {stored - count:,}.")
    if unseen:
        problems.append(
            f"Exported entries that were removed, or lost in a restore: {len(unseen):,}."
        )
    return problems


def _printable(text: str) -> str:
    """Escapes as JSON does, which also keeps JSON valid."""
    if text.isprintable():
        return text
    return "".join(x if x.isprintable() else json.dumps(x)[1:-1] for x in text)
