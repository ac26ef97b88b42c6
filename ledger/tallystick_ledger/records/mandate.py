"""MANDATE lets a payee meter against an account of the payer, up to caps; MANDATE_END ends that.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import cont
from tallystick_ledger.encoding.layout import BytesLike, id_at, u64_at, u128_at
from tallystick_ledger.ids import NO_ID, AccountId, CardId, MandateId, PrincipalId, TimestampNs
from tallystick_ledger.records.base import Head, Record, check_zero, require, require_id
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by

_ANY: Final = CardId(NO_ID)


@dataclass(frozen=True, slots=True)
class Mandate(Record):
    """Permits a payee to METER against an account, without the payer's signature for each charge.

    Attributes:
        payer_account: The account that pays; its owner signs.
        payee: The principal that may meter.
        cap: Of all charges together, in the unit's smallest step.
        cap_each: Of each charge; at most `cap`.
        expires_at_ns: The time from which it permits nothing.
        card: The only card that may price the charges; zero for any of the payee's.
    """

    KIND = Kind.MANDATE
    LAYOUT = Head(
        payer_account=id_at(8),
        payee=id_at(24),
        cap=u128_at(40),
        cap_each=u128_at(56),
        expires_at_ns=u64_at(72),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "permitted charges"}
    SIGNERS = signed_by(Scope.OWNER)
    HISTORY_TAG = 16

    payer_account: AccountId
    payee: PrincipalId
    cap: int
    cap_each: int
    expires_at_ns: TimestampNs
    card: CardId = _ANY

    def _check(self) -> None:
        require_id("card", self.card)
        require(self.payee != NO_ID, Code.BAD_FIELD, "a mandate for nobody")
        require(self.cap > 0 and self.cap_each > 0, Code.ZERO_AMOUNT, "a cap of zero")
        require(self.cap_each <= self.cap, Code.BAD_FIELD, "one charge may exceed them all")

    @property
    def record_count(self) -> int:
        """The head, and a CONT with the card, if there is one."""
        return 1 if self.card == _ANY else 2

    def encode(self, nonce: bytes = b"") -> bytes:
        """See `Record.encode`."""
        return cont.join(self, b"" if self.card == _ANY else self.card, nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        """See `Record.decode`."""
        head, flags, content = cont.read(cls, data, (0, 1))
        check_zero(content, ((limits.ID_BYTES, len(content)),))
        card = content[: limits.ID_BYTES] or _ANY
        require(card != _ANY or not content, Code.BAD_FIELD, "a CONT that names no card")
        return cls._of(head, flags, card=card)


@dataclass(frozen=True, slots=True)
class MandateEnd(Record):
    """Ends a mandate. Signed by the payer or by the payee.

    Attributes:
        mandate: By the id that its MANDATE derived.
    """

    KIND = Kind.MANDATE_END
    LAYOUT = Head(mandate=id_at(8))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "ended mandate"}
    SIGNERS = signed_by(Scope.OWNER)
    HISTORY_TAG = 17

    mandate: MandateId
