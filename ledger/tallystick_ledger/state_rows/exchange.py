"""The state row of an exchange quote."""

from dataclasses import dataclass

from tallystick_ledger.encoding.binary_layout import Layout, id_at, u64_at, u128_at
from tallystick_ledger.ids import Amount, PrincipalId, QuoteId, TimestampNs
from tallystick_ledger.state_rows.base import Row, Table


@dataclass(frozen=True, slots=True)
class ExchangeRow(Row):
    """An unexpired exchange quote that has been used, with the total paid under it.

    Attributes:
        quote: The quote's id, a hash of its contents.
        maker: The principal whose key signed the quote.
        cap: The maximum total that the maker pays under the quote.
        given: The total that the maker has paid so far.
        not_after_ns: The last time at which the quote can be accepted.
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
