"""The append-only audit log: who changed what. It is also the outbox of the webhook.

Entries are numbered without gaps, and bound to the gateway's secret together with the number of the
last one. So a writer of the database cannot forge, alter or remove an entry unnoticed, short of
putting back an earlier state of the whole log. All functions block.
"""

import json
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Final

from tallystick.environment import MACHINE
from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.schema import AUDIT_CURSORS, AUDIT_LOG

_LOG: Final = logging.getLogger("tallystick.audit")
_ACTOR: Final = ContextVar("actor", default="gateway")
_HEAD: Final = "head"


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
    once = once and json.dumps([kind, subject, once])
    if once and database.rows(AUDIT_LOG, once=once):  # usually, and without a lock
        return False
    with database.change(is_quiet=True) as change:
        if is_new := not (once and database.rows(AUDIT_LOG, once=once)):
            _append(change, kind, subject, once, details)
    return is_new


def _append(
    change: WriteTransaction, action: str, subject: str, once: str, details: dict[str, object]
) -> None:
    database = change.database
    row = {
        "number": last_number(database) + 1,
        "id": MACHINE.random_bytes(16).hex(),
        "time": database.now_s(),
        "actor": _printable(_ACTOR.get()),
        "action": action,
        "subject": _printable(subject),
        "details": json.dumps(details),
    }
    database.put(change, AUDIT_LOG, [row], once=once)
    database.put(change, AUDIT_CURSORS, [{"name": _HEAD, "number": row["number"]}])
    line = "Audit log entry %(number)d: %(action)s %(subject)s by %(actor)s"
    change.on_commit.append(partial(_LOG.info, line, row))


def last_number(database: Database) -> int:
    """Returns the number of the last entry, even if that was removed."""
    rows = database.rows(AUDIT_LOG, order=[AUDIT_LOG.c.number.desc()], limit=1)
    last: int = rows[0]["number"] if rows else 0
    head = database.rows(AUDIT_CURSORS, name=_HEAD)
    # Without the head, later entries may have been removed. A gap keeps that visible.
    return max(last, int(head[0]["number"])) if head else last + bool(last)


def _printable(text: str) -> str:
    return "".join(x if x.isprintable() else ascii(x)[1:-1] for x in text)
