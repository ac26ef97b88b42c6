"""Records that create and cancel mandates.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import BytesLike, id_at, u64_at, u128_at
from tallystick_ledger.ids import NO_ID, AccountId, CardId, MandateId, PrincipalId, TimestampNs
from tallystick_ledger.records.base import Head, Record, check_zero, require, require_id
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by

_ANY: Final = CardId(NO_ID)


@dataclass(frozen=True, slots=True)
class Mandate(Record):
    """Authorizes a payee to charge an account without a signature for each charge.

    Attributes:
        payer_account: The account that pays. Its owner signs the mandate.
        payee: The principal that may charge the account.
        cap: The maximum total of all charges, in minor units.
        cap_each: The maximum of each charge; at most `cap`.
        expires_at_ns: The time at which the mandate expires.
        card: The only rate card that may price the charges; zero for any of the payee's.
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
    SAID: ClassVar[Said] = {"": "authorized charges"}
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
        require(self.payee != NO_ID, Code.BAD_FIELD, "the mandate's payee is missing")
        require(
            self.cap > 0 and self.cap_each > 0,
            Code.ZERO_AMOUNT,
            "the mandate's caps must be greater than zero",
        )
        require(
            self.cap_each <= self.cap,
            Code.BAD_FIELD,
            "the mandate's per-charge cap must not exceed its total cap",
        )

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding: 2 with a rate card, otherwise 1."""
        return 1 if self.card == _ANY else 2

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(self, b"" if self.card == _ANY else self.card, nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, flags, content = continuation_records.read(cls, data, (0, 1))
        check_zero(content, ((limits.ID_BYTES, len(content)),))
        card = content[: limits.ID_BYTES] or _ANY
        require(
            card != _ANY or not content,
            Code.BAD_FIELD,
            "the mandate's CONT record must contain a rate card id",
        )
        return cls._from_parts(head, flags, card=card)


@dataclass(frozen=True, slots=True)
class MandateEnd(Record):
    """Cancels a mandate. Signed by the payer or the payee.

    Attributes:
        mandate: The mandate's id.
    """

    KIND = Kind.MANDATE_END
    LAYOUT = Head(mandate=id_at(8))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "ended mandate"}
    SIGNERS = signed_by(Scope.OWNER)
    HISTORY_TAG = 17

    mandate: MandateId
