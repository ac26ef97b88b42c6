"""Converts arguments to ids: bytes, hexadecimal digits, or names of the address book.

Client methods accept all three forms. The address book is read again when its file has changed, so
names mean the same to programs and commands.
"""

from collections.abc import Callable, Container, Iterable
from pathlib import Path
from typing import Protocol, TypeAlias, TypeVar

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.address_book import AccountEntry, AddressBook, load_book
from tallystick.texts.amounts import format_amount, parse_amount
from tallystick.texts.hexadecimal import bytes_of, digits_of
from tallystick_ledger.ids import AccountId, PrincipalId, UnitId

_Id = TypeVar("_Id", bound=bytes)


class HasPrincipal(Protocol):
    """An object with a principal, such as a signer."""

    @property
    def principal(self) -> PrincipalId:
        """Its id."""


Party: TypeAlias = PrincipalId | str | HasPrincipal
_Stamp: TypeAlias = tuple[int, int, int]


class NamedIds:
    """Returns ids for a client's arguments."""

    def __init__(self, directory: Path | None) -> None:
        """Reads nothing yet; `directory` has the address book, None for no book."""
        self._book = AddressBook(Path() if directory is None else directory)
        self._directory = directory
        self._stamp: _Stamp | None = None

    @property
    def directory(self) -> Path | None:
        """Where the address book is; None for no book."""
        return self._directory

    @property
    def book(self) -> AddressBook:
        """The current address book; empty if there is none.

        Raises:
            ConfigurationError: The file is damaged.
        """
        if self._directory is None:
            return self._book
        stamp = _stamp(self._book.path) if self._stamp else None
        if stamp is None or stamp != self._stamp:
            self._book = load_book(self._directory)
            self._stamp = _stamp(self._book.path)
        return self._book

    @property
    def known(self) -> AddressBook:
        """The address book for messages: empty if its file is damaged, which has its own error."""
        try:
            return self.book
        except ConfigurationError:
            return AddressBook(self._book.path)

    def account(self, account: AccountId | str) -> AccountId:
        """Returns an account's id.

        Raises:
            InvalidArgument: The text is no id, and no name in the address book.
        """
        return self.book.account(account) if isinstance(account, str) else account

    def accounts(self, accounts: Iterable[AccountId | str]) -> list[AccountId]:
        """Returns the ids of several accounts; as `account`."""
        return [self.account(account) for account in accounts]

    def unit(self, unit: UnitId | str) -> UnitId:
        """Returns a unit's id; as `account`."""
        return self.book.unit(unit) if isinstance(unit, str) else unit

    def principal(self, principal: Party) -> PrincipalId:
        """Returns a principal's id; like `account`, but also accepts a signer."""
        if isinstance(principal, str):
            return self.book.principal(principal)
        return principal if isinstance(principal, bytes) else principal.principal

    def note_customer(
        self, name: str, customer: HasPrincipal, account: AccountId, unit: UnitId
    ) -> None:
        """Adds a customer and its account to the address book.

        Raises:
            InvalidArgument: There is no book, or the name belongs to somebody else.
            ConfigurationError: The file cannot be written.
        """
        if self._directory is None:
            raise InvalidArgument(
                "A client without a profile has no address book.", advice="Leave `name` out."
            )
        book = self.book
        symbol = book.symbol(unit)
        book.principals[name] = customer.principal
        book.accounts[f"{name}.{symbol.lower()}" if symbol else name] = AccountEntry(
            account, symbol
        )
        book.save()

    def plain(self, kind: Callable[[bytes], _Id], value: _Id | str) -> _Id:
        """Returns the id of an object without names in the address book, such as a hold.

        Raises:
            InvalidArgument: The text is not an id.
        """
        if not isinstance(value, str):
            return value
        try:
            return kind(bytes.fromhex(digits_of(value)))
        except ValueError:
            raise InvalidArgument(
                f"{value!r} is not an id.", advice="Ids are written in hexadecimal digits."
            ) from None

    def account_text(self, account: AccountId | None) -> str:
        """Names an account in a message, by its name or id."""
        return (
            "The account" if account is None else f"The account {self.known.account_name(account)}"
        )

    def write_known(self, amount: int, unit: UnitId | None, accounts: Container[AccountId]) -> str:
        """Writes an amount of this unit, or of these accounts' unit; empty if neither is known."""
        book = self.known
        symbols = ["" if unit is None else book.symbol(unit)]
        symbols += [entry.unit for entry in book.accounts.values() if entry.id in accounts]
        known = next((symbol for symbol in symbols if symbol in book.units), None)
        return "" if known is None else format_amount(amount, known, book.units[known].exponent)

    def read_amount(self, text: str) -> int:
        """Reads an amount such as `12.50 USD`; returns it in the unit's smallest step.

        Raises:
            InvalidArgument: It is not an amount, or of a unit that is not in the address book.
        """
        return parse_amount(text, self.book.exponents).steps

    def write_amount(self, steps: int, unit: UnitId | str) -> str:
        """Writes an amount for people, such as `12.50 USD`; raises what `decimals` does."""
        return format_amount(steps, *self.decimals(unit))

    def decimals(self, unit: UnitId | str) -> tuple[str, int]:
        """Returns a unit's symbol and decimal places.

        Raises:
            InvalidArgument: The unit is not in the address book.
        """
        book, text = self.book, unit if isinstance(unit, str) else unit.hex()
        symbol = text if text in book.units else book.symbol(UnitId(bytes_of(text)))
        if not symbol:
            raise InvalidArgument(
                f"The unit {text} is not in the address book, which knows its decimals.",
                advice="Add it: tallystick unit add.",
            )
        return symbol, book.units[symbol].exponent


def _stamp(path: Path) -> _Stamp | None:
    """What changes when a file is written; None where there is none."""
    try:
        stat = path.stat()
    except OSError:
        return None
    return stat.st_ino, stat.st_mtime_ns, stat.st_size
