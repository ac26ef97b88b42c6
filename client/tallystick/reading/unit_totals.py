"""A unit's totals of money and credit, which its ceiling bounds."""

from dataclasses import dataclass
from typing import Final

from tallystick.errors import ProtocolError

_FIELDS: Final = (slice(0, 16), slice(16, 32), slice(32, 64))
_DEFERRED_AT: Final = 64


@dataclass(frozen=True, slots=True)
class UnitTotals:
    """What a unit's issuers have created, in minor units.

    Attributes:
        issued: All money ever issued.
        burned: All money ever burned. Burning on credit can make it exceed `issued`.
        credit_granted: The credit limits of all accounts that are not closed, used or not. It is 0
            in a deferred unit.
        is_deferred: Whether the unit only tracks debts, and so takes no ceiling.
    """

    issued: int
    burned: int
    credit_granted: int
    is_deferred: bool

    @property
    def money_and_credit(self) -> int:
        """The amount that counts against the ceiling: issued minus burned, plus credit granted."""
        return self.issued - self.burned + self.credit_granted


def decode_totals(data: bytes) -> UnitTotals | None:
    """Decodes one unit's totals from a response. Returns None for an unknown unit."""
    if not data:
        return None
    if len(data) <= _DEFERRED_AT:
        raise ProtocolError(f"A node returned a unit's totals with {len(data)} bytes.")
    issued, burned, credit = (int.from_bytes(data[each], "little") for each in _FIELDS)
    return UnitTotals(issued, burned, credit, bool(data[_DEFERRED_AT]))
