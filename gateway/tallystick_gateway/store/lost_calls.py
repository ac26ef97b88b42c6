"""The calls and refunds that a restore of the ledger has lost.

The console's cache is their last record, so the console saves them here before it corrects itself.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from sqlalchemy import select

from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import DOCUMENTS

_PREFIX: Final = "lost-calls/"


class LostCall(NamedTuple):
    """`amount` is in minor units, and negative for a refund. `key` is the API key's tag.

    The restored ledger gives the number `receipt` to another record.
    """

    timestamp_ns: int
    receipt: int
    hold: str
    provider: str
    customer: str
    customer_account: str
    key: str
    model: str
    usage: dict[str, int]
    amount: int


def save_lost_calls(database: Database, calls: Sequence[LostCall]) -> None:
    """Saves a batch, newest first. Batches can overlap, because each replica saves what it saw."""
    database.write_document(f"{_PREFIX}{calls[0].timestamp_ns}-{len(calls)}", calls)


def read_lost_calls(database: Database) -> Iterator[LostCall]:
    """Yields each lost call once, starting with the newest batch."""
    query = select(DOCUMENTS.c.name).where(DOCUMENTS.c.name.startswith(_PREFIX))
    with database.connect() as connection:
        names = sorted(connection.scalars(query), reverse=True)
    seen = set()
    for name in names:
        for call in map(LostCall._make, database.read_document(name) or ()):
            if call.timestamp_ns not in seen:
                seen.add(call.timestamp_ns)
                yield call
