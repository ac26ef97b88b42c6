"""The definition of a bill: who has paid for a sale, and what a period's sales add up to.

`tallystick bill` and the console's summaries take their figures from here. Invoices and the books
use only `classify_payer`. Nothing here does I/O.

The cache books a sale as one row for each paying account (`cache/_booking.py`). A row has the
customer, who placed the hold, and the *counterparty*, whose account paid. It does not say whether
that account is a grant's, so `classify_payer` decides that from `Payers`.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import date
from enum import Enum, auto
from typing import NamedTuple

from tallystick_ledger.ids import UnitId


@dataclass(slots=True)
class Sum:
    """The totals of charges, refunds and usage for one invoice line.

    `charges` and `estimates` are counts, `used` is by meter, and amounts are in minor units.
    `estimated` is the part of `charged` that is based on estimated usage.
    """

    charges: int = 0
    charged: int = 0
    given_back: int = 0
    used: dict[bytes, int] = field(default_factory=dict)
    estimates: int = 0
    estimated: int = 0

    def add(self, other: "Sum") -> None:
        self.charges += other.charges
        self.charged += other.charged
        self.given_back += other.given_back
        self.estimates += other.estimates
        self.estimated += other.estimated
        for meter, count in other.used.items():
            self.used[meter] = self.used.get(meter, 0) + count


class Group(NamedTuple):
    """The key of a sum. Units are never added up. Dimensions that were not requested are None."""

    unit: UnitId
    day: date | None = None
    customer: bytes | None = None
    provider: bytes | None = None
    model: bytes | None = None
    end_user: bytes | None = None
    counterparty: bytes | None = None
    kind: int | None = None


class Payer(Enum):
    """Whose money has paid for a part of a sale, or has been refunded."""

    CUSTOMER = auto()
    SPONSOR = auto()  # by a grant; after its end, refunds go to the account that funded it
    SELLER = auto()  # in the same way, which makes the amount a discount


@dataclass(frozen=True, slots=True)
class Payers:
    """What is known of the accounts that have paid in place of a customer.

    Attributes:
        claim_payers: Pairs of a customer and another account that has paid one of its claims.
        third_parties: For each seller's account, all such accounts, whoever owns them.
        own_accounts: For each seller's account, at least those third parties that have its owner,
            such as its grants. Without them, the seller counts as a sponsor.
    """

    claim_payers: Collection[tuple[bytes | None, bytes | None]] = ()
    third_parties: Mapping[bytes, Collection[bytes]] = field(default_factory=dict)
    own_accounts: Mapping[bytes | None, Collection[bytes]] = field(default_factory=dict)


def classify_payer(group: Group, payers: Payers) -> Payer:
    """Returns who is behind a sum's counterparty. `group` needs its customer and its provider."""
    customer, seller, source = group.customer, group.provider, group.counterparty
    if source == customer or (customer, source) in payers.claim_payers:
        return Payer.CUSTOMER
    is_sellers_own = source == seller or source in payers.own_accounts.get(seller, ())
    return Payer.SELLER if is_sellers_own else Payer.SPONSOR


@dataclass(slots=True)
class Figures:
    """What some sales add up to, in minor units of one unit.

    Attributes:
        charged: The price of all sales, whoever paid it.
        refunds: What the seller gave back, to whomever.
        discounts: What the seller's own grants paid, less their refunds.
        paid_by_sponsors: What other grants paid, less their refunds.
    """

    charged: int = 0
    refunds: int = 0
    discounts: int = 0
    paid_by_sponsors: int = 0

    @property
    def net(self) -> int:
        """The sales after refunds, which is also the customers' spending before grants."""
        return self.charged - self.refunds

    @property
    def revenue(self) -> int:
        """What the seller has received from others."""
        return self.net - self.discounts

    @property
    def paid_by_customers(self) -> int:
        return self.revenue - self.paid_by_sponsors

    @property
    def from_grants(self) -> int:
        return self.discounts + self.paid_by_sponsors


def compute_figures(sums: Iterable[tuple[Group, Sum]], payers: Payers) -> Figures:
    """Adds up sales. This is where a sponsor's share and a discount are summed."""
    figures = Figures()
    for group, total in sums:
        figures.charged += total.charged
        figures.refunds += total.given_back
        payer = classify_payer(group, payers)
        if payer is Payer.SPONSOR:
            figures.paid_by_sponsors += total.charged - total.given_back
        elif payer is Payer.SELLER:
            figures.discounts += total.charged - total.given_back
    return figures
