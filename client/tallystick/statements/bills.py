"""What each customer was charged in a period, by model, as the seller or the customer sees it.

A customer's bill has all that was paid for its usage, by itself or by grants. What the seller's own
grants paid is a discount: no money came in. What refunds, disputes and new prices gave back counts
in the period in which it was booked, whatever it was charged for.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import tzinfo
from typing import Final

from tallystick.statements.invoice import Sum, sums_of
from tallystick.statements.posting import Side
from tallystick.statements.rows import Exported

_Unit = tuple[str, int]  # symbol and decimals
NO_MODEL: Final = b""


@dataclass(slots=True)
class Bill:
    """What one customer was charged.

    Attributes:
        discount: The part that the seller's own grants paid.
        models: Charges, money and usage by model; `NO_MODEL` for those without one.
    """

    discount: int = 0
    models: dict[bytes, Sum] = field(default_factory=dict)

    @property
    def charges(self) -> int:
        """How many charges there were."""
        return sum(each.charges for each in self.models.values())

    @property
    def charged(self) -> int:
        """What they cost, before any discount."""
        return sum(each.charged for each in self.models.values())

    @property
    def estimates(self) -> int:
        """How many of the charges are for estimated usage."""
        return sum(each.estimates for each in self.models.values())

    @property
    def estimated(self) -> int:
        """The part of `charged` that is for estimated usage."""
        return sum(each.estimated for each in self.models.values())

    @property
    def given_back(self) -> int:
        """What came back, of the discount, too."""
        return sum(each.given_back for each in self.models.values())

    @property
    def total(self) -> int:
        """What the seller keeps."""
        return self.charged - self.given_back - self.discount


def bills_of(
    exported: Iterable[Exported],
    zone: tzinfo,
    payers: Mapping[bytes, bytes],
    own_grants: Collection[bytes],
) -> dict[tuple[bytes, _Unit], Bill]:
    """Returns the bills by customer and unit.

    Args:
        exported: The seller's accounts.
        zone: Whose days are meant.
        payers: By the account of a grant, the account whose usage it paid.
        own_grants: Accounts of the seller's grants.
    """
    bills: dict[tuple[bytes, _Unit], Bill] = {}
    for of in exported:
        for (_, side, counterparty, model), made in sums_of(of, zone).items():
            if side is not Side.CREDIT:
                continue  # what the seller itself was charged
            customer = payers.get(counterparty, counterparty)
            bill = bills.setdefault((customer, (of.unit, of.exponent)), Bill())
            if counterparty in own_grants:
                bill.discount += made.charged - made.given_back
            bill.models.setdefault(model, Sum()).add(made)
    return bills


def purchases_of(exported: Iterable[Exported], zone: tzinfo) -> dict[tuple[bytes, _Unit], Bill]:
    """Returns what a customer's own accounts were charged by all sellers, by account and unit.

    The part that grants paid is not included, because it never touches these accounts.
    """
    bills: dict[tuple[bytes, _Unit], Bill] = {}
    for of in exported:
        for (_, side, _, model), made in sums_of(of, zone).items():
            if side is Side.DEBIT:
                bill = bills.setdefault((of.account, (of.unit, of.exponent)), Bill())
                bill.models.setdefault(model, Sum()).add(made)
    return bills
