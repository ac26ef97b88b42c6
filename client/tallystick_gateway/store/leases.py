"""Short-lived facts that all workers of a gateway share. All functions block."""

import time

from sqlalchemy import case, func, select

from tallystick_gateway import limits
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import API_KEYS, LEASES, PROVIDERS, STATE


def count(database: Database, name: str, seconds: int) -> tuple[int, int]:
    """Increments a counter that restarts after so long. Returns its value and its end."""
    now = int(time.time())
    is_over = LEASES.c.expires_at <= now
    new = {
        "count": case((is_over, 1), else_=LEASES.c["count"] + 1),
        "expires_at": case((is_over, now + seconds), else_=LEASES.c.expires_at),
    }
    insert = database.insert(LEASES).values(name=name, value="", count=1, expires_at=now + seconds)
    upsert = insert.on_conflict_do_update(index_elements=["name"], set_=new)
    columns = LEASES.c["count"], LEASES.c.expires_at
    with database.connect() as connection:
        if database.is_remote:  # saves a round trip while the row is locked
            row = connection.execute(upsert.returning(*columns)).one()
        else:
            connection.execute(upsert)
            row = connection.execute(select(*columns).where(LEASES.c.name == name)).one()
    return row[0], row[1]


def delete(database: Database, name: str) -> None:
    with database.connect() as connection:
        connection.execute(LEASES.delete().where(LEASES.c.name == name))


def prune(database: Database) -> None:
    with database.connect() as connection:
        connection.execute(LEASES.delete().where(LEASES.c.expires_at < int(time.time())))


def read_conversation(database: Database, name: str) -> tuple[str, int]:
    query = select(LEASES.c.value, LEASES.c.expires_at).where(LEASES.c.name == name)
    with database.connect() as connection:
        row = connection.execute(query).first()
    return ("", 0) if row is None else (row[0], row[1])


def write_conversations(database: Database, entries: dict[str, tuple[str, int]]) -> None:
    insert = database.insert(LEASES)
    new = {"value": insert.excluded.value, "expires_at": insert.excluded.expires_at}
    rows = [  # sorted, so that two workers cannot deadlock
        {"name": name, "value": value, "count": 0, "expires_at": until}
        for name, (value, until) in sorted(entries.items())
    ]
    with database.connect() as connection:
        connection.execute(insert.on_conflict_do_update(index_elements=["name"], set_=new), rows)


def changes_since(database: Database, known: int) -> tuple[int, int | None, set[str]]:
    """Returns the revision and, if it is not the `known` one, the providers' revision and the names
    of the API keys that have changed.
    """
    with database.connect() as connection:
        revision = connection.execute(select(STATE.c.revision)).scalar_one()
        if revision == known:
            return revision, None, set()
        providers = connection.execute(select(func.max(PROVIDERS.c.revision))).scalar() or 0
        since = known if known >= 0 else revision
        changed = select(API_KEYS.c.name).where(API_KEYS.c.revision > since)
        names = connection.execute(changed.limit(limits.MAX_CACHE_ENTRIES)).scalars()
        return revision, providers, {*names}
