"""Which upstream has recently served each conversation, and until when. All of it blocks."""

from collections.abc import Mapping

from sqlalchemy import select

from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import CONVERSATIONS


def read(database: Database, conversation: str) -> tuple[str, int]:
    query = select(CONVERSATIONS).where(CONVERSATIONS.c.conversation == conversation)
    with database.connect() as connection:
        row = connection.execute(query).first()
    return ("", 0) if row is None else (row.upstream, row.expires_at)


def write(database: Database, entries: Mapping[str, tuple[str, int]]) -> None:
    rows = [  # sorted, so that two workers cannot deadlock
        {"conversation": name, "upstream": upstream, "expires_at": until}
        for name, (upstream, until) in sorted(entries.items())
    ]
    with database.connect() as connection:
        connection.execute(database.upsert(CONVERSATIONS), rows)
