"""The x402 claims and the rate counters with which all workers admit calls. All of it blocks."""

from sqlalchemy import Connection, Table, case, select

from tallystick_gateway.store import leases
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import LEASES, RATE_COUNTERS, X402_CLAIMS


def claim_payment(database: Database, hold: str, life_s: int) -> bool:
    """Claims an x402 payment for so long, and returns whether no worker had it."""
    with database.connect() as connection:
        if _increment_both(database, connection, X402_CLAIMS, hold, life_s)[0] == 1:
            return True
        connection.rollback()  # a claim in one table must not outlive its owner's in the other
    return False


def release_payment(database: Database, hold: str) -> None:
    with database.connect() as connection:
        connection.execute(X402_CLAIMS.delete().where(X402_CLAIMS.c.hold == hold))
        connection.execute(LEASES.delete().where(LEASES.c.name == leases.PAYMENT + hold))


def count_call(database: Database, family: str, window_s: int) -> tuple[int, int]:
    """Counts a call of an API key. Returns the calls in the current window, and its end."""
    with database.connect() as connection:
        return _increment_both(database, connection, RATE_COUNTERS, family, window_s)


def _increment_both(
    database: Database, connection: Connection, table: Table, key: str, life_s: int
) -> tuple[int, int]:
    """Increments a counter and its copy in `leases`, each of which restarts after `life_s`.
    Returns the higher value and its expiry.
    """
    now, (column,), found = database.now_s(), table.primary_key, []
    name = (leases.PAYMENT if table is X402_CLAIMS else leases.RATE) + key
    for each, row in ((table, {column.name: key}), (LEASES, {"name": name, "value": ""})):
        (primary,), count, expires_at = each.primary_key, each.c["count"], each.c.expires_at
        new = {
            "count": case((expires_at <= now, 1), else_=count + 1),
            "expires_at": case((expires_at <= now, now + life_s), else_=expires_at),
        }
        insert = database.insert(each).values(count=1, expires_at=now + life_s, **row)
        upsert = insert.on_conflict_do_update(index_elements=[primary], set_=new)
        if database.is_remote:  # saves a round trip while the row is locked
            result = connection.execute(upsert.returning(count, expires_at))
        else:
            connection.execute(upsert)
            result = connection.execute(
                select(count, expires_at).where(primary == row[primary.name])
            )
        value, until = result.one()
        found.append((value, until))
    return max(found)
