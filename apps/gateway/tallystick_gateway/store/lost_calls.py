"""The calls and refunds that a restore of the ledger has lost.

The console's cache is their last record, so the console saves them here before it corrects itself.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from sqlalchemy import ColumnElement, true

from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import LOST_CALLS

_PAGE_ROWS: Final = 1_000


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
    """Saves a batch. Batches can overlap, because each replica saves what it saw."""
    database.save(LOST_CALLS, *(each._asdict() | {"amount": str(each.amount)} for each in calls))


def read_lost_calls(database: Database) -> Iterator[LostCall]:
    """Yields the lost calls, newest first."""
    time = LOST_CALLS.c.timestamp_ns
    is_unread: ColumnElement[bool] = true()
    while rows := database.rows(LOST_CALLS, is_unread, order=[time.desc()], limit=_PAGE_ROWS):
        for row in rows:
            call = LostCall._make(row[name] for name in LostCall._fields)
            yield call._replace(amount=int(row["amount"]))
        is_unread = time < rows[-1]["timestamp_ns"]
