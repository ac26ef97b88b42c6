"""Records that delegate keys and revoke whole delegation trees.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import bytes_at
from tallystick_ledger.ids import NO_KEY, PublicKey
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class Delegate(Record):
    """Makes a SPEND key the child of another key, whose limits then also apply to it. Signed by an
    OWNER or SPEND key.

    Attributes:
        key: The delegated key, typically an agent's.
        parent: The parent key, or zero to remove the delegation.
    """

    KIND = Kind.DELEGATE
    LAYOUT = Head(key=bytes_at(8, 32), parent=bytes_at(40, 32))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "delegated key"}
    SIGNERS = signed_by(Scope.OWNER, Scope.SPEND)

    key: PublicKey
    parent: PublicKey = NO_KEY

    def _check(self) -> None:
        require(self.key != self.parent, Code.BAD_FIELD, "a key cannot be its own parent")


@dataclass(frozen=True, slots=True)
class Kill(Record):
    """Revokes a SPEND key and all keys delegated from it. Signed by an OWNER key or a SPEND key
    above it in the delegation tree.

    Attributes:
        key: The key to revoke.
    """

    KIND = Kind.KILL
    LAYOUT = Head(key=bytes_at(8, 32))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "revoked key"}
    SIGNERS = signed_by(Scope.OWNER, Scope.SPEND)

    key: PublicKey
