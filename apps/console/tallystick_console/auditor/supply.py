"""Reads each unit's money, credit and ceiling, which `tallystick provider list` also reports.

Only an account with a credit limit, a *borrower*, can be below zero. So the credit in use takes one
read for 1,000 borrowers, however many other accounts there are. IDs are in hex, as in `totals`.
"""

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass

from tallystick import AccountId, AccountRow, Client, UnitId, UnitTotals
from tallystick.limits import MAX_PAGE_RECORDS
from tallystick_ledger.state_rows import UnitControlRow


@dataclass(frozen=True, slots=True)
class Supply:
    """A unit's totals, the sum of its negative balances, and its ceiling if it has one."""

    totals: UnitTotals
    credit_used: int
    ceiling: int | None

    @property
    def in_circulation(self) -> int:
        """The money that exists. Other accounts hold used credit as money."""
        return self.totals.issued - self.totals.burned + self.credit_used

    @property
    def room(self) -> int | None:
        """The money or credit that the issuer can still create, or None for any amount."""
        return None if self.ceiling is None else max(0, self.ceiling - self.totals.money_and_credit)


def read_supplies(
    client: Client, units: Collection[str], borrowers: Collection[str]
) -> dict[str, Supply]:
    """Returns the supply of each unit, except for deferred units, which only track debts."""
    used = Counter[UnitId]()
    accounts = [AccountId(bytes.fromhex(each)) for each in borrowers]
    for row in filter(None, client.accounts.get_many(accounts) if accounts else []):
        used[row.unit] += max(0, -row.balance)
    ids, supplies = [UnitId(bytes.fromhex(each)) for each in units], {}
    for start in range(0, len(ids), MAX_PAGE_RECORDS):
        page = ids[start : start + MAX_PAGE_RECORDS]
        all_totals = client.units.totals(page)
        controls = client.rows.get(UnitControlRow, page)  # `units.controls` needs two nodes
        ceilings = {x.unit: x.ceiling for x in controls if x and x.has_ceiling}
        for unit, totals in zip(page, all_totals, strict=True):
            if totals and not totals.is_deferred:
                supplies[unit.hex()] = Supply(totals, used[unit], ceilings.get(unit))
    return supplies


def find_borrowers(client: Client, known_units: Collection[str]) -> dict[str, str]:
    """Returns each borrower's unit, from all accounts of the known and the first 1,000 units."""
    units = {UnitId(bytes.fromhex(each)) for each in known_units}
    units.update(each.unit for each in client.orders.powers().units)
    rows = (row for unit in units for row in client.rows(AccountRow, unit=unit))
    return {row.account.hex(): row.unit.hex() for row in rows if row.credit_limit}
