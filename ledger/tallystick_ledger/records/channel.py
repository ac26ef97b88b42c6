"""Records of channels: CHANNEL deposits, VOUCHER redeems, TOP_UP adds, CHANNEL_CLOSE ends.

A channel pays for a stream of usage with signatures instead of records: the payer hands the payee
a voucher for the sum so far whenever it has grown, and the payee redeems the last one alone. Making
and checking vouchers is in `tallystick_ledger.signing.vouchers`. Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.layout import bytes_at, id_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, ChannelId, PublicKey, Signature
from tallystick_ledger.records.base import Head, Record, require, require_payment
from tallystick_ledger.records.kinds import Booking, Flags, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class Channel(Record):
    """Deposits money of the payer for vouchers of the payee. Signed by the payer.

    Attributes:
        payer_account: The account that pays.
        payee_account: The account that is paid; its owner redeems vouchers.
        deposit: 1 to 2**128 - 1, in the unit's smallest step.
        challenge_ns: How long the payee may still redeem once the payer closes; at least a second.
        key: The key that signs the vouchers, of the payer's principal, with scope CHANNEL.
        reference: The caller's own number, free; not 0 with `unique`.
        unique: Refuse it if the reference was used within the ledger's window.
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
    SAID: ClassVar[Said] = {"": "opened channel", "payee": "was opened channel"}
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
        # The genesis has the upper bound; see `spec.channels`.
        long_enough = self.challenge_ns >= limits.MIN_CHALLENGE_NS
        require(long_enough, Code.BAD_FIELD, "the challenge period is below a second")


@dataclass(frozen=True, slots=True)
class TopUp(Record):
    """Adds to the deposit of an open channel. Signed by the payer.

    Attributes:
        channel: The channel, by the id that its CHANNEL derived.
        amount: 1 to 2**128 - 1, in the unit's smallest step.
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
        require(self.amount > 0, Code.ZERO_AMOUNT, "the amount is zero")


@dataclass(frozen=True, slots=True)
class Voucher(Record):
    """Redeems a voucher. Signed by the payee; what is inside was signed by the payer.

    Attributes:
        channel: The channel, by the id that its CHANNEL derived.
        cumulative: What the channel pays so far, earlier vouchers included; at least 1.
        commitment: 24 bytes, signed by the payer, that commit to what the amount is for.
        signature: Signature of the channel's key; see `vouchers.sign_voucher`.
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
        require(self.cumulative > 0, Code.ZERO_AMOUNT, "the cumulative amount is zero")


@dataclass(frozen=True, slots=True)
class ChannelClose(Record):
    """Closes a channel: the payee's at once, the payer's after the challenge period.

    Attributes:
        channel: The channel, by the id that its CHANNEL derived.
    """

    KIND = Kind.CHANNEL_CLOSE
    LAYOUT = Head(channel=id_at(8))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "closed channel"}
    SIGNERS = signed_by(Scope.OWNER, Scope.SPEND, Scope.METER)
    HISTORY_TAG = 12

    channel: ChannelId
