"""The account that pays a payout file."""

import re
from dataclasses import dataclass
from typing import Final

from tallystick.texts.hexadecimal import digits_of
from tallystick_cli.support.address_book import AddressBook
from tallystick_cli.support.amount_files.cells import FileUnit
from tallystick_ledger.ids import AccountId

_ACCOUNT: Final = re.compile(r"[0-9a-fA-F]{32}|[A-Za-z][\w.-]*\.[A-Za-z]{3,4}")


@dataclass(frozen=True, slots=True)
class Payer:
    account: AccountId
    unit: FileUnit

    @property
    def book(self) -> AddressBook:
        """The address book that names the payees."""
        return self.unit.book

    def format(self, amount: int) -> str:
        return self.unit.format(amount)

    def may_be_account(self, cell: str) -> bool:
        """Whether a cell is in the address book, or looks like an ID or like `carol.usd`."""
        return cell in self.book.accounts or bool(
            _ACCOUNT.fullmatch(cell) or _ACCOUNT.fullmatch(digits_of(cell))
        )
