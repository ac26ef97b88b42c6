"""Signed exchange quotes and the part of a TRANSFER that accepts one.

A maker signs a quote off the ledger. Every TRANSFER that accepts it carries the whole quote in its
CONT records. The taker pays the maker in one unit, and the ledger pays the taker from the maker's
account in the other. The off-ledger form also includes the ledger id: format.md section 15.
"""

import hashlib
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import (
    Layout,
    Packed,
    bytes_at,
    id_at,
    packed_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    LedgerId,
    PrincipalId,
    PublicKey,
    QuoteId,
    Signature,
    TimestampNs,
)
from tallystick_ledger.records.base import check_zero, require

EXCHANGE_DOMAIN: Final = b"tallystick/exchange/v1\0"


@dataclass(frozen=True, slots=True)
class SignedExchange(Packed):
    """A signed offer to pay the amount `give` in one unit for each amount `take` received in
    another unit.

    Attributes:
        key: An OWNER or SPEND key of the maker.
        give_account: The account from which the maker pays.
        take_account: The account into which the maker is paid.
        taker: The only principal that may accept the quote; zero for anyone.
        give: The rate's numerator, in minor units of `give_account`.
        take: The rate's denominator, in minor units of `take_account`.
        cap: The maximum total that the maker pays under this quote.
        not_after_ns: The last time at which the quote can be accepted.
        nonce: 16 bytes that distinguish otherwise identical quotes.
        signature: The signature by `key` over `message`.
    """

    LAYOUT = Layout(
        216,
        key=bytes_at(0, 32),
        give_account=id_at(32),
        take_account=id_at(48),
        taker=id_at(64),
        give=u128_at(80),
        take=u128_at(96),
        cap=u128_at(112),
        not_after_ns=u64_at(128),
        nonce=id_at(136),
        signature=bytes_at(152, 64),
    )

    key: PublicKey
    give_account: AccountId
    take_account: AccountId
    taker: PrincipalId
    give: int
    take: int
    cap: int
    not_after_ns: TimestampNs
    nonce: bytes
    signature: Signature

    def __post_init__(self) -> None:
        self.LAYOUT.check(self)
        are_amounts = self.give > 0 and self.take > 0 and self.cap > 0
        require(
            are_amounts,
            Code.ZERO_AMOUNT,
            "an exchange quote's `give`, `take` and `cap` amounts must be greater than zero",
        )

    @property
    def quote_id(self) -> QuoteId:
        """The quote's id, derived from a hash of its body."""
        return QuoteId(hashlib.sha256(EXCHANGE_DOMAIN + self.body).digest()[: limits.ID_BYTES])

    @property
    def body(self) -> bytes:
        """The encoded quote without its signature."""
        return self.encode()[: -limits.SIGNATURE_BYTES]

    def message(self, ledger_id: LedgerId) -> bytes:
        """Returns the bytes that the quote's issuer signs for the given ledger."""
        return EXCHANGE_DOMAIN + ledger_id + self.body

    def is_for(self, principal: PrincipalId) -> bool:
        """Returns whether `principal` may accept the quote."""
        return self.taker in (NO_ID, principal)

    def output_of(self, amount: int) -> int:
        """Returns the amount received in exchange for `amount`, rounded down."""
        return amount * self.give // self.take

    @classmethod
    def of_body(cls, data: bytes) -> Self:
        """Decodes a quote from its body followed by its signature."""
        return cls.decode(data)


@dataclass(frozen=True, slots=True)
class Exchange(Packed):
    """The part of a TRANSFER that accepts an exchange quote.

    Attributes:
        receiving_account: The taker's account into which the maker pays.
        output: The amount that the maker pays. The ledger recomputes it and rejects a mismatch.
        quote: The maker's signed quote.
    """

    LAYOUT = Layout(
        248, receiving_account=id_at(0), output=u128_at(16), quote=packed_at(32, SignedExchange)
    )

    receiving_account: AccountId
    output: int
    quote: SignedExchange

    def __post_init__(self) -> None:
        self.LAYOUT.check(self)
        require(
            self.output > 0,
            Code.ZERO_AMOUNT,
            "the exchange's output amount must be greater than zero",
        )

    @classmethod
    def decode(cls, content: bytes) -> Self:
        """Decodes an exchange from the zero-padded payload of a TRANSFER's CONT records."""
        size = cls.LAYOUT.size
        check_zero(content, ((size, len(content)),))
        return cls._read(content[:size])


EXCHANGE_CONTS: Final = -(-Exchange.LAYOUT.size // limits.CONT_PAYLOAD_BYTES)
