"""The record that changes how long idempotency keys are retained.

Source: semantics.md.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import u32_at, u64_at
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class ReferenceWindow(Record):
    """Sets the retention period and per-principal quota of idempotency keys.

    Attributes:
        window_ns: The new retention, from 1 s to 400 days. Existing keys keep a longer one.
        cap: The maximum number of retained idempotency keys per principal; at least 1.
    """

    KIND = Kind.REFERENCE_WINDOW
    SINCE = 3
    LAYOUT = Head(window_ns=u64_at(8), cap=u32_at(16))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "changed idempotency key retention"}
    SIGNERS = signed_by(Scope.OPERATE)

    window_ns: int
    cap: int

    def _check(self) -> None:
        shortest, longest = limits.MIN_REFERENCE_WINDOW_NS, limits.MAX_REFERENCE_WINDOW_NS
        fits = shortest <= self.window_ns <= longest
        require(
            fits,
            Code.BAD_FIELD,
            "the retention of idempotency keys must be between 1 second and 400 days",
        )
        require(self.cap > 0, Code.BAD_FIELD, "the quota of idempotency keys must be at least 1")
