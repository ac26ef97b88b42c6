"""The calls that were served but not charged. They are lost revenue, so they are never deleted."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass

from sqlalchemy import select

from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import UNCHARGED_CALLS


@dataclass(frozen=True, slots=True)
class UnchargedCall:
    """`account` is the provider's, and `amount` is in minor units, or None if it is unknown."""

    time: int
    hold: str
    account: str
    amount: int | None
    model: str | None
    reason: str


def add(database: Database, calls: Sequence[UnchargedCall]) -> None:
    """Stores the calls whose holds have no row yet."""
    rows = [asdict(x) | {"amount": None if x.amount is None else str(x.amount)} for x in calls]
    if rows:
        with database.connect() as connection:
            connection.execute(database.insert(UNCHARGED_CALLS).on_conflict_do_nothing(), rows)


def latest(database: Database, limit: int) -> list[UnchargedCall]:
    """Returns the most recent calls, newest first."""
    query = select(UNCHARGED_CALLS).order_by(UNCHARGED_CALLS.c.time.desc()).limit(limit)
    with database.connect() as connection:
        return [
            UnchargedCall(x.time, x.hold, x.account, x.amount and int(x.amount), x.model, x.reason)
            for x in connection.execute(query)
        ]
