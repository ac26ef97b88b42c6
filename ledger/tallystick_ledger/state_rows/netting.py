"""The state rows for netting debts in deferred units."""

from dataclasses import dataclass
from enum import IntEnum

from tallystick_ledger.encoding.binary_layout import Layout, id_at, u16_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, Amount, SequenceNumber, TimestampNs, UnitId
from tallystick_ledger.state_rows.base import Row, Table


class MemberStatus(IntEnum):
    """The status of a netting member."""

    JOINED = 1
    FAILED = 2  # until it has paid its debts and joins again


class WindowStatus(IntEnum):
    """The status of a netting window that is no longer open."""

    CLOSED = 1
    SETTLED = 2


@dataclass(frozen=True, slots=True)
class DeferredUnitRow(Row):
    """The settlement unit and open netting window of a deferred unit.

    Attributes:
        unit: The deferred unit.
        settlement_unit: The unit in which net positions are paid.
        open_window: The number of the open window, starting at 1.
        opened_at: The sequence number of the UNIT or WINDOW_CLOSE that opened that window.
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
    """An account that takes part in its deferred unit's netting.

    Attributes:
        account: The member's account in the deferred unit.
        settlement_account: The account that pays or receives the net position.
        maximum_debit: The debt limit from the last JOIN; 0 after a default.
        status: The member's status.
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
    """The most that an account may owe in netting, as approved by the deferred unit's issuer.

    Attributes:
        account: The account in the deferred unit.
        maximum_debit: The highest debt limit that a JOIN may request.
    """

    TABLE = Table.ADMISSION
    LAYOUT = Layout(32, account=id_at(0), maximum_debit=u128_at(16))

    account: AccountId
    maximum_debit: Amount


@dataclass(frozen=True, slots=True)
class WindowRow(Row):
    """A closed or settled netting window.

    Attributes:
        unit: The deferred unit.
        window: The window's number.
        status: The window's status.
        closed_at_ns: The timestamp of the WINDOW_CLOSE.
        settled_at_ns: The timestamp of the SETTLE; 0 until then.
        gross: The sum of all debts before netting; 0 until settled.
        moved: The total paid in the settlement unit; 0 until settled.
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
    """The gross debt of one member to another in an unsettled netting window.

    Attributes:
        unit: The deferred unit.
        window: The number of the open or closed window.
        debtor_account: The account that paid in the deferred unit, and so owes the amount.
        creditor_account: The account that is owed the amount.
        amount: The debt; at least 1.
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
