"""Rows of accounts and holds."""

from dataclasses import dataclass
from enum import IntEnum, IntFlag

from tallystick_ledger.encoding.layout import Layout, id_at, u16_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, Amount, HoldId, PrincipalId, TimestampNs, UnitId
from tallystick_ledger.records.destination import Destination, destination_at
from tallystick_ledger.records.kinds import ReserveMode
from tallystick_ledger.state_rows.base import Row, Table


class AccountFlags(IntFlag):
    """What an account is."""

    NONE = 0
    ISSUANCE = 1
    FROZEN = 2
    CLOSED = 4
    GRANT = 8
    DEFERRED = 16
    SUSPENDED = 32


class HoldStatus(IntEnum):
    """The status of a hold. All but OPEN are ends."""

    OPEN = 1
    CAPTURED = 2
    RELEASED = 3
    EXPIRED = 4


@dataclass(frozen=True, slots=True)
class AccountRow(Row):
    """An account and its four columns, in the unit's smallest step.

    Attributes:
        account: Its id.
        owner: The principal that owns it.
        unit: Its unit.
        flags: Its flags. The issuance account of a deferred unit is not DEFERRED.
        credit_limit: How far it may go below zero.
        debits_pending: Pinned by open holds that it pays.
        debits_posted: Paid, ever.
        credits_pending: Promised by open holds that pay it.
        credits_posted: Received, ever.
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
        """Whether money may neither leave nor reach it for the time being."""
        return bool(self.flags & (AccountFlags.FROZEN | AccountFlags.SUSPENDED))

    @property
    def balance(self) -> int:
        """What it has received less what it has paid: below zero where it is in debt."""
        return self.credits_posted - self.debits_posted

    @property
    def available(self) -> int:
        """What it can spend now: money on hold counts as spent. Below zero for issuance only."""
        return self.balance + self.credit_limit - self.debits_pending


@dataclass(frozen=True, slots=True)
class HoldRow(Row):
    """Money pinned for a payee.

    Attributes:
        hold: Its id.
        payer_account: The account that pays.
        payee_account: The account that is paid; its owner captures.
        maximum: What is pinned at most.
        captured: What it has paid so far.
        expires_at_ns: The time at which the rest returns by itself.
        status: Its status.
        ended_at_ns: The time of its end; 0 while open.
        created_at_ns: Time of its RESERVE, from which its longest life counts.
        mode: How it is priced. All but FLAT have terms.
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

    @property
    def is_open(self) -> bool:
        """Whether it can still pay, as far as its status says."""
        return self.status is HoldStatus.OPEN

    @property
    def rest(self) -> int:
        """What it can still pay while it is open; what it freed when it ended."""
        return self.maximum - self.captured


@dataclass(frozen=True, slots=True)
class DestinationRow(Row):
    """Says whom the payee of a hold is to pay on another ledger. It is forgotten with the hold.

    Attributes:
        hold: The hold.
        destination: As in its RESERVE.
        delivered: As in its CAPTURE; 0 without one.
    """

    TABLE = Table.DESTINATION
    LAYOUT = Layout(
        56, hold=id_at(0), destination=destination_at(16, is_optional=False), delivered=u64_at(48)
    )

    hold: HoldId
    destination: Destination
    delivered: int = 0
