"""Records that open, fund, redeem and close payment channels.

A channel pays for a stream of usage with signatures instead of records. The payer sends the payee a
voucher for the running total whenever it grows, and the payee redeems only the latest.
`tallystick_ledger.signing.vouchers` signs and verifies vouchers. Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import bytes_at, id_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, ChannelId, PublicKey, Signature
from tallystick_ledger.records.base import Head, Record, require, require_payment
from tallystick_ledger.records.kinds import Booking, Flags, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class Channel(Record):
    """Opens a payment channel by reserving a deposit for a payee. Signed by the payer.

    Attributes:
        payer_account: The account that pays.
        payee_account: The account that is paid. Its owner redeems the vouchers.
        deposit: The amount to reserve in minor units, from 1 to 2**128 - 1.
        challenge_ns: How long the payee can still redeem after the payer closes; at least 1 s.
        key: The payer's CHANNEL key, which signs the vouchers.
        reference: A caller-defined number. Must be non-zero if `unique` is set.
        unique: Whether `reference` is an idempotency key.
    """

    KIND = Kind.CHANNEL
    FLAGS = Flags.UNIQUE
    LAYOUT = Head(
        payer_account=id_at(8),
        payee_account=id_at(24),
        deposit=u128_at(40),
        reference=u128_at(56),
        challenge_ns=u64_at(72),
        key=bytes_at(80, 32),
    )
    BOOKED = Booking.PENDING
    SAID: ClassVar[Said] = {"": "opened channel", "payee": "payer opened channel"}
    SIGNERS = signed_by(Scope.OWNER, Scope.SPEND)
    ACCOUNTS = ("payer_account", "payee_account")
    HISTORY_TAG = 9

    payer_account: AccountId
    payee_account: AccountId
    deposit: int
    challenge_ns: int
    key: PublicKey
    reference: int = 0
    unique: bool = False

    def _check(self) -> None:
        require_payment(self.deposit, self.payer_account, self.payee_account)
        # The upper limit comes from the genesis; see `spec.channels`.
        long_enough = self.challenge_ns >= limits.MIN_CHALLENGE_NS
        require(long_enough, Code.BAD_FIELD, "the challenge period must be at least 1 second")


@dataclass(frozen=True, slots=True)
class TopUp(Record):
    """Adds funds to an open channel's deposit. Signed by the payer.

    Attributes:
        channel: The channel's id.
        amount: The amount to add in minor units, from 1 to 2**128 - 1.
    """

    KIND = Kind.TOP_UP
    LAYOUT = Head(channel=id_at(8), amount=u128_at(24))
    BOOKED = Booking.PENDING
    SAID: ClassVar[Said] = {"": "topped up channel"}
    SIGNERS = signed_by(Scope.OWNER, Scope.SPEND)
    HISTORY_TAG = 10

    channel: ChannelId
    amount: int

    def _check(self) -> None:
        require(self.amount > 0, Code.ZERO_AMOUNT, "the top-up amount must be greater than zero")


@dataclass(frozen=True, slots=True)
class Voucher(Record):
    """Redeems a voucher that the payer signed. The record is signed by the payee.

    Attributes:
        channel: The channel's id.
        cumulative: The channel's running total, including earlier vouchers; at least 1.
        commitment: A 24-byte commitment, signed by the payer, to the usage being paid for.
        signature: The signature by the channel's key; see `vouchers.sign_voucher`.
    """

    KIND = Kind.VOUCHER
    LAYOUT = Head(
        channel=id_at(8),
        cumulative=u128_at(24),
        commitment=bytes_at(40, 24),
        signature=bytes_at(64, 64),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "redeemed voucher"}
    SIGNERS = signed_by(Scope.OWNER, Scope.METER)
    HISTORY_TAG = 11

    channel: ChannelId
    cumulative: int
    commitment: bytes
    signature: Signature

    def _check(self) -> None:
        require(
            self.cumulative > 0,
            Code.ZERO_AMOUNT,
            "the voucher's cumulative amount must be greater than zero",
        )


@dataclass(frozen=True, slots=True)
class ChannelClose(Record):
    """Closes a channel. If the payee signs, it closes at once. If the payer signs, the payee first
    gets time to redeem vouchers.

    Attributes:
        channel: The channel's id.
    """

    KIND = Kind.CHANNEL_CLOSE
    LAYOUT = Head(channel=id_at(8))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "closed channel"}
    SIGNERS = signed_by(Scope.OWNER, Scope.SPEND, Scope.METER)
    HISTORY_TAG = 12

    channel: ChannelId
