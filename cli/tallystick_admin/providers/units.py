"""What `provider list` says about each unit: its totals, its ceiling, and who can change them."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick import Client, UnitTotals
from tallystick.errors import AccessDenied
from tallystick.texts.amounts import format_amount
from tallystick_cli.support.formatting import join_names
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.output import json_fields
from tallystick_ledger.ids import UnitId, issuance_account
from tallystick_ledger.state_rows import AccountRow, UnitControlRow, UnitRow

# The number of units that a warning names.
_NAMED_UNITS: Final = 10


@dataclass(frozen=True, slots=True)
class ListedUnit:
    """A unit, with what the key may read about it.

    Attributes:
        row: Its symbol and issuer.
        control: Its ceiling, and whether its issuer is replaceable.
        totals: None without an OPERATE or AUDIT key.
        issued: The money that was issued and not burned, or None if that cannot be read.
        credit_used: The sum of all negative balances, or None without an AUDIT key.
    """

    row: UnitRow
    control: UnitControlRow
    totals: UnitTotals | None
    issued: int | None
    credit_used: int | None

    @property
    def supply(self) -> int | None:
        """The money that exists. Other accounts hold used credit as money."""
        return (
            None
            if self.issued is None or self.credit_used is None
            else self.issued + self.credit_used
        )

    @property
    def lacks_ceiling(self) -> bool:
        return not (self.control.has_ceiling or (self.totals and self.totals.is_deferred))

    def _amounts(self) -> dict[str, int | None]:
        return {
            "issued": self.issued,
            "credit_granted": None if self.totals is None else self.totals.credit_granted,
            "credit_used": self.credit_used,
        }

    def _format(self, amount: int) -> str:
        return format_amount(amount, self.row.symbol, self.row.exponent)

    def data(self) -> dict[str, object]:
        ceiling = self.control.ceiling if self.control.has_ceiling else None
        amounts = {"supply": self.supply, **self._amounts(), "ceiling": ceiling}
        return {
            **json_fields(self.row, "symbol unit issuer"),
            **{name: None if each is None else str(each) for name, each in amounts.items()},
            "replaceable": self.control.is_replaceable,
        }

    def describe_power(self) -> str:
        power = (
            f"{'replaceable ' if self.control.is_replaceable else ''}issuer of {self.row.symbol}"
        )
        if self.supply is not None:
            power += f", of which {self._format(self.supply)} exist"
        parts = [
            f"{self._format(each)} {name.replace('_', ' ')}"
            for name, each in self._amounts().items()
            if each is not None
        ]
        if self.control.has_ceiling and self.totals is not None:
            room = max(0, self.control.ceiling - self.totals.money_and_credit)
            parts.append(
                f"ceiling {self._format(self.control.ceiling)} with {self._format(room)} left"
            )
        return f"{power}: {', '.join(parts)}" if parts else power


def read_units(client: Client, rows: Sequence[UnitRow]) -> list[ListedUnit]:
    if not (ids := [each.unit for each in rows]):
        return []
    try:
        all_totals, controls = client.units.totals(ids), client.units.controls(ids)
    except AccessDenied:
        all_totals, controls = [None] * len(ids), [*map(UnitControlRow, ids)]
    try:
        accounts = client.accounts.get_many([*map(issuance_account, ids)])
    except AccessDenied:
        accounts = [None] * len(ids)
    units = []
    for row, control, totals, issuance in zip(rows, controls, all_totals, accounts, strict=True):
        issued, used = None if totals is None else totals.issued - totals.burned, None
        if issuance is not None:
            issued, used = -issuance.balance, _credit_used(client, row.unit)
        units.append(ListedUnit(row, control, totals, issued, used))
    return units


def _credit_used(client: Client, unit: UnitId) -> int:
    """Reads all accounts page by page, so a concurrent payment on credit can be miscounted."""
    accounts = client.rows(AccountRow, unit=unit)
    return sum(max(0, -x.balance) for x in accounts if x.account != issuance_account(unit))


def describe_issuers(providers: Providers, units: Sequence[UnitRow]) -> str:
    """Returns the first units with their issuers, or "" if there are none."""
    name = providers.opened.book.principal_name
    shown = [f"{each.symbol} by {name(each.issuer)}" for each in units[:_NAMED_UNITS]]
    return join_names(shown + ["others"] * (len(units) > _NAMED_UNITS))


def unit_warnings(providers: Providers, units: Sequence[ListedUnit]) -> Iterator[str]:
    if unbounded := describe_issuers(providers, [x.row for x in units if x.lacks_ceiling]):
        yield (
            f"An issuer alone can issue any amount of a unit without a ceiling: {unbounded}. A "
            f"quorum can run `tallystick unit ceiling AMOUNT`."
        )
