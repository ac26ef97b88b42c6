"""The address book: names for ids, on this machine only.

The ledger knows ids; people want `alice` and `USD`. `tallystick-book.json`, beside the profile,
holds what this machine's commands have registered or added (`unit add`, `account add`): units
with their decimals, accounts with their unit, principals. It holds nothing secret, and nothing in
it is believed by the ledger. Commands and clients take these names wherever they take ids.

Commands may run at the same time. Each reads the book, works, and changes its copy;
`AddressBook.save` puts only what it changed into the file as it is by then. A name gets another
meaning only if that was asked for: payments to it would go elsewhere.
"""

import json
import re
from collections.abc import Collection, Container, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypeVar

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.hexadecimal import digits_of, id_advice
from tallystick.texts.text_files import locked, read_text, write_text
from tallystick_ledger.config.documents import did_you_mean, json_error, parse_json
from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.ids import AccountId, PrincipalId, UnitId
from tallystick_ledger.limits import ID_BYTES, MAX_UNIT_EXPONENT

FILE_NAME: Final = "tallystick-book.json"
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_HEX_ID: Final = re.compile(f"[0-9a-fA-F]{{{2 * ID_BYTES}}}")
_A: Final = {"unit": "a unit", "account": "an account", "principal": "a principal"}
_SECTIONS: Final = ("units", "accounts", "principals")


@dataclass(frozen=True, slots=True)
class UnitEntry:
    """A unit: its id and decimal places."""

    id: UnitId
    exponent: int


@dataclass(frozen=True, slots=True)
class AccountEntry:
    """An account: its id and its unit's symbol, empty where that is not known."""

    id: AccountId
    unit: str = ""


_Entry = TypeVar("_Entry", UnitEntry, AccountEntry, PrincipalId)


@dataclass(slots=True)
class AddressBook:
    """An address book; `save` writes what was changed in it.

    Attributes:
        path: Its file.
        units: By symbol.
        accounts: By name.
        principals: By name.
        before: The same as it was read, None for a new book.
    """

    path: Path
    units: dict[str, UnitEntry] = field(default_factory=dict)
    accounts: dict[str, AccountEntry] = field(default_factory=dict)
    principals: dict[str, PrincipalId] = field(default_factory=dict)
    before: "AddressBook | None" = field(default=None, repr=False, compare=False)

    @property
    def exponents(self) -> Mapping[str, int]:
        """Decimal places of each unit, by symbol."""
        return {symbol: unit.exponent for symbol, unit in self.units.items()}

    def unit(self, text: str) -> UnitId:
        """Returns the unit with this symbol or id."""
        entry = self.units.get(text)
        return UnitId(_id(text, "unit", self.units)) if entry is None else entry.id

    def symbol(self, unit: UnitId) -> str:
        """Returns a unit's symbol, empty where it is not known."""
        return next((symbol for symbol, entry in self.units.items() if entry.id == unit), "")

    def account(self, text: str) -> AccountId:
        """Returns the account with this name or id."""
        entry = self.accounts.get(text)
        return AccountId(_id(text, "account", self.accounts)) if entry is None else entry.id

    def account_name(self, account: AccountId) -> str:
        """Returns an account's name, or its id where it has none."""
        names = (name for name, entry in self.accounts.items() if entry.id == account)
        return next(names, account.hex())

    def principal(self, text: str) -> PrincipalId:
        """Returns the principal with this name or id."""
        known = self.principals.get(text)
        return PrincipalId(_id(text, "principal", self.principals)) if known is None else known

    def principal_name(self, principal: PrincipalId) -> str:
        """Returns a principal's name, or its id where it has none."""
        names = (name for name, known in self.principals.items() if known == principal)
        return next(names, principal.hex())

    def save(self, *, replace: bool = False) -> None:
        """Writes what was changed since the book was read; what others wrote meanwhile stays.

        Args:
            replace: Whether a name in the file may get another meaning.

        Raises:
            InvalidArgument: It may not, and a name would. All other changes are written.
            ConfigurationError: The file cannot be read or written.
        """
        before = self.before or AddressBook(self.path)
        try:
            with locked(self.path):
                there = load_book(self.path.parent)
                taken = [
                    *_merge(there.units, before.units, self.units, replace=replace),
                    *_merge(there.accounts, before.accounts, self.accounts, replace=replace),
                    *_merge(there.principals, before.principals, self.principals, replace=replace),
                ]
                write_text(self.path, there.encode())
        except OSError as error:
            raise ConfigurationError(f"{self.path} cannot be written: {error.strerror}.") from error
        self.units, self.accounts, self.principals = there.units, there.accounts, there.principals
        self.before = there.copy()
        if taken:
            raise InvalidArgument(
                f"In the address book, {'; '.join(taken)}. Nothing was replaced.",
                advice="Note it under another name, or replace the entry: `add` with --replace.",
            )

    def copy(self) -> "AddressBook":
        """Returns a book with the same entries; changes of one do not show in the other."""
        return AddressBook(self.path, dict(self.units), dict(self.accounts), dict(self.principals))

    def encode(self) -> str:
        """Returns the file's text."""
        content = {
            "units": {
                symbol: {"id": unit.id.hex(), "exponent": unit.exponent}
                for symbol, unit in self.units.items()
            },
            "accounts": {
                name: {"id": account.id.hex(), "unit": account.unit}
                for name, account in self.accounts.items()
            },
            "principals": {name: value.hex() for name, value in self.principals.items()},
        }
        return json.dumps(content, indent=2) + "\n"


def load_book(directory: Path) -> AddressBook:
    """Reads the address book of a directory; there need not be one yet.

    Raises:
        ConfigurationError: The file is damaged.
    """
    path = directory / FILE_NAME
    if not path.exists():
        return AddressBook(path)
    text = read_text(path)
    try:
        book = _parse(path, text)
    except SavedTextError as error:
        raise ConfigurationError(
            f"{path} cannot be read: {error}.",
            advice="Correct it or remove it; ids are in the ledger.",
        ) from error
    book.before = book.copy()
    return book


def require_unused(name: str, names: Container[str]) -> None:
    """Checks, before something is registered, that the book can then note it under this name.

    Raises:
        InvalidArgument: The name is taken.
    """
    if name in names:
        raise InvalidArgument(
            f"{name} is in the address book already.", advice="Choose another name."
        )


def require_name(name: str) -> str:
    """Returns a name for the book.

    Raises:
        InvalidArgument: It looks like an id, or has characters that no name has.
    """
    if _HEX_ID.fullmatch(name):
        raise InvalidArgument(
            f"{name} is an id, not a name.", advice="Give the name first, then the id."
        )
    if not _NAME.fullmatch(name):
        raise InvalidArgument(
            f"{name!r} cannot be a name in the address book.",
            advice="Names have at most 64 letters a-z, digits, dots, dashes and underscores, "
            "and begin with a letter or digit.",
        )
    return name


def _merge(
    there: dict[str, _Entry],
    before: Mapping[str, _Entry],
    mine: Mapping[str, _Entry],
    *,
    replace: bool,
) -> list[str]:
    """Brings the changes from `before` to `mine` into `there`; says which names were taken."""
    taken = []
    for name, entry in mine.items():
        if entry == before.get(name):
            continue
        known = there.setdefault(name, entry)
        if _meaning(known) != _meaning(entry) and not replace:
            taken.append(f"{name} is {_meaning(known)}, not {_meaning(entry)}")
        elif _meaning(known) != _meaning(entry) or not _lacks_unit(entry):
            there[name] = entry
    for name in before.keys() - mine.keys():
        there.pop(name, None)
    return taken


def _meaning(entry: UnitEntry | AccountEntry | PrincipalId) -> str:
    """What a name stands for: an id, and a unit's decimals, which decide about amounts."""
    if isinstance(entry, UnitEntry):
        return f"{entry.id.hex()} with {entry.exponent} decimals"
    return entry.id.hex() if isinstance(entry, AccountEntry) else entry.hex()


def _lacks_unit(entry: UnitEntry | AccountEntry | PrincipalId) -> bool:
    return isinstance(entry, AccountEntry) and not entry.unit


def _id(text: str, what: str, names: Iterable[str]) -> bytes:
    plain = digits_of(text)
    if not _HEX_ID.fullmatch(plain):
        raise InvalidArgument(
            f"{text!r} is not {_A[what]} in the address book, and not an id"
            f"{did_you_mean(plain, names)}.",
            advice=id_advice(text),
        )
    return bytes.fromhex(plain)


def _parse(path: Path, text: str) -> AddressBook:
    """Reads the file's text.

    Raises:
        SavedTextError: It has another shape; says where.
    """
    book, sections = AddressBook(path), _object(text, (), parse_json(text), _SECTIONS)
    units, accounts, principals = (
        _object(text, (name,), sections.get(name, {})) for name in _SECTIONS
    )
    for symbol, value in units.items():
        keys = ("units", symbol)
        unit = _object(text, keys, value, ("id", "exponent"))
        exponent = unit.get("exponent")
        if type(exponent) is not int or not 0 <= exponent <= MAX_UNIT_EXPONENT:
            reason = f"must be a number from 0 to {MAX_UNIT_EXPONENT}"
            raise json_error(text, (*keys, "exponent"), reason)
        book.units[symbol] = UnitEntry(UnitId(_raw(text, (*keys, "id"), unit.get("id"))), exponent)
    for name, value in accounts.items():
        keys = ("accounts", name)
        account = _object(text, keys, value, ("id", "unit"))
        held = account.get("unit", "")
        if not isinstance(held, str):
            raise json_error(text, (*keys, "unit"), "must be a unit's symbol in quotes")
        raw = _raw(text, (*keys, "id"), account.get("id"))
        book.accounts[name] = AccountEntry(AccountId(raw), held.strip())
    for name, value in principals.items():
        book.principals[name] = PrincipalId(_raw(text, ("principals", name), value))
    return book


def _object(
    text: str, keys: tuple[str, ...], value: object, known: Collection[str] = ()
) -> dict[str, Any]:
    """Returns an object of the file. `known` are the keys that it may have; none for any."""
    if not isinstance(value, dict):
        raise json_error(text, keys, "must be an object: { }")
    for key in value:
        if known and key not in known:
            raise json_error(text, (*keys, key), f"is unknown{did_you_mean(key, known)}")
    return value


def _raw(text: str, keys: tuple[str, ...], value: object) -> bytes:
    plain = digits_of(value) if isinstance(value, str) else ""
    if not _HEX_ID.fullmatch(plain):
        raise json_error(text, keys, "must be an id: 32 hexadecimal digits in quotes")
    return bytes.fromhex(plain)
