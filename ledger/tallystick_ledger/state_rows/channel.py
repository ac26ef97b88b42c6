"""The state row of a payment channel."""

from dataclasses import dataclass
from enum import IntEnum

from tallystick_ledger.encoding.binary_layout import (
    Layout,
    bytes_at,
    id_at,
    u16_at,
    u64_at,
    u128_at,
)
from tallystick_ledger.ids import AccountId, Amount, ChannelId, PublicKey, TimestampNs
from tallystick_ledger.state_rows.base import Row, Table


class ChannelStatus(IntEnum):
    """The status of a payment channel."""

    OPEN = 1
    CLOSING = 2  # the payer has closed it, but the payee can still redeem
    CLOSED = 3


@dataclass(frozen=True, slots=True)
class ChannelRow(Row):
    """A payment channel with its deposit and the amount paid so far.

    Attributes:
        channel: The channel's id.
        payer_account: The account that pays.
        payee_account: The account that is paid. Its owner redeems the vouchers.
        key: The key that signs the vouchers.
        deposit: The initial deposit plus all top-ups.
        paid: The total paid so far.
        highest: The cumulative amount of the last redeemed voucher, or 0. Exceeds `paid` if the
            deposit did not cover it.
        challenge_ns: How long the payee can still redeem after the payer closes.
        closes_at_ns: The end of the challenge period while closing; otherwise 0.
        status: The channel's status.
        ended_at_ns: The time at which the channel closed; 0 until then.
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
        """Whether the channel is open, or is closing and can still redeem a voucher."""
        return self.status is not ChannelStatus.CLOSED

    @property
    def rest(self) -> int:
        """The unpaid part of the deposit, which is released when the channel closes."""
        return self.deposit - self.paid
