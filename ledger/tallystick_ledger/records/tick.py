"""The TICK record, which only nodes write.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger.records.base import Head, Record
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class Tick(Record):
    """Advances log time when there is no other traffic. Signed by a node's ledger key."""

    KIND = Kind.TICK
    LAYOUT = Head()
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "clock"}
    SIGNERS = signed_by(Scope.NODE)
