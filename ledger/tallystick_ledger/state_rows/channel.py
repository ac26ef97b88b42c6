"""Rows of channels."""

from dataclasses import dataclass
from enum import IntEnum

from tallystick_ledger.encoding.layout import Layout, bytes_at, id_at, u16_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, Amount, ChannelId, PublicKey, TimestampNs
from tallystick_ledger.state_rows.base import Row, Table


class ChannelStatus(IntEnum):
    """The status of a channel."""

    OPEN = 1
    CLOSING = 2  # the payer closed it; the payee may still redeem
    CLOSED = 3


@dataclass(frozen=True, slots=True)
class ChannelRow(Row):
    """Money deposited for the vouchers of one key.

    Attributes:
        channel: Its id.
        payer_account: The account that pays.
        payee_account: The account that is paid; its owner redeems vouchers.
        key: The key that signs its vouchers.
        deposit: What is pinned at most: its CHANNEL's and every TOP_UP's.
        paid: What it has paid so far.
        highest: The cumulative amount of the last voucher that was redeemed; 0 before any. Above
            `paid` if the deposit was too small for it.
        challenge_ns: How long the payee may redeem once the payer closes.
        closes_at_ns: While closing: when it ends by itself. Else 0.
        status: Its status.
        ended_at_ns: When it was closed; 0 until then.
    """

    TABLE = Table.CHANNEL
    LAYOUT = Layout(
        160,
        channel=id_at(0),
        payer_account=id_at(16),
        payee_account=id_at(32),
        key=bytes_at(48, 32),
        deposit=u128_at(80),
        paid=u128_at(96),
        highest=u128_at(112),
        challenge_ns=u64_at(128),
        closes_at_ns=u64_at(136),
        status=u16_at(144, ChannelStatus),
        ended_at_ns=u64_at(152),
    )

    channel: ChannelId
    payer_account: AccountId
    payee_account: AccountId
    key: PublicKey
    deposit: Amount
    paid: Amount
    highest: Amount
    challenge_ns: int
    closes_at_ns: TimestampNs
    status: ChannelStatus
    ended_at_ns: TimestampNs

    @property
    def is_open(self) -> bool:
        """Whether it still pins money, open or closing, as far as its status says."""
        return self.status is not ChannelStatus.CLOSED

    @property
    def rest(self) -> int:
        """What it can still pay while it is not closed; what it freed when it was."""
        return self.deposit - self.paid
