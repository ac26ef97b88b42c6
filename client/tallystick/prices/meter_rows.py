"""Reads the columns `meter`, `price` and `per` of a price table that has a row for each price."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.prices.limits import MAX_U64
from tallystick.prices.meters import BY_LABEL, Meter, meter_named
from tallystick.prices.table_headings import Heading, Role
from tallystick_ledger.errors import SavedTextError

_ROLES: Final = {Role.METER: "meter", Role.AMOUNT: "price", Role.QUANTITY: "per"}
# No spaces: they belong to the names that mark a provider or a quantity.
_NAME: Final = re.compile(r"[^\W\d][\w.:/-]{0,49}")
_QUANTITY: Final = re.compile(r"([1-9][0-9]{0,19}|[1-9][0-9]{0,2}(?:[, ][0-9]{3}){1,6}) ?([kKM]?)")
_MULTIPLIERS: Final = {"": 1, "k": 1_000, "K": 1_000, "M": 1_000_000}


@dataclass(frozen=True, slots=True)
class MeterRow:
    """A row's cells. `quantity` is None if the cell `per` is empty."""

    meter: Meter
    price: str
    quantity: int | None


def check_columns(headings: Sequence[Heading], line: int) -> None:
    """Requires each of the three columns once, and no other column of prices."""
    roles = [each.role for each in headings]
    for role, name in _ROLES.items():
        if (count := roles.count(role)) != 1:
            raise SavedTextError(
                f"the table has {count or 'no'} columns named {name!r}; write the headings "
                "model,meter,price,per and rows such as h100,gpu_second,3.17,3600",
                line,
            )
    if Role.PRICE in roles:
        text = headings[roles.index(Role.PRICE)].text
        raise SavedTextError(f"the column {text!r} names a meter; give that meter a row", line)


def read_meter_row(
    cells: Sequence[tuple[Heading, str]], complain: Callable[[str, str], SavedTextError]
) -> MeterRow:
    """Reads a row. `complain` builds an error from a heading and a message."""
    by_role = {heading.role: cell for heading, cell in cells}
    name, price, per = (by_role[role] for role in _ROLES)
    if not _NAME.fullmatch(name) or name == Meter.UNKNOWN.label:
        raise complain("meter", f"is {name!r}; write a name without spaces, such as gb_hour")
    if name not in BY_LABEL and name.lower() in BY_LABEL:
        raise complain("meter", f"is {name!r}; write the standard meter as {name.lower()}")
    match = _QUANTITY.fullmatch(per)
    quantity = int(re.sub("[, ]", "", match[1])) * _MULTIPLIERS[match[2]] if match else None
    if per and (quantity is None or quantity > MAX_U64):
        raise complain("per", f"is {per!r}; write the quantity that the price is for, such as 3600")
    return MeterRow(meter_named(name), price, quantity)
