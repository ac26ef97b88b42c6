"""The address book, which maps names to the IDs of units, accounts and principals.

`tallystick-book.json`, next to the profile, stores what local commands have registered or added
(`unit add`, `account add`): units with their decimals, accounts with their unit, and principals. It
contains no secrets, and the ledger never relies on it. Commands and clients accept these names
wherever they accept IDs. In a command, a `Source` checks the units against the ledger, and supplies
the signer's own names.

Commands can run concurrently. Each changes its own copy, and `AddressBook.save` merges only those
changes into the current file. A name is reassigned only on explicit request, because that would
redirect payments.
"""

import re
from collections.abc import Collection, Container, Iterable, Mapping
from dataclasses import dataclass, field
from json.encoder import encode_basestring_ascii as _quoted
from pathlib import Path
from typing import Any, Final, Protocol, TypeAlias, TypeVar

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.hexadecimal import digits_of, id_advice
from tallystick.texts.text_files import locked, read_text, write_text
from tallystick_ledger.config.toml_json_parsing import did_you_mean, json_error, parse_json
from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.ids import AccountId, PrincipalId, UnitId
from tallystick_ledger.limits import ID_BYTES, MAX_UNIT_EXPONENT

FILE_NAME: Final = "tallystick-book.json"
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_HEX_ID: Final = re.compile(f"[0-9a-fA-F]{{{2 * ID_BYTES}}}")
_A: Final = {"unit": "a unit", "account": "an account", "principal": "a principal"}
_CREATE: Final = {"unit": "new", "account": "open", "principal": "new"}
_SECTIONS: Final = ("units", "accounts", "principals")
# About two million names.
_MAX_BYTES: Final = 256 << 20

_Stamp: TypeAlias = tuple[int, int, int]


@dataclass(frozen=True, slots=True)
class UnitEntry:
    id: UnitId
    exponent: int


@dataclass(frozen=True, slots=True)
class AccountEntry:
    """An account's ID and unit symbol (empty if unknown) in the address book."""

    id: AccountId
    unit: str = ""


_Entry = TypeVar("_Entry", UnitEntry, AccountEntry, PrincipalId)


class Source(Protocol):
    """Completes an address book with what the ledger knows."""

    def load_units(self, *units: UnitId, with_own: bool = False) -> None:
        """Checks the known units, and adds these and optionally those of the signer's accounts."""

    def find_unit(self, symbol: str) -> None:
        """Adds the ledger's unit with this symbol, unless the symbol is known."""

    def own_account(self, name: str) -> AccountId | None:
        """Returns the signer's account for a name such as `alice.USD`."""

    def own_names(self) -> Mapping[str, PrincipalId]:
        """Returns the signer's principal, under the name of its key."""


@dataclass(frozen=True, slots=True)
class _Stored:
    """The file as it was last read or written. It saves parsing the same text again."""

    stamp: _Stamp | None
    text: str
    book: "AddressBook"


@dataclass(slots=True)
class AddressBook:
    """A local file of names for a ledger's units, accounts and principals.

    `before` is a copy as it was loaded, which `save` uses to find changes, or None for a new book.
    """

    path: Path
    units: dict[str, UnitEntry] = field(default_factory=dict)
    accounts: dict[str, AccountEntry] = field(default_factory=dict)
    principals: dict[str, PrincipalId] = field(default_factory=dict)
    before: "AddressBook | None" = field(default=None, repr=False, compare=False)
    source: Source | None = field(default=None, repr=False, compare=False)
    stored: _Stored | None = field(default=None, repr=False, compare=False)

    @property
    def is_stale(self) -> bool:
        """Whether the file has changed since this object read or wrote it."""
        return _stamp_of(self.path) != (self.stored.stamp if self.stored else None)

    @property
    def exponents(self) -> Mapping[str, int]:
        if self.source:
            self.source.load_units(with_own=not self.units)
        return {symbol: unit.exponent for symbol, unit in self.units.items()}

    def unit(self, text: str) -> UnitId:
        if self.source and not _HEX_ID.fullmatch(digits_of(text)):
            self.source.load_units(with_own=text not in self.units)
            self.source.find_unit(text)
        entry = self.units.get(text)
        return UnitId(_parse_id(text, "unit", self.units)) if entry is None else entry.id

    def symbol(self, unit: UnitId) -> str:
        """Returns a unit's symbol, or "" if it is unknown."""
        if self.source:
            self.source.load_units(unit)
        return next((symbol for symbol, entry in self.units.items() if entry.id == unit), "")

    def account(self, text: str) -> AccountId:
        return self.find_account(text) or AccountId(_parse_id(text, "account", self.accounts))

    def find_account(self, text: str) -> AccountId | None:
        """Returns the account of this name, or None."""
        entry = self.accounts.get(text)
        if entry is None and self.source and (own := self.source.own_account(text)):
            return own
        entry = entry or self._with_unit_in_other_case(text)
        return None if entry is None else entry.id

    def _with_unit_in_other_case(self, text: str) -> AccountEntry | None:
        """Finds `acme.USD` for `acme.usd`, and the reverse, because commands create both forms."""
        owner, _, unit = text.rpartition(".")
        entry = self.accounts.get(f"{owner}.{unit.swapcase()}")
        return entry if entry and entry.unit == unit.upper() else None

    def account_name(self, account: AccountId) -> str:
        """Returns an account's name, or its hex ID if it has none."""
        names = (name for name, entry in self.accounts.items() if entry.id == account)
        return next(names, account.hex())

    def principal(self, text: str) -> PrincipalId:
        known = self.principals.get(text) or self._own_names().get(text)
        return (
            PrincipalId(_parse_id(text, "principal", self.principals)) if known is None else known
        )

    def principal_name(self, principal: PrincipalId) -> str:
        """Returns a principal's name, or its hex ID if it has none."""
        names = (name for name, known in self.principals.items() if known == principal)
        return next(names, "") or next(
            (name for name, own in self._own_names().items() if own == principal), principal.hex()
        )

    def _own_names(self) -> dict[str, PrincipalId]:
        own = self.source.own_names() if self.source else {}
        return {name: each for name, each in own.items() if name not in self.principals}

    def save(self, *, replace: bool = False) -> None:
        """Merges this object's changes into the file, under a file lock.

        Args:
            replace: Whether an existing name may be reassigned.

        Raises:
            InvalidArgument: A name would be reassigned without `replace`. Other changes are saved.
            ConfigurationError: The file cannot be read or written.
        """
        before = self.before or AddressBook(self.path)
        try:
            with locked(self.path):
                there = self._read_again()
                taken = [
                    *_merge(there.units, before.units, self.units, replace=replace),
                    *_merge(there.accounts, before.accounts, self.accounts, replace=replace),
                    *_merge(there.principals, before.principals, self.principals, replace=replace),
                ]
                text = there.encode()
                write_text(self.path, text)
                self.stored = _Stored(_stamp_of(self.path), text, there.copy())
        except OSError as error:
            raise ConfigurationError(f"{self.path} cannot be written: {error.strerror}.") from error
        if self.source:  # keep the units that it has supplied
            there.units = self.units | there.units
        self.units, self.accounts, self.principals = there.units, there.accounts, there.principals
        self.before = there.copy()
        if taken:
            raise InvalidArgument(
                f"In the address book, {'; '.join(taken)}. Nothing was replaced.",
                advice="Choose another name, or overwrite the entry by running `add` with "
                "--replace.",
            )

    def _read_again(self) -> "AddressBook":
        if not self.path.exists():
            return AddressBook(self.path)
        text = read_text(self.path, max_bytes=_MAX_BYTES)
        if self.stored and self.stored.text == text:
            return self.stored.book.copy()
        return _book_of(self.path, text)

    def save_unit(self, unit: str) -> str:
        """Saves a unit, given by symbol or ID, even if only `source` knew it. Returns its symbol.

        Raises:
            InvalidArgument: The unit is unknown.
        """
        if not (symbol := self.symbol(self.unit(unit))):
            raise InvalidArgument(f"Unit {unit} not found.", advice="Check the ID, and your key.")
        if self._read_again().units.get(symbol) != self.units[symbol]:
            (self.before or self.copy()).units.pop(symbol, None)
            self.save()
        return symbol

    def copy(self) -> "AddressBook":
        return AddressBook(self.path, dict(self.units), dict(self.accounts), dict(self.principals))

    def encode(self) -> str:
        """Returns the file's text, with one line for each name."""
        units = [
            f'{_quoted(symbol)}: {{"id": "{unit.id.hex()}", "exponent": {unit.exponent}}}'
            for symbol, unit in self.units.items()
        ]
        accounts = [
            f'{_quoted(name)}: {{"id": "{account.id.hex()}", "unit": {_quoted(account.unit)}}}'
            for name, account in self.accounts.items()
        ]
        principals = [f'{_quoted(name)}: "{each.hex()}"' for name, each in self.principals.items()]
        sections = map(_encode_section, _SECTIONS, (units, accounts, principals))
        return "{\n" + ",\n".join(sections) + "\n}\n"


def _encode_section(name: str, entries: list[str]) -> str:
    lines = ",\n    ".join(entries)
    return f'  "{name}": {{\n    {lines}\n  }}' if entries else f'  "{name}": {{}}'


def load_book(directory: Path) -> AddressBook:
    """Loads the address book in `directory`, or returns an empty one if it is missing.

    Raises:
        ConfigurationError: The file is corrupt.
    """
    path = directory / FILE_NAME
    return read_book(path) if path.exists() else AddressBook(path)


def read_book(path: Path) -> AddressBook:
    """Reads an address book file.

    Raises:
        ConfigurationError: The file is missing or corrupt.
    """
    stamp = _stamp_of(path)  # first, so that a change during the read makes the book stale
    text = read_text(path, max_bytes=_MAX_BYTES)
    book = _book_of(path, text)
    book.before, book.stored = book.copy(), _Stored(stamp, text, book.copy())
    return book


def _book_of(path: Path, text: str) -> AddressBook:
    try:
        return _parse(path, text)
    except SavedTextError as error:
        raise ConfigurationError(
            f"{path} cannot be read: {error}.",
            advice="Fix or delete the file. The IDs themselves are stored on the ledger.",
        ) from error


def _stamp_of(path: Path) -> _Stamp | None:
    """Returns a file's inode, modification time and size, or None if it is missing."""
    try:
        stat = path.stat()
    except OSError:
        return None
    return stat.st_ino, stat.st_mtime_ns, stat.st_size


def account_name_for(owner: str, symbol: str) -> str:
    """Returns the usual name of an owner's account in a unit, such as `alice.usd`."""
    return f"{owner}.{symbol.lower()}" if symbol else owner


def require_unused(name: str, names: Container[str]) -> None:
    if name in names:
        raise InvalidArgument(
            f"{name} is already in the address book.", advice="Choose another name."
        )


def require_name(name: str) -> str:
    """Returns `name`, or raises InvalidArgument if it is not a valid address book name.

    A name must not look like an ID.
    """
    if _HEX_ID.fullmatch(name):
        raise InvalidArgument(
            f"Invalid name: {name} is an id, not a name.",
            advice="Give the name first, then the id.",
        )
    if not _NAME.fullmatch(name):
        raise InvalidArgument(
            f"Invalid address book name: {name!r}.",
            advice="Use at most 64 letters a-z, digits, dots, dashes and underscores, starting "
            "with a letter or digit.",
        )
    return name


def _merge(
    there: dict[str, _Entry],
    before: Mapping[str, _Entry],
    mine: Mapping[str, _Entry],
    *,
    replace: bool,
) -> list[str]:
    """Does a three-way merge: applies the differences between `before` and `mine` to the entries in
    `there`, and returns the conflicts.
    """
    taken = []
    for name, entry in mine.items():
        if entry is (old := before.get(name)) or entry == old:  # `is` is much faster
            continue
        known = there.setdefault(name, entry)
        if _describe_entry(known) != _describe_entry(entry) and not replace:
            taken.append(f"{name} is {_describe_entry(known)}, not {_describe_entry(entry)}")
        elif _describe_entry(known) != _describe_entry(entry) or not _lacks_unit(entry):
            there[name] = entry
    for name in before.keys() - mine.keys():
        there.pop(name, None)
    return taken


def _describe_entry(entry: UnitEntry | AccountEntry | PrincipalId) -> str:
    """Describes what an entry refers to, for comparisons and error messages."""
    if isinstance(entry, UnitEntry):
        return f"{entry.id.hex()} with {entry.exponent} decimals"
    return entry.id.hex() if isinstance(entry, AccountEntry) else entry.hex()


def _lacks_unit(entry: UnitEntry | AccountEntry | PrincipalId) -> bool:
    return isinstance(entry, AccountEntry) and not entry.unit


def _parse_id(text: str, what: str, names: Iterable[str]) -> bytes:
    plain = digits_of(text)
    if not _HEX_ID.fullmatch(plain):
        raise InvalidArgument(
            f"{text!r} is not {_A[what]} in the address book, and not an "
            f"id{did_you_mean(plain, names)}.",
            advice=f"If it exists, add it with `tallystick {what} add` or `tallystick address-book "
            f"import`. Otherwise create it with `tallystick {what} {_CREATE[what]}`. "
            f"{id_advice(text)}",
        )
    return bytes.fromhex(plain)


def _parse(path: Path, text: str) -> AddressBook:
    """Parses and validates the address book's JSON text.

    Raises:
        SavedTextError: The structure is invalid. The message gives the location.
    """
    book, sections = AddressBook(path), _require_object((), parse_json(text), _SECTIONS)
    units, accounts, principals = (
        _require_object((name,), sections.get(name, {})) for name in _SECTIONS
    )
    for symbol, value in units.items():
        keys = ("units", symbol)
        unit = _require_object(keys, value, ("id", "exponent"))
        exponent = unit.get("exponent")
        if type(exponent) is not int or not 0 <= exponent <= MAX_UNIT_EXPONENT:
            reason = f"must be a number from 0 to {MAX_UNIT_EXPONENT}"
            raise json_error((*keys, "exponent"), reason)
        book.units[symbol] = UnitEntry(UnitId(_parse_hex((*keys, "id"), unit.get("id"))), exponent)
    for name, value in accounts.items():
        keys = ("accounts", name)
        account = _require_object(keys, value, ("id", "unit"))
        held = account.get("unit", "")
        if not isinstance(held, str):
            raise json_error((*keys, "unit"), "must be a unit's symbol in quotes")
        raw = _parse_hex((*keys, "id"), account.get("id"))
        book.accounts[name] = AccountEntry(AccountId(raw), held.strip())
    for name, value in principals.items():
        book.principals[name] = PrincipalId(_parse_hex(("principals", name), value))
    return book


def _require_object(
    keys: tuple[str, ...], value: object, known: Collection[str] = ()
) -> dict[str, Any]:
    """Returns `value` if it is a JSON object with only known keys, and raises otherwise.

    An empty `known` allows any key.
    """
    if not isinstance(value, dict):
        raise json_error(keys, "must be an object: { }")
    for key in value:
        if known and key not in known:
            raise json_error((*keys, key), f"is unknown{did_you_mean(key, known)}")
    return value


def _parse_hex(keys: tuple[str, ...], value: object) -> bytes:
    plain = digits_of(value) if isinstance(value, str) else ""
    if not _HEX_ID.fullmatch(plain):
        raise json_error(keys, "must be an id: 32 hexadecimal digits in quotes")
    return bytes.fromhex(plain)
