"""The x402 claims and the rate counters with which all workers admit calls. All of it blocks."""

from sqlalchemy import Connection, Table, case, select

from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import RATE_COUNTERS, X402_CLAIMS


def claim_payment(database: Database, hold: str, life_s: int) -> bool:
    """Claims an x402 payment for so long, and returns whether no worker had it."""
    with database.connect() as connection:
        return _increment(database, connection, X402_CLAIMS, hold, life_s)[0] == 1


def release_payment(database: Database, hold: str) -> None:
    with database.connect() as connection:
        connection.execute(X402_CLAIMS.delete().where(X402_CLAIMS.c.hold == hold))


def count_call(database: Database, family: str, window_s: int) -> tuple[int, int]:
    """Counts a call of an API key. Returns the calls in the current window, and its end."""
    with database.connect() as connection:
        return _increment(database, connection, RATE_COUNTERS, family, window_s)


def _increment(
    database: Database, connection: Connection, table: Table, key: str, life_s: int
) -> tuple[int, int]:
    """Increments a counter that restarts after `life_s`. Returns its value and its expiry."""
    now, (primary,) = database.now_s(), table.primary_key
    count, expires_at = table.c["count"], table.c.expires_at
    new = {
        "count": case((expires_at <= now, 1), else_=count + 1),
        "expires_at": case((expires_at <= now, now + life_s), else_=expires_at),
    }
    insert = database.insert(table).values(count=1, expires_at=now + life_s, **{primary.name: key})
    upsert = insert.on_conflict_do_update(index_elements=[primary], set_=new)
    if database.is_remote:  # saves a round trip while the row is locked
        result = connection.execute(upsert.returning(count, expires_at))
    else:
        connection.execute(upsert)
        result = connection.execute(select(count, expires_at).where(primary == key))
    value, until = result.one()
    return value, until
