"""The refunds and disputes of Stripe's payments: see `top_up/refunds.py`. All functions block."""

from dataclasses import dataclass
from typing import Final

from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import STRIPE_REFUNDS

_AMOUNTS: Final = ("refunded", "disputed", "reviewed")


@dataclass(frozen=True, slots=True)
class RefundTotals:
    """The totals of one PaymentIntent. `reviewed` is the `total` that the seller has accepted."""

    refunded: int = 0
    disputed: int = 0
    reviewed: int = 0
    is_full: bool = False

    @property
    def total(self) -> int:
        return self.refunded + self.disputed


def find(database: Database, intent: str) -> RefundTotals | None:
    if row := database.row(STRIPE_REFUNDS, intent=intent):
        return RefundTotals(is_full=row["is_full"], **{name: int(row[name]) for name in _AMOUNTS})
    return None


def save(database: Database, intent: str, totals: RefundTotals) -> None:
    amounts = {name: str(getattr(totals, name)) for name in _AMOUNTS}
    database.save(STRIPE_REFUNDS, {"intent": intent, "is_full": bool(totals.is_full), **amounts})
