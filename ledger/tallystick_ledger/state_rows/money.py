"""The state rows of accounts, holds and cross-ledger destinations."""

from dataclasses import dataclass
from enum import IntEnum, IntFlag

from tallystick_ledger.encoding.binary_layout import Layout, id_at, u16_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, Amount, HoldId, PrincipalId, TimestampNs, UnitId
from tallystick_ledger.records.destination import Destination, destination_at
from tallystick_ledger.records.kinds import ReserveMode
from tallystick_ledger.state_rows.base import Row, Table


class AccountFlags(IntFlag):
    """The type and status flags of an account."""

    NONE = 0
    ISSUANCE = 1
    FROZEN = 2
    CLOSED = 4
    GRANT = 8
    DEFERRED = 16
    SUSPENDED = 32


class HoldStatus(IntEnum):
    """The status of a hold. All statuses except OPEN are final."""

    OPEN = 1
    CAPTURED = 2
    RELEASED = 3
    EXPIRED = 4


@dataclass(frozen=True, slots=True)
class AccountRow(Row):
    """An account with its pending and posted totals, in minor units.

    Attributes:
        account: The account's id.
        owner: The principal that owns the account.
        unit: The account's unit.
        flags: The account's flags. A deferred unit's issuance account is not DEFERRED.
        credit_limit: How far below zero the balance may go.
        debits_pending: The amount reserved for outgoing payments.
        debits_posted: The total ever paid.
        credits_pending: The amount reserved for incoming payments.
        credits_posted: The total ever received.
    """

    TABLE = Table.ACCOUNT
    LAYOUT = Layout(
        136,
        account=id_at(0),
        owner=id_at(16),
        unit=id_at(32),
        flags=u16_at(48, AccountFlags),
        credit_limit=u128_at(56),
        debits_pending=u128_at(72),
        debits_posted=u128_at(88),
        credits_pending=u128_at(104),
        credits_posted=u128_at(120),
    )

    account: AccountId
    owner: PrincipalId
    unit: UnitId
    flags: AccountFlags = AccountFlags.NONE
    credit_limit: Amount = Amount(0)  # noqa: RUF009 - a number, as the next four
    debits_pending: Amount = Amount(0)  # noqa: RUF009
    debits_posted: Amount = Amount(0)  # noqa: RUF009
    credits_pending: Amount = Amount(0)  # noqa: RUF009
    credits_posted: Amount = Amount(0)  # noqa: RUF009

    @property
    def is_frozen(self) -> bool:
        """Whether the account is frozen by its owner or suspended by the operators."""
        return bool(self.flags & (AccountFlags.FROZEN | AccountFlags.SUSPENDED))

    @property
    def balance(self) -> int:
        """Posted credits minus posted debits. May be negative."""
        return self.credits_posted - self.debits_posted

    @property
    def available(self) -> int:
        """The amount that can be spent: balance plus credit limit minus pending debits.

        Negative only for issuance accounts.
        """
        return self.balance + self.credit_limit - self.debits_pending


@dataclass(frozen=True, slots=True)
class HoldRow(Row):
    """A hold: funds reserved for a payee, with the amount captured so far.

    Attributes:
        hold: The hold's id.
        payer_account: The account that pays.
        payee_account: The account that is paid. Its owner captures the hold.
        maximum: The total amount reserved.
        captured: The amount captured so far.
        expires_at_ns: The time at which uncaptured funds are released automatically.
        status: The hold's status.
        ended_at_ns: The time at which the hold stopped being open; 0 until then.
        created_at_ns: The timestamp of the RESERVE, from which the maximum lifetime counts.
        mode: How the hold is priced. All modes except FLAT have terms.
        is_taken: Whether the payee has taken the hold for a call. Since rules version 5.
    """

    TABLE = Table.HOLD
    LAYOUT = Layout(
        112,
        hold=id_at(0),
        payer_account=id_at(16),
        payee_account=id_at(32),
        maximum=u128_at(48),
        captured=u128_at(64),
        expires_at_ns=u64_at(80),
        status=u16_at(88, HoldStatus),
        mode=u16_at(90, ReserveMode),
        is_taken=u16_at(92, bool),
        ended_at_ns=u64_at(96),
        created_at_ns=u64_at(104),
    )

    hold: HoldId
    payer_account: AccountId
    payee_account: AccountId
    maximum: Amount
    captured: Amount
    expires_at_ns: TimestampNs
    status: HoldStatus
    ended_at_ns: TimestampNs
    created_at_ns: TimestampNs
    mode: ReserveMode = ReserveMode.FLAT
    is_taken: bool = False

    @property
    def has_expired(self) -> bool:
        """Whether the hold ended by its expiry, also if a late capture or release has followed."""
        return self.status is HoldStatus.EXPIRED or self.ended_at_ns >= self.expires_at_ns

    @property
    def is_open(self) -> bool:
        """Whether the hold's status is OPEN. The hold may already be past its expiry."""
        return self.status is HoldStatus.OPEN

    @property
    def rest(self) -> int:
        """The uncaptured amount, which is released when the hold closes."""
        return self.maximum - self.captured


@dataclass(frozen=True, slots=True)
class DestinationRow(Row):
    """The cross-ledger destination of a hold. It is pruned together with the hold.

    Attributes:
        hold: The hold's id.
        destination: The destination given in the RESERVE.
        delivered: The delivering transfer's sequence number from the CAPTURE; 0 without one.
    """

    TABLE = Table.DESTINATION
    LAYOUT = Layout(
        56, hold=id_at(0), destination=destination_at(16, is_optional=False), delivered=u64_at(48)
    )

    hold: HoldId
    destination: Destination
    delivered: int = 0
