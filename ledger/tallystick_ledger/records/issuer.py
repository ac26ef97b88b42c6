"""Records that bound a unit's supply and replace its issuer.

Source: format.md section 6; ADR 0034.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger import rules
from tallystick_ledger.encoding.binary_layout import id_at, u16_at, u64_at, u128_at
from tallystick_ledger.ids import PrincipalId, UnitId
from tallystick_ledger.records.base import Head, Record
from tallystick_ledger.records.kinds import (
    Booking,
    Kind,
    Said,
    Scope,
    SuccessionOperation,
    signed_by,
)


@dataclass(frozen=True, slots=True)
class Ceiling(Record):
    """Sets the most that a unit's issuer may create as money and credit. An operator proposal.

    Attributes:
        unit: The unit, which must not be deferred.
        ceiling: The bound on the supply in minor units, from 0 to 2**128 - 1.
        revision: 1 for the unit's first ceiling, and one more for each change. A change thus
            invalidates all other pending proposals for that unit's ceiling.
    """

    KIND = Kind.CEILING
    SINCE = rules.FOURTH
    LAYOUT = Head(unit=id_at(8), ceiling=u128_at(24), revision=u64_at(40))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "set ceiling"}
    SIGNERS = signed_by(Scope.OPERATE)

    unit: UnitId
    ceiling: int
    revision: int


@dataclass(frozen=True, slots=True)
class Succession(Record):
    """Agrees to the replacement of a unit's issuer, as the issuer or as a successor.

    Attributes:
        operation: ALLOW for the issuer; CONSENT or RETRACT for a successor.
        unit: The unit whose issuer may be replaced.
    """

    KIND = Kind.SUCCESSION
    SINCE = rules.FOURTH
    LAYOUT = Head(operation=u16_at(6, SuccessionOperation), unit=id_at(8))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {
        "ALLOW": "made issuer replaceable",
        "CONSENT": "consented to become issuer",
        "RETRACT": "retracted consent",
    }
    SIGNERS = signed_by(Scope.OWNER)

    operation: SuccessionOperation
    unit: UnitId


@dataclass(frozen=True, slots=True)
class Issuer(Record):
    """Replaces a unit's issuer with a successor that has consented. An operator proposal.

    Attributes:
        unit: The unit, whose issuer must be replaceable.
        issuer: The present issuer, so that a rival proposal cannot replace the successor.
        successor: The new issuer.
    """

    KIND = Kind.ISSUER
    SINCE = rules.FOURTH
    LAYOUT = Head(unit=id_at(8), issuer=id_at(24), successor=id_at(40))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "replaced issuer"}
    SIGNERS = signed_by(Scope.OPERATE)

    unit: UnitId
    issuer: PrincipalId
    successor: PrincipalId
