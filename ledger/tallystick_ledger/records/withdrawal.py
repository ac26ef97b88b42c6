"""The record with which an operator takes back a signature. See semantics.md."""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger import rules
from tallystick_ledger.encoding.binary_layout import u64_at
from tallystick_ledger.ids import SequenceNumber
from tallystick_ledger.records.base import Head, Record
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class Withdraw(Record):
    """Removes an operator's own signature from a pending proposal.

    Attributes:
        proposed_at: The proposal's number: the sequence number of its first record.
    """

    KIND = Kind.WITHDRAW
    SINCE = rules.FOURTH
    LAYOUT = Head(proposed_at=u64_at(8))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "withdrew signature"}
    SIGNERS = signed_by(Scope.OPERATE)

    proposed_at: SequenceNumber
