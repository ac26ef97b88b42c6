"""Rows of netting: deferred units, their members, their windows, and who owes whom how much."""

from dataclasses import dataclass
from enum import IntEnum

from tallystick_ledger.encoding.layout import Layout, id_at, u16_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, Amount, SequenceNumber, TimestampNs, UnitId
from tallystick_ledger.state_rows.base import Row, Table


class MemberStatus(IntEnum):
    """The status of a member."""

    JOINED = 1
    FAILED = 2  # until it owes nothing and joins again


class WindowStatus(IntEnum):
    """The status of a window that is no longer open."""

    CLOSED = 1
    SETTLED = 2


@dataclass(frozen=True, slots=True)
class DeferredUnitRow(Row):
    """A unit of obligations, and the window that collects them.

    Attributes:
        unit: The deferred unit.
        settlement_unit: In which net positions are paid.
        open_window: Number of the window that collects what is posted now, from 1.
        opened_at: Sequence number of the UNIT or WINDOW_CLOSE that opened it.
    """

    TABLE = Table.DEFERRED_UNIT
    LAYOUT = Layout(
        48,
        unit=id_at(0),
        settlement_unit=id_at(16),
        open_window=u64_at(32),
        opened_at=u64_at(40),
    )

    unit: UnitId
    settlement_unit: UnitId
    open_window: int
    opened_at: SequenceNumber


@dataclass(frozen=True, slots=True)
class MemberRow(Row):
    """An account that takes part in netting.

    Attributes:
        account: In the deferred unit.
        settlement_account: Pays and is paid in the settlement unit.
        maximum_debit: That of its last JOIN; 0 once it failed.
        status: Its status.
    """

    TABLE = Table.MEMBER
    LAYOUT = Layout(
        56,
        account=id_at(0),
        settlement_account=id_at(16),
        maximum_debit=u128_at(32),
        status=u16_at(48, MemberStatus),
    )

    account: AccountId
    settlement_account: AccountId
    maximum_debit: Amount
    status: MemberStatus = MemberStatus.JOINED


@dataclass(frozen=True, slots=True)
class AdmissionRow(Row):
    """How much an account of a deferred unit may owe, as the unit's issuer has decided.

    Attributes:
        account: In the deferred unit.
        maximum_debit: The highest that its JOIN can ask for.
    """

    TABLE = Table.ADMISSION
    LAYOUT = Layout(32, account=id_at(0), maximum_debit=u128_at(16))

    account: AccountId
    maximum_debit: Amount


@dataclass(frozen=True, slots=True)
class WindowRow(Row):
    """A window that was cut off.

    Attributes:
        unit: The deferred unit.
        window: Its number.
        status: Its status.
        closed_at_ns: Timestamp of its WINDOW_CLOSE.
        settled_at_ns: Timestamp of its SETTLE; 0 before.
        gross: What its pairs added up to when it was settled; 0 before.
        moved: What was paid in the settlement unit; 0 before.
    """

    TABLE = Table.WINDOW
    KEY_FIELDS = 2
    LAYOUT = Layout(
        80,
        unit=id_at(0),
        window=u64_at(16),
        status=u16_at(24, WindowStatus),
        closed_at_ns=u64_at(32),
        settled_at_ns=u64_at(40),
        gross=u128_at(48),
        moved=u128_at(64),
    )

    unit: UnitId
    window: int
    status: WindowStatus
    closed_at_ns: TimestampNs
    settled_at_ns: TimestampNs = TimestampNs(0)  # noqa: RUF009 - a number, as the next two
    gross: Amount = Amount(0)  # noqa: RUF009
    moved: Amount = Amount(0)  # noqa: RUF009


@dataclass(frozen=True, slots=True)
class PairRow(Row):
    """What one account paid another in a window that is not settled.

    Attributes:
        unit: The deferred unit.
        window: The open or the closed one.
        debtor_account: The account that paid in the deferred unit, and owes it.
        creditor_account: The account that was paid.
        amount: At least 1.
    """

    TABLE = Table.PAIR
    KEY_FIELDS = 4
    LAYOUT = Layout(
        72,
        unit=id_at(0),
        window=u64_at(16),
        debtor_account=id_at(24),
        creditor_account=id_at(40),
        amount=u128_at(56),
    )

    unit: UnitId
    window: int
    debtor_account: AccountId
    creditor_account: AccountId
    amount: Amount
