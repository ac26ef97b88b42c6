"""LIMIT: what a key, an account, a principal may spend, or a payee keep on hold.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.layout import bytes_at, id_at, u8_at, u128_at
from tallystick_ledger.ids import NO_ID, AccountId, PrincipalId, PublicKey, UnitId, ZoneId
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import (
    Booking,
    Kind,
    LimitOperation,
    LimitTarget,
    LimitWindow,
    Said,
    Scope,
    Signers,
)


@dataclass(frozen=True, slots=True)
class Limit(Record):
    """Bounds what is spent of a unit, or ends such a bound. Signed by OWNER, to narrow by SPEND.

    Attributes:
        target: What the limit is for.
        window: The time over which it counts. HELD is for PAYEE, and PAYEE for HELD only.
        subject: 32 bytes: the key; or the principal or account and 16 zero bytes; or the payer's
            account and the payee's. See `of_key`, `of_one` and `of_pair`.
        unit: The unit that it counts.
        amount: The most in one window; 0 permits nothing. Also 0 with END.
        zone: The zone of its days and months; zero for UTC and for other windows.
        operation: SET replaces an earlier limit, END removes it.
    """

    KIND = Kind.LIMIT
    LAYOUT = Head(
        target=u8_at(6, LimitTarget),
        window=u8_at(7, LimitWindow),
        unit=id_at(8),
        zone=id_at(24),
        amount=u128_at(40),
        operation=u8_at(72, LimitOperation),
        subject=bytes_at(80, 32),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"SET": "set limit", "END": "ended limit"}
    SIGNERS: ClassVar[Signers] = {
        "of target KEY": frozenset({Scope.OWNER, Scope.SPEND}),
        "of other targets": frozenset({Scope.OWNER}),
    }

    target: LimitTarget
    window: LimitWindow
    subject: bytes
    unit: UnitId
    amount: int = 0
    zone: ZoneId = ZoneId(NO_ID)  # noqa: RUF009 - a constant
    operation: LimitOperation = LimitOperation.SET

    def _check(self) -> None:
        is_held = self.window is LimitWindow.HELD
        of_payee = self.target is LimitTarget.PAYEE
        require(is_held == of_payee, Code.BAD_FIELD, "HELD is for a payee, and nothing else is")
        has_days = self.window in (LimitWindow.DAY, LimitWindow.MONTH)
        require(has_days or self.zone == NO_ID, Code.BAD_FIELD, "a zone without days")
        is_end = self.operation is LimitOperation.END
        of_end = self.amount == 0 and self.zone == NO_ID
        require(of_end or not is_end, Code.BAD_FIELD, "END with an amount or a zone")
        first, second = self.subject[: limits.ID_BYTES], self.subject[limits.ID_BYTES :]
        is_one = self.target in (LimitTarget.ACCOUNT, LimitTarget.PRINCIPAL)
        require(not is_one or second == NO_ID, Code.BAD_FIELD, "16 bytes for an id")
        require(not of_payee or first != second, Code.BAD_FIELD, "one account pays itself")

    def case(self, _signing_key: PublicKey, /) -> str:
        """See `Record.case`."""
        return "of target KEY" if self.target is LimitTarget.KEY else "of other targets"

    @staticmethod
    def of_key(key: PublicKey) -> bytes:
        """Returns the subject of a limit of a key."""
        return key

    @staticmethod
    def of_one(owner: AccountId | PrincipalId) -> bytes:
        """Returns the subject of a limit of an account or a principal."""
        return owner + NO_ID

    @staticmethod
    def of_pair(payer_account: AccountId, payee_account: AccountId) -> bytes:
        """Returns the subject of a limit of what a payee keeps on hold of a payer."""
        return payer_account + payee_account
