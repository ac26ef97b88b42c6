"""The record that sets or removes a spending limit.

Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import bytes_at, id_at, u8_at, u128_at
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
    """Sets or removes a spending limit. Signed by an OWNER key, or by a SPEND key if it only
    tightens a limit.

    Attributes:
        target: The type of subject that is limited.
        window: The period over which spending is counted. HELD and PAYEE require each other.
        subject: 32 bytes: a key, a zero-padded principal or account id, or the payer's and payee's
            account ids. See `of_key`, `of_one` and `of_pair`.
        unit: The unit in which spending is counted.
        amount: The maximum per window; 0 blocks all spending. Must be 0 for END.
        zone: The time zone that defines days and months; zero for UTC and for other windows.
        operation: SET creates or replaces the limit, and END removes it.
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
    SAID: ClassVar[Said] = {"SET": "set limit", "END": "removed limit"}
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
        require(
            is_held == of_payee,
            Code.BAD_FIELD,
            "the HELD window and the PAYEE target can only be used together",
        )
        has_days = self.window in (LimitWindow.DAY, LimitWindow.MONTH)
        require(
            has_days or self.zone == NO_ID,
            Code.BAD_FIELD,
            "a time zone is only allowed for DAY and MONTH limits",
        )
        is_end = self.operation is LimitOperation.END
        of_end = self.amount == 0 and self.zone == NO_ID
        require(
            of_end or not is_end,
            Code.BAD_FIELD,
            "removing a limit (END) must not specify an amount or a time zone",
        )
        first, second = self.subject[: limits.ID_BYTES], self.subject[limits.ID_BYTES :]
        is_one = self.target in (LimitTarget.ACCOUNT, LimitTarget.PRINCIPAL)
        require(
            not is_one or second == NO_ID,
            Code.BAD_FIELD,
            "the subject of an account or principal limit must be a 16-byte id padded with zeros",
        )
        require(
            not of_payee or first != second,
            Code.BAD_FIELD,
            "the payer and payee accounts of a PAYEE limit must differ",
        )

    def case(self, _signing_key: PublicKey, /) -> str:
        """Returns the name of the `SIGNERS` entry that applies, which depends on whether the limit
        is on a key.
        """
        return "of target KEY" if self.target is LimitTarget.KEY else "of other targets"

    @staticmethod
    def of_key(key: PublicKey) -> bytes:
        """Returns the `subject` for a limit on a key."""
        return key

    @staticmethod
    def of_one(owner: AccountId | PrincipalId) -> bytes:
        """Returns the `subject` for a limit on an account or principal."""
        return owner + NO_ID

    @staticmethod
    def of_pair(payer_account: AccountId, payee_account: AccountId) -> bytes:
        """Returns the `subject` for a limit on one payer account's holds for one payee."""
        return payer_account + payee_account
