"""Resolves hex IDs and address book names in the client's arguments.

Client methods accept IDs as bytes, hex strings or names. The address book is reloaded when its file
changes, so programs and CLI commands always agree on names.
"""

import asyncio
import threading
from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Protocol, TypeAlias, TypeVar

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.address_book import (
    FILE_NAME,
    AccountEntry,
    AddressBook,
    UnitEntry,
    account_name_for,
    load_book,
)
from tallystick.texts.amounts import format_amount, parse_amount, symbols_in
from tallystick.texts.hexadecimal import bytes_of, digits_of
from tallystick_ledger.ids import AccountId, PrincipalId, UnitId

_Id = TypeVar("_Id", bound=bytes)


class HasPrincipal(Protocol):
    @property
    def principal(self) -> PrincipalId:
        """The principal's ID."""


Party: TypeAlias = PrincipalId | str | HasPrincipal


@dataclass(frozen=True, slots=True)
class _NamedCustomer:
    name: str
    principal: PrincipalId
    account: AccountEntry

    @property
    def account_name(self) -> str:
        return account_name_for(self.name, self.account.unit)

    def fits(self, book: AddressBook) -> bool:
        """Whether neither of its names means somebody else."""
        return (
            book.principals.get(self.name, self.principal) == self.principal
            and book.accounts.get(self.account_name, self.account).id == self.account.id
        )


class NamedIds:
    """Resolves names and hex strings to IDs, using the client's address book."""

    def __init__(self, directory: Path | None) -> None:
        """Uses the address book in `directory`, or none if it is None."""
        self._book = AddressBook((directory or Path()) / FILE_NAME)
        self._directory = directory
        self._unsaved: list[_NamedCustomer] = []
        self._saving = threading.Lock()
        self.created_units: dict[str, UnitEntry] = {}
        self._learned: dict[str, UnitEntry] = {}

    @property
    def directory(self) -> Path | None:
        return self._directory

    @property
    def book(self) -> AddressBook:
        """The address book, reloaded whenever its file changes.

        Raises:
            ConfigurationError: The file is corrupt.
        """
        # A running save is about to supply the new file's contents.
        if self._directory is not None and not self._saving.locked() and self._book.is_stale:
            self._book = load_book(self._directory)
            self.learn_units({})
        return self._book

    def learn_units(self, units: Mapping[str, UnitEntry]) -> None:
        """Adds units that were read from the ledger, without saving them."""
        self._learned |= units
        for book in filter(None, (self._book, self._book.before)):
            book.units = self._learned | book.units

    def _learn_created(self, text: str) -> None:
        """Adds the units that this client has created, once a text names them."""
        if self.created_units and (named := self.created_units.keys() & {text, *symbols_in(text)}):
            self.learn_units({each: self.created_units[each] for each in named})

    @property
    def known(self) -> AddressBook:
        """The address book to use in error messages. It is empty if the file is corrupt."""
        try:
            return self.book
        except ConfigurationError:
            return AddressBook(self._book.path)

    def account(self, account: AccountId | str) -> AccountId:
        """Resolves an account's name or hex ID.

        Raises:
            InvalidArgument: The string is neither an ID nor a name in the address book.
        """
        return self.book.account(account) if isinstance(account, str) else account

    def accounts(self, accounts: Iterable[AccountId | str]) -> list[AccountId]:
        return [self.account(account) for account in accounts]

    def unit(self, unit: UnitId | str) -> UnitId:
        if not isinstance(unit, str):
            return unit
        self._learn_created(unit)
        return self.book.unit(unit)

    def principal(self, principal: Party) -> PrincipalId:
        if isinstance(principal, str):
            return self.book.principal(principal)
        return principal if isinstance(principal, bytes) else principal.principal

    async def note_customer(
        self, name: str, customer: HasPrincipal, account: AccountId, unit: UnitId
    ) -> None:
        """Adds a customer's principal and account to the address book.

        Concurrent calls share one write of the file.

        Raises:
            InvalidArgument: The client has no address book, or the name is already taken.
            ConfigurationError: The file cannot be written.
        """
        if self._directory is None:
            raise InvalidArgument(
                "Cannot save the name: a client without a profile has no address book.",
                advice="Omit `name`.",
            )
        entry = AccountEntry(account, self.book.symbol(unit))
        named = _NamedCustomer(name, customer.principal, entry)
        self._unsaved.append(named)
        await asyncio.to_thread(self._save_customers)
        if not named.fits(self._book):
            raise InvalidArgument(
                f"In the address book, {name} or {named.account_name} is somebody else.",
                advice="Call `onboard` again with the same directory and another name.",
            )

    def _save_customers(self) -> None:
        """Saves the waiting names that are free. Other threads go on reading the old book."""
        with self._saving:
            batch, old = [*self._unsaved], self._book
            if not batch:
                return
            book = replace(old.copy(), before=old.before, stored=old.stored)
            for each in batch:
                if each.fits(book):
                    book.principals[each.name] = each.principal
                    book.accounts[each.account_name] = each.account
            with suppress(InvalidArgument):  # each caller checks its own names
                book.save()
            self._book = book
            self.learn_units({})
            del self._unsaved[: len(batch)]

    def plain(self, kind: Callable[[bytes], _Id], value: _Id | str) -> _Id:
        """Converts a hex string to an ID of type `kind`, and returns bytes unchanged.

        Raises:
            InvalidArgument: The string is not valid hex.
        """
        if not isinstance(value, str):
            return value
        try:
            return kind(bytes.fromhex(digits_of(value)))
        except ValueError:
            raise InvalidArgument(
                f"Invalid id: {value!r}.", advice="Expected hexadecimal digits."
            ) from None

    def account_text(self, account: AccountId | None) -> str:
        """Describes an account for the start of an error message."""
        return (
            "The account" if account is None else f"The account {self.known.account_name(account)}"
        )

    def write_known(self, amount: int, unit: UnitId | None, accounts: Container[AccountId]) -> str:
        """Formats an amount in `unit`, or else in the unit of one of `accounts`. Returns "" if the
        address book has neither unit.
        """
        book = self.known
        symbols = ["" if unit is None else book.symbol(unit)]
        symbols += [entry.unit for entry in book.accounts.values() if entry.id in accounts]
        known = next((symbol for symbol in symbols if symbol in book.units), None)
        return "" if known is None else format_amount(amount, known, book.units[known].exponent)

    def read_amount(self, text: str) -> int:
        """Parses an amount such as `12.50 USD` and returns it in minor units.

        Raises:
            InvalidArgument: The text is malformed, or its unit is not in the address book.
        """
        self._learn_created(text)
        return parse_amount(text, self.book.exponents).steps

    def write_amount(self, steps: int, unit: UnitId | str) -> str:
        """Formats an amount in minor units, such as `12.50 USD`."""
        return format_amount(steps, *self.decimals(unit))

    def decimals(self, unit: UnitId | str) -> tuple[str, int]:
        """Returns a unit's symbol and number of decimals.

        Raises:
            InvalidArgument: The unit is not in the address book.
        """
        book, text = self.book, unit if isinstance(unit, str) else unit.hex()
        self._learn_created(text)
        symbol = text if text in book.units else book.symbol(UnitId(bytes_of(text)))
        if not symbol:
            raise InvalidArgument(
                f"The unit {text} is not in the address book, so its number of decimals is "
                "unknown.",
                advice="Add it: tallystick unit add.",
            )
        return symbol, book.units[symbol].exponent
