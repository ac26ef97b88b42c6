"""What has changed in the database since a revision. It blocks."""

from typing import Any

from sqlalchemy import select

from tallystick_gateway import limits
from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.store.schema import API_KEYS, STATE


def reload_keys(change: WriteTransaction, **equal: Any) -> None:  # noqa: ANN401 - columns
    """Makes running gateways load the matching API keys again. The change must not be quiet."""
    rows = change.database.rows(API_KEYS, revoked_at=0, **equal)
    change.database.put(change, API_KEYS, rows, revision=change.revision)


def changes_since(database: Database, known: int) -> tuple[int, int | None, set[str]]:
    """Returns the revision and, if it is not the `known` one, the providers' revision and the names
    of the API keys that have changed.
    """
    with database.connect() as connection:
        revision = connection.execute(select(STATE.c.revision)).scalar_one()
        if revision == known:
            return revision, None, set()
        since = known if known >= 0 else revision
        changed = select(API_KEYS.c.name).where(API_KEYS.c.revision > since)
        names = connection.execute(changed.limit(limits.MAX_CACHE_ENTRIES)).scalars().all()
    return revision, ProviderStore(database).revision(), {*names}
