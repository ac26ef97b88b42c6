"""The state rows of redeemed quotes."""

from dataclasses import dataclass

from tallystick_ledger import limits
from tallystick_ledger.encoding.binary_layout import (
    Layout,
    bytes_at,
    id_at,
    items_at,
    u16_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.ids import Amount, PrincipalId, PublicKey, QuoteId, TimestampNs, UnitId
from tallystick_ledger.records.quote import QuoteLine
from tallystick_ledger.state_rows.base import Row, Table


@dataclass(frozen=True, slots=True)
class QuoteRow(Row):
    """A quote that has been used, with its prices and the amount counted against its cap.

    Attributes:
        quote: The quote's id.
        provider: The principal whose key signed the quote.
        beneficiary: The only principal that may redeem the quote.
        unit: The unit of the quote's prices.
        cap: The maximum total that can be committed under the quote.
        agreed: The total committed so far. Unused parts of holds are not returned.
        not_after_ns: The last time at which the quote can be redeemed.
        lines: The price lines, in the same layout and order as in the quote.
    """

    TABLE = Table.QUOTE
    LAYOUT = Layout(
        1392,
        quote=id_at(0),
        provider=id_at(16),
        beneficiary=id_at(32),
        unit=id_at(48),
        cap=u128_at(64),
        agreed=u128_at(80),
        not_after_ns=u64_at(96),
        line_count=u16_at(104),
        lines=items_at(112, limits.MAX_QUOTE_LINES, QuoteLine),
    )

    quote: QuoteId
    provider: PrincipalId
    beneficiary: PrincipalId
    unit: UnitId
    cap: Amount
    agreed: Amount
    not_after_ns: TimestampNs
    lines: tuple[QuoteLine, ...]

    @property
    def line_count(self) -> int:
        """The number of price lines."""
        return len(self.lines)


@dataclass(frozen=True, slots=True)
class QuoteKeyRow(Row):
    """The key that signed a redeemed quote.

    The quote can be reused only while this key is valid. There is a row for each quote redeemed
    under rules version 3.

    Attributes:
        quote: The quote's id.
        key: The provider's signing key.
    """

    TABLE = Table.QUOTE_KEY
    LAYOUT = Layout(48, quote=id_at(0), key=bytes_at(16, 32))

    quote: QuoteId
    key: PublicKey
