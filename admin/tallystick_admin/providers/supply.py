"""How much of each unit exists. An issuer creates money by issuing it, and by granting credit."""

from collections.abc import Sequence
from dataclasses import dataclass

from tallystick import Client
from tallystick.errors import AccessDenied
from tallystick_ledger.ids import UnitId, issuance_account
from tallystick_ledger.state_rows import AccountFlags, AccountRow, UnitRow


@dataclass(frozen=True, slots=True)
class Supply:
    """A unit's totals, in minor units.

    Attributes:
        issued: The money that was issued and not burned.
        credit_granted: The sum of the open accounts' credit limits.
        credit_used: The sum of all negative balances, which other accounts hold as money.
    """

    issued: int
    credit_granted: int
    credit_used: int

    @property
    def total(self) -> int:
        return self.issued + self.credit_used


def read_supplies(client: Client, units: Sequence[UnitRow]) -> dict[UnitId, Supply]:
    """Returns the supplies that the client's key may read. That takes an AUDIT key.

    It reads all accounts page by page, so a concurrent payment on credit can be miscounted.
    """
    try:
        rows = client.accounts.get_many([issuance_account(x.unit) for x in units]) if units else []
        return {row.unit: _read_supply(client, row) for row in rows if row is not None}
    except AccessDenied:
        return {}


def _read_supply(client: Client, issuance: AccountRow) -> Supply:
    granted = used = 0
    for row in client.rows(AccountRow, unit=issuance.unit):
        if row.account != issuance.account and not row.flags & AccountFlags.CLOSED:
            granted += row.credit_limit
            used += max(0, -row.balance)
    return Supply(-issuance.balance, granted, used)
