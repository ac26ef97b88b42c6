"""Exchange quotes: so much of one unit for so much of another, signed by a maker off the ledger.

A TRANSFER that takes one brings it along in its CONTs, whole, each time: it pays the maker in one
unit, and the ledger pays the taker in the other. What is handed over before is the same with the
ledger's id: format.md section 15.
"""

import hashlib
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.layout import (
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
    """What a maker offers: `give` of one unit for each `take` of another.

    Attributes:
        key: An OWNER or SPEND key of the maker.
        give_account: The maker's account that it pays from; its unit is what it gives.
        take_account: The maker's account that it is paid to; its unit is what it takes.
        taker: The only principal that may take it; zero for anyone.
        give: In the smallest step of what it gives.
        take: In the smallest step of what it takes.
        cap: How much it gives in all.
        not_after_ns: Until when it may be taken.
        nonce: 16 bytes that make it another quote than one with the same content.
        signature: By `key`, over `message`.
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
        """Checks the values; raises what `Record.decode` lists."""
        self.LAYOUT.check(self)
        are_amounts = self.give > 0 and self.take > 0 and self.cap > 0
        require(are_amounts, Code.ZERO_AMOUNT, "an exchange of nothing")

    @property
    def quote_id(self) -> QuoteId:
        """Its id: 16 bytes of a hash over everything but the signature."""
        return QuoteId(hashlib.sha256(EXCHANGE_DOMAIN + self.body).digest()[: limits.ID_BYTES])

    @property
    def body(self) -> bytes:
        """All of it but the signature."""
        return self.encode()[: -limits.SIGNATURE_BYTES]

    def message(self, ledger_id: LedgerId) -> bytes:
        """What is signed: the domain prefix, the ledger's id, and `body`."""
        return EXCHANGE_DOMAIN + ledger_id + self.body

    def is_for(self, principal: PrincipalId) -> bool:
        """Whether a principal may take it."""
        return self.taker in (NO_ID, principal)

    def output_of(self, amount: int) -> int:
        """What it gives for an amount: never more than the exact ratio."""
        return amount * self.give // self.take

    @classmethod
    def of_body(cls, data: bytes) -> Self:
        """Reads `body` and the signature behind it; raises what `Record.decode` lists."""
        return cls.decode(data)


@dataclass(frozen=True, slots=True)
class Exchange(Packed):
    """The other half of a TRANSFER that takes an exchange quote.

    Attributes:
        receiving_account: The taker's account that the maker pays to.
        output: What the maker pays; the ledger computes it again and refuses any other.
        quote: What the maker has signed.
    """

    LAYOUT = Layout(
        248, receiving_account=id_at(0), output=u128_at(16), quote=packed_at(32, SignedExchange)
    )

    receiving_account: AccountId
    output: int
    quote: SignedExchange

    def __post_init__(self) -> None:
        """Checks the values; raises what `Record.decode` lists."""
        self.LAYOUT.check(self)
        require(self.output > 0, Code.ZERO_AMOUNT, "an output of zero")

    @classmethod
    def decode(cls, content: bytes) -> Self:
        """Reads the payloads of 3 CONTs; raises what `Record.decode` lists."""
        size = cls.LAYOUT.size
        check_zero(content, ((size, len(content)),))
        return cls._read(content[:size])


EXCHANGE_CONTS: Final = -(-Exchange.LAYOUT.size // limits.CONT_PAYLOAD_BYTES)
