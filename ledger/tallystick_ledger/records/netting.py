"""Records for netting the debts in a deferred unit.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import bytes_at, id_at, u64_at, u128_at
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by


def _require_window(window: int) -> None:
    require(window > 0, Code.BAD_FIELD, "the netting window number must be at least 1")


@dataclass(frozen=True, slots=True)
class Join(Record):
    """Enrolls an account in netting, or changes its netting terms. Signed by the account's owner.

    Attributes:
        account: The member's account in the deferred unit.
        settlement_account: The same owner's account in the settlement unit, for net payments.
        maximum_debit: How far below zero the account may go; at most 2**80.
    """

    KIND = Kind.JOIN
    LAYOUT = Head(account=id_at(8), settlement_account=id_at(24), maximum_debit=u128_at(40))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "joined netting"}
    SIGNERS = signed_by(Scope.OWNER)
    ACCOUNTS = ("account", "settlement_account")
    HISTORY_TAG = 44

    account: AccountId
    settlement_account: AccountId
    maximum_debit: int

    def _check(self) -> None:
        require(
            self.maximum_debit <= limits.MAX_DEBIT,
            Code.BAD_FIELD,
            "the maximum debit must not exceed 2**80",
        )
        require(
            self.account != self.settlement_account,
            Code.SELF_TRANSFER,
            "the settlement account must differ from the netting account",
        )


@dataclass(frozen=True, slots=True)
class WindowClose(Record):
    """Closes a netting window and opens the next. Signed by the unit's issuer.

    Attributes:
        unit: The deferred unit.
        window: The number of the open window, starting at 1.
    """

    KIND = Kind.WINDOW_CLOSE
    LAYOUT = Head(unit=id_at(8), window=u64_at(24))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "closed netting window"}
    SIGNERS = signed_by(Scope.OWNER)
    HISTORY_TAG = 45

    unit: UnitId
    window: int

    def _check(self) -> None:
        _require_window(self.window)


@dataclass(frozen=True, slots=True)
class Settle(Record):
    """Atomically pays all net positions of a closed window. Signed by the unit's issuer.

    Attributes:
        unit: The deferred unit.
        window: The number of the closed window.
        positions_hash: The hash of the expected net positions (`netting.positions_hash`).
    """

    KIND = Kind.SETTLE
    LAYOUT = Head(unit=id_at(8), window=u64_at(24), positions_hash=bytes_at(40, 32))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "settled netting"}
    SIGNERS = signed_by(Scope.OWNER)
    HISTORY_TAG = 46

    unit: UnitId
    window: int
    positions_hash: bytes

    def _check(self) -> None:
        _require_window(self.window)


@dataclass(frozen=True, slots=True)
class Fail(Record):
    """Excludes a defaulting member from a closed window. Signed by the unit's issuer.

    Attributes:
        unit: The deferred unit.
        window: The number of the closed window.
        account: The member's account in the deferred unit.
    """

    KIND = Kind.FAIL
    LAYOUT = Head(unit=id_at(8), window=u64_at(24), account=id_at(40))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "failed member"}
    SIGNERS = signed_by(Scope.OWNER)
    ACCOUNTS = ("unit", "account")
    HISTORY_TAG = 47

    unit: UnitId
    window: int
    account: AccountId

    def _check(self) -> None:
        _require_window(self.window)
