"""Rows of quotes that were redeemed: their prices, and how much was agreed under them."""

from dataclasses import dataclass

from tallystick_ledger import limits
from tallystick_ledger.encoding.layout import (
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
    """A quote that was redeemed at least once.

    Attributes:
        quote: Its id.
        provider: The principal whose key signed it.
        beneficiary: The only principal that may redeem it.
        unit: The unit of its prices.
        cap: How much may be agreed under it in all.
        agreed: How much was agreed so far; what a hold does not use is not given back.
        not_after_ns: The last time at which it may be redeemed.
        lines: Its prices, laid out and ordered as in the quote.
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
        """How many prices it has."""
        return len(self.lines)


@dataclass(frozen=True, slots=True)
class QuoteKeyRow(Row):
    """The key that has signed a quote: while it is good, the quote can be redeemed again.

    There is a row for each quote that was redeemed under version 3 of the rules.

    Attributes:
        quote: Its id.
        key: The provider's key.
    """

    TABLE = Table.QUOTE_KEY
    LAYOUT = Layout(48, quote=id_at(0), key=bytes_at(16, 32))

    quote: QuoteId
    key: PublicKey
