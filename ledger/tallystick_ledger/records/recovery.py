"""RECOVER announces a new OWNER key in place of all others, VETO takes that back.

RECOVER holds a proof that the new key is possessed, as KEY does; it fills the place of the nonce.
Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.layout import bytes_at, id_at, u64_at
from tallystick_ledger.ids import PrincipalId, PublicKey, Signature
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class Recover(Record):
    """Begins a recovery: after a delay a new key takes the place of all OWNER keys.

    Signed by a RECOVERY key of the principal.

    Attributes:
        key: The new OWNER key.
        possession: Proof by `key` for `principal`.
        principal: The signer's principal.
        delay_ns: How long an OWNER key can veto, 72 h to 30 days.
    """

    KIND = Kind.RECOVER
    LAYOUT = Head(
        key=bytes_at(8, 32), possession=bytes_at(40, 64), principal=id_at(104), delay_ns=u64_at(120)
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "began recovery"}
    SIGNERS = signed_by(Scope.RECOVERY)

    key: PublicKey
    possession: Signature
    principal: PrincipalId
    delay_ns: int = limits.MIN_RECOVERY_NS

    def _check(self) -> None:
        is_bounded = limits.MIN_RECOVERY_NS <= self.delay_ns <= limits.MAX_RECOVERY_NS
        require(is_bounded, Code.BAD_FIELD, "a recovery takes 72 hours to 30 days")


@dataclass(frozen=True, slots=True)
class Veto(Record):
    """Ends the pending recovery and revokes the key that began it. Signed by OWNER.

    Attributes:
        key: The key that was to become OWNER.
    """

    KIND = Kind.VETO
    LAYOUT = Head(key=bytes_at(8, 32))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "stopped recovery"}
    SIGNERS = signed_by(Scope.OWNER)

    key: PublicKey
