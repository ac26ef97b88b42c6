"""Totals each customer's charges for a period by model, for sellers and buyers.

A bill includes everything paid for the customer's usage, whether by the customer or by grants.
Payments from the seller's own grants count as a discount. Refunds, disputes and repricings count in
the period in which they were booked, not that of the original charge.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from tallystick.statements._figures import Figures, Group, Payers, Sum, compute_figures

NO_MODEL: Final = b""


@dataclass(slots=True)
class Bill:
    """One customer's charges in one unit, grouped by model. Charges without a model are under
    `NO_MODEL`.

    `discount` is the amount paid by the seller's own grants, and `paid_by_sponsors` by other
    grants, both less refunds. A buyer's bill has neither, but has its sums by provider account and
    model, in `purchases`.
    """

    discount: int = 0
    models: dict[bytes, Sum] = field(default_factory=dict)
    purchases: dict[tuple[bytes, bytes], Sum] = field(default_factory=dict, compare=False)
    paid_by_sponsors: int = field(default=0, compare=False)

    @property
    def charges(self) -> int:
        return sum(each.charges for each in self.models.values())

    @property
    def charged(self) -> int:
        """The total amount charged, before any discount."""
        return sum(each.charged for each in self.models.values())

    @property
    def estimates(self) -> int:
        return sum(each.estimates for each in self.models.values())

    @property
    def estimated(self) -> int:
        return sum(each.estimated for each in self.models.values())

    @property
    def given_back(self) -> int:
        """The total amount that the seller refunded, including refunds paid into grants that the
        seller sponsors.
        """
        return sum(each.given_back for each in self.models.values())

    @property
    def total(self) -> int:
        """The seller's revenue: charges minus refunds and discounts."""
        return self._figures.revenue

    @property
    def paid_by_customer(self) -> int:
        return self._figures.paid_by_customers

    @property
    def _figures(self) -> Figures:
        return Figures(self.charged, self.given_back, self.discount, self.paid_by_sponsors)


def _bill_of_sales(sales: Sequence[tuple[Group, Sum]], payers: Payers) -> Bill:
    """Returns the bill for one customer's sums.

    To avoid copies, each model's first `Sum` becomes the bill's line, and the model's other sums
    are added to it in place. The caller must therefore not use `sales` afterwards.
    """
    figures = compute_figures(sales, payers)
    bill = Bill(discount=figures.discounts, paid_by_sponsors=figures.paid_by_sponsors)
    for group, made in sales:
        line = bill.models.setdefault(group.model or NO_MODEL, made)
        if line is not made:
            line.add(made)
    return bill
