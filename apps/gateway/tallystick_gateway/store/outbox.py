"""How far the webhook has delivered the audit log, and which process sends. All of it blocks."""

from tallystick_gateway import limits
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.database import Database, Row
from tallystick_gateway.store.schema import AUDIT_CURSORS


def claim(database: Database, holder: str) -> int | None:
    """Takes or renews the sender's lease, so that it outlasts one delivery. Returns the number of
    the last delivered entry, or None if another process has the lease.
    """
    row = _cursor(database)
    left_s = row["held_until"] - database.now_s()
    if left_s <= (2 * limits.WEBHOOK_TIMEOUT_S if row["holder"] == holder else 0):
        with database.change(is_quiet=True) as change:
            row, now = _cursor(database), database.now_s()
            if row["holder"] == holder or row["held_until"] <= now:
                row = {**row, "holder": holder, "held_until": now + 3 * limits.WEBHOOK_TIMEOUT_S}
                database.put(change, AUDIT_CURSORS, [row])
    return int(row["number"]) if row["holder"] == holder else None


def update(database: Database, holder: str, **values: int) -> None:
    """Sets `number` or `held_until`, unless another process has taken the lease."""
    with database.change(is_quiet=True) as change:
        rows = database.rows(AUDIT_CURSORS, name="webhook", holder=holder)
        database.put(change, AUDIT_CURSORS, rows, **values)


def wait_s(database: Database) -> int:
    """Returns the age of the first entry that the sender has not passed; 0 if there is none."""
    waiting = audit_log.page(database, 1, after=_cursor(database)["number"])
    return max(0, database.now_s() - waiting[0].time) if waiting else 0


def _cursor(database: Database) -> Row:
    new = {"name": "webhook", "number": 0, "holder": "", "held_until": 0}
    return next(iter(database.rows(AUDIT_CURSORS, name="webhook")), new)
