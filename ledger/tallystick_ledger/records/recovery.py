"""Records that start and veto a key recovery.

Like KEY, RECOVER holds a proof of possession for the new key in place of the nonce. Source:
format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import bytes_at, id_at, u64_at
from tallystick_ledger.ids import PrincipalId, PublicKey, Signature
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class Recover(Record):
    """Starts a key recovery: after a delay, a new key replaces all OWNER keys.

    Signed by a RECOVERY key of the principal.

    Attributes:
        key: The new OWNER key.
        possession: The proof of possession of `key` for `principal`.
        principal: The signer's principal.
        delay_ns: How long an OWNER key can veto the recovery, from 72 hours to 30 days.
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
        require(
            is_bounded,
            Code.BAD_FIELD,
            "the key recovery delay must be between 72 hours and 30 days",
        )


@dataclass(frozen=True, slots=True)
class Veto(Record):
    """Cancels a key recovery and revokes the key that started it. Signed by OWNER.

    Attributes:
        key: The key that would have become the OWNER key.
    """

    KIND = Kind.VETO
    LAYOUT = Head(key=bytes_at(8, 32))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "stopped recovery"}
    SIGNERS = signed_by(Scope.OWNER)

    key: PublicKey
