"""REFERENCE_WINDOW: operators change for how long references are remembered.

Source: semantics.md.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.layout import u32_at, u64_at
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class ReferenceWindow(Record):
    """Changes how long UNIQUE references are remembered, and how many a principal may have.

    Attributes:
        window_ns: From now on, 1 s to 400 days. What was promised longer is kept longer.
        cap: Of each principal, at least 1.
    """

    KIND = Kind.REFERENCE_WINDOW
    SINCE = 3
    LAYOUT = Head(window_ns=u64_at(8), cap=u32_at(16))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "changed how long references are remembered"}
    SIGNERS = signed_by(Scope.OPERATE)

    window_ns: int
    cap: int

    def _check(self) -> None:
        shortest, longest = limits.MIN_REFERENCE_WINDOW_NS, limits.MAX_REFERENCE_WINDOW_NS
        fits = shortest <= self.window_ns <= longest
        require(fits, Code.BAD_FIELD, "references are remembered for 1 s to 400 days")
        require(self.cap > 0, Code.BAD_FIELD, "a cap of no references")
