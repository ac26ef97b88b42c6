"""Records that create and claw back grants and declare related parties.

A grant is a sponsor's money set aside for one principal. It is never spent explicitly: it
automatically pays a share of the principal's holds that meet its restrictions. Source: format.md
section 6.
"""

from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import (
    BytesLike,
    Layout,
    id_at,
    u16_at,
    u32_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.ids import NO_ID, AccountId, GrantId, ListId, PrincipalId, TimestampNs
from tallystick_ledger.records.base import Head, Record, check_zero, require
from tallystick_ledger.records.kinds import (
    Booking,
    Flags,
    Kind,
    RelationOperation,
    Said,
    Scope,
    signed_by,
)

_GRANT_CONT: Final = Layout(
    limits.CONT_PAYLOAD_BYTES,
    providers=id_at(0),
    models=id_at(16),
    regions=id_at(32),
    registrar=id_at(48),
    exclusivity=id_at(64),
    cap=u128_at(80),
    ratio=u32_at(96),
)
_GRANT_CONTS: Final = 1


@dataclass(frozen=True, slots=True)
class Grant(Record):
    """Sets money aside to subsidize a principal's charges. Signed by the sponsor's OWNER key.

    Attributes:
        pool_account: The sponsor's account that funds the grant and receives the remainder.
        grantee: The principal whose holds the grant subsidizes.
        amount: The amount in the pool's minor units, from 1 to 2**128 - 1.
        expires_at_ns: The time at which the remainder is returned automatically.
        ratio: The grant's share of each charge, in parts per million, from 1 to 1,000,000.
        priority: The payment order. Grants with a lower number pay first.
        cap: The maximum that the grant pays per charge; 0 for no cap.
        providers: A LIST of the principals that may be paid; zero for any.
        models: A LIST of eligible models; zero for any, including holds without a rate card.
        regions: A LIST that must contain every region that a hold permits; zero for any.
        registrar: The principal whose RELATION records exclude related parties; zero for none.
        exclusivity: A tag that no two active grants to one principal may share; zero for none.
        reference: A caller-defined number. Must be non-zero if `unique` is set.
        unique: Whether `reference` is an idempotency key.
    """

    KIND = Kind.GRANT
    FLAGS = Flags.UNIQUE
    LAYOUT = Head(
        priority=u16_at(6),
        pool_account=id_at(8),
        grantee=id_at(24),
        amount=u128_at(40),
        reference=u128_at(56),
        expires_at_ns=u64_at(72),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "granted"}
    SIGNERS = signed_by(Scope.OWNER)
    ACCOUNTS = ("pool_account",)
    HISTORY_TAG = 32

    pool_account: AccountId
    grantee: PrincipalId
    amount: int
    expires_at_ns: TimestampNs
    ratio: int = limits.RATIO_UNITS
    priority: int = 0
    cap: int = 0
    providers: ListId = ListId(NO_ID)  # noqa: RUF009 - a constant, as the next four
    models: ListId = ListId(NO_ID)  # noqa: RUF009
    regions: ListId = ListId(NO_ID)  # noqa: RUF009
    registrar: PrincipalId = PrincipalId(NO_ID)  # noqa: RUF009
    exclusivity: bytes = NO_ID
    reference: int = 0
    unique: bool = False

    def _check(self) -> None:
        _GRANT_CONT.check(self)
        fits = 1 <= self.ratio <= limits.RATIO_UNITS
        require(
            fits,
            Code.BAD_FIELD,
            f"invalid grant ratio {self.ratio}: expected 1 to 1,000,000 parts per million",
        )
        require(self.amount > 0, Code.ZERO_AMOUNT, "the grant amount must be greater than zero")
        is_own = self.registrar != NO_ID and self.registrar == self.grantee
        require(not is_own, Code.SELF_DECLARED, "the grantee cannot be the grant's registrar")

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding: the GRANT record and one CONT record."""
        return 1 + _GRANT_CONTS

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(self, _GRANT_CONT.write(self), nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, flags, content = continuation_records.read(cls, data, (_GRANT_CONTS,))
        check_zero(content, _GRANT_CONT.gaps)
        return cls._from_parts(head, flags, **_GRANT_CONT.read(content))


@dataclass(frozen=True, slots=True)
class ClawBack(Record):
    """Ends a grant and returns its unreserved funds to the sponsor.

    Signed by the sponsor's OWNER or, since rules version 2, by the grantee's.

    Attributes:
        grant: The grant's id.
    """

    KIND = Kind.CLAW_BACK
    LAYOUT = Head(grant=id_at(8))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "ended grant"}
    SIGNERS = signed_by(Scope.OWNER)
    HISTORY_TAG = 33

    grant: GrantId


@dataclass(frozen=True, slots=True)
class Relation(Record):
    """Declares that two principals are related parties, or no longer are. It affects grants that
    name the signer as registrar.

    Attributes:
        operation: STATE declares the relation, and END withdraws it.
        first: The principal with the lower id.
        second: The principal with the higher id. A relation has no direction.
    """

    KIND = Kind.RELATION
    LAYOUT = Head(operation=u16_at(6, RelationOperation), first=id_at(8), second=id_at(24))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"STATE": "stated relation", "END": "ended relation"}
    SIGNERS = signed_by(Scope.OWNER)

    operation: RelationOperation
    first: PrincipalId
    second: PrincipalId

    def _check(self) -> None:
        require(
            self.first < self.second,
            Code.BAD_FIELD,
            "the two principal ids of a relation must be distinct and in ascending order",
        )
