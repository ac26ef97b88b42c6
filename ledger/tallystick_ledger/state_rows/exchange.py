"""Rows of exchange quotes that were taken: how much was given under them."""

from dataclasses import dataclass

from tallystick_ledger.encoding.layout import Layout, id_at, u64_at, u128_at
from tallystick_ledger.ids import Amount, PrincipalId, QuoteId, TimestampNs
from tallystick_ledger.state_rows.base import Row, Table


@dataclass(frozen=True, slots=True)
class ExchangeRow(Row):
    """An exchange quote that was taken at least once, and whose time is not over.

    Attributes:
        quote: Its id, which stands for all that it says.
        maker: The principal whose key signed it.
        cap: How much may be given under it in all.
        given: How much was given so far.
        not_after_ns: The last time at which it may be taken.
    """

    TABLE = Table.EXCHANGE
    LAYOUT = Layout(
        72,
        quote=id_at(0),
        maker=id_at(16),
        cap=u128_at(32),
        given=u128_at(48),
        not_after_ns=u64_at(64),
    )

    quote: QuoteId
    maker: PrincipalId
    cap: Amount
    given: Amount
    not_after_ns: TimestampNs
