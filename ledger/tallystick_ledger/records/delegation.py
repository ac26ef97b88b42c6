"""DELEGATE puts a key under another, KILL revokes a key with all that is under it.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.layout import bytes_at
from tallystick_ledger.ids import NO_KEY, PublicKey
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class Delegate(Record):
    """Puts a SPEND key under another: what it spends counts for both. Signed by OWNER or SPEND.

    Attributes:
        key: The agent's key.
        parent: The key above it; zero: none any more.
    """

    KIND = Kind.DELEGATE
    LAYOUT = Head(key=bytes_at(8, 32), parent=bytes_at(40, 32))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "delegated key"}
    SIGNERS = signed_by(Scope.OWNER, Scope.SPEND)

    key: PublicKey
    parent: PublicKey = NO_KEY

    def _check(self) -> None:
        require(self.key != self.parent, Code.BAD_FIELD, "a key under itself")


@dataclass(frozen=True, slots=True)
class Kill(Record):
    """Revokes a SPEND key and all keys under it at once. Signed by OWNER or a SPEND key above.

    Attributes:
        key: The key.
    """

    KIND = Kind.KILL
    LAYOUT = Head(key=bytes_at(8, 32))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "revoked key"}
    SIGNERS = signed_by(Scope.OWNER, Scope.SPEND)

    key: PublicKey
