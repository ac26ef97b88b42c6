"""A command's session, with amount parsing and signing key selection.

A `Session` parses and formats amounts in their account's unit. `find_signer` finds a local key of
the principal that owns the object a command acts on.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path
from typing import Final, TypeAlias

import typer

from tallystick import limits
from tallystick.client import Client
from tallystick.errors import (
    AccessDenied,
    ConfigurationError,
    ConnectionFailed,
    InvalidArgument,
)
from tallystick.keys.keyfile import Signer
from tallystick.texts.amounts import ParsedAmount, format_amount, parse_amount, symbols_in
from tallystick.texts.escaping import for_terminal
from tallystick_cli.support.address_book import AddressBook
from tallystick_cli.support.keyring import local_keys
from tallystick_cli.support.output import can_ask
from tallystick_cli.support.posted_records import try_read
from tallystick_ledger.ids import AccountId, PrincipalId, UnitId, issuance_account
from tallystick_ledger.records.unit import is_symbol
from tallystick_ledger.state_rows import AccountFlags, AccountRow, ChannelRow, ClaimRow, HoldRow

# Warning threshold. A principal can have 1,000 keys at a time, unless the genesis sets another
# limit.
_MANY_KEYS: Final = 750

Owns: TypeAlias = Callable[["Session", Signer], bool]
"""A predicate: whether a signer's principal owns the object a command acts on."""


@dataclass(frozen=True, slots=True)
class SoleOwner:
    """An `Owns` that only one principal satisfies, so that keys can be tried in any order.

    `likely` returns the names of the principals to try first.
    """

    owns: Owns
    likely: Callable[["Session"], Iterable[str]] = lambda _: ()

    def __call__(self, opened: "Session", signer: Signer) -> bool:
        return self.owns(opened, signer)


TwoSided: TypeAlias = HoldRow | ChannelRow | ClaimRow


@dataclass(frozen=True, slots=True)
class UnitFormat:
    symbol: str
    exponent: int


@dataclass(frozen=True, slots=True)
class Session:
    """A client together with the profile's address book and directory.

    `asks` enables confirmation prompts, as for a payment to another ledger.
    """

    client: Client
    book: AddressBook
    directory: Path
    asks: bool = False
    _units: dict[AccountId, UnitId | None] = field(default_factory=dict)
    _loaded: set[UnitId | str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.book.source = self

    def load_units(
        self, *units: UnitId, with_own: bool = False, deadline_s: float | None = limits.UNIT_CHECK_S
    ) -> None:
        """Checks the address book's units against the ledger, and adds others without saving them.

        Does nothing if no local key is registered, or no node responds within `deadline_s`.

        Raises:
            ConfigurationError: The address book contradicts the ledger.
            ConnectionFailed: No node responds, and `deadline_s` is None.
        """
        wanted = {*units, "own" if with_own else "noted"}
        if wanted <= self._loaded or (deadline_s and "offline" in self._loaded):
            return
        self._loaded.update(wanted, ["noted"])
        try:
            for signer in chain([None], local_signers(self)):
                found = self.client.units.load(
                    *units, with_own=with_own, signer=signer, deadline_s=deadline_s
                )
                if found is not None:
                    self._loaded.update(each.id for each in found.values())
                    for book in filter(None, (self.book, self.book.before)):
                        book.units = found | book.units
                    return
        except ConnectionFailed:
            self._loaded.difference_update(wanted, ["noted"])
            if deadline_s is None:
                raise
            self._loaded.add("offline")

    def find_unit(self, symbol: str) -> None:
        """Adds the ledger's unit for an unknown symbol, without saving it.

        Prints the issuer, because any operator can register any symbol that is still free.
        """
        if symbol in self.book.units or {symbol, "offline"} & self._loaded or not is_symbol(symbol):
            return
        self._loaded.add(symbol)
        try:
            row = self.client.units.get(symbol, signer=next(local_signers(self), None))
        except InvalidArgument:
            return
        if row is not None:
            self.load_units(row.unit, deadline_s=None)
            issuer, name = row.issuer.hex(), self.book.principal_name(row.issuer)
            notice = (
                f"{symbol} is not in the address book. Using the ledger's unit {row.unit.hex()}, "
                f"whose issuer is {issuer if name == issuer else f'{name} ({issuer})'}."
            )
            typer.echo(for_terminal(notice), err=True)

    def _find_units_in(self, amount: str) -> None:
        for symbol in symbols_in(amount):
            self.load_units(with_own=symbol not in self.book.units)
            self.find_unit(symbol)

    @property
    def will_ask(self) -> bool:
        return self.asks and can_ask()

    def confirm(self, question: str = "Continue?") -> None:
        """Asks on a terminal whether to continue, and raises `typer.Abort` for no."""
        if self.will_ask:
            typer.confirm(question, abort=True, err=True)

    def own_accounts(self) -> list[AccountRow]:
        """Returns the signer's accounts, or none if its key cannot read accounts."""
        with suppress(AccessDenied, ConfigurationError):
            return [*self.client.rows(AccountRow)]
        return []

    def open_accounts(self, unit: UnitId) -> list[AccountId]:
        """Returns the signer's accounts in a unit that can pay and be paid."""
        other = AccountFlags.ISSUANCE | AccountFlags.GRANT | AccountFlags.CLOSED
        return [x.account for x in self.own_accounts() if x.unit == unit and not x.flags & other]

    def own_account(self, name: str) -> AccountId | None:
        """Returns the account `OWNER.UNIT`, if the signer is OWNER and has only one in UNIT."""
        owner = next((x for x in self.own_names() if name.startswith(f"{x}.")), "")
        if not owner or self.book.principal(owner) != self.client.principal:
            return None
        self.load_units(with_own=True)
        unit = self.book.units.get(name.removeprefix(f"{owner}.").upper())
        found = self.open_accounts(unit.id) if unit else []
        return found[0] if len(found) == 1 else None

    def own_names(self) -> dict[str, PrincipalId]:
        with suppress(ConfigurationError):
            if (signer := self.client.signer).name not in {"", "operator"}:
                return {signer.name: signer.principal}
        return {}

    def amount(self, words: Sequence[str], account: AccountId) -> ParsedAmount:
        """Parses an amount and checks that it is in the account's unit.

        Raises:
            InvalidArgument: The amount is invalid or in a different unit.
        """
        holder = f"The account {self.book.account_name(account)} holds"
        return self.parse_in_unit(words, self.unit_of(account), holder)

    def parse_in_unit(self, words: Sequence[str], unit: UnitId | None, holder: str) -> ParsedAmount:
        """Parses an amount and checks that it is in `unit`, if the unit is known.

        Only 0 and an amount in a unit without decimals may lack the symbol. `holder` starts the
        unit mismatch message, such as "The account shop holds".

        Raises:
            InvalidArgument: The amount is invalid or in a different unit.
        """
        measure = None if unit is None else self.unit_format(unit)
        example = "USD" if measure is None else measure.symbol
        text = _without_repeated_unit(words)
        if unit is None:
            self._find_units_in(text)
        implied = example if measure is not None and measure.exponent == 0 else ""
        amount = parse_amount(text, self.book.exponents, unit=implied, example=example)
        if amount.symbol and unit is not None and amount.symbol != self.book.symbol(unit):
            held = unit.hex() if measure is None else measure.symbol
            raise InvalidArgument(
                f"{holder} {held}, not {amount.symbol}.", advice=f"Give the amount in {held}."
            )
        return amount

    def amount_with_unit(self, words: Sequence[str]) -> ParsedAmount:
        """Parses an amount that must include a unit symbol.

        Raises:
            InvalidArgument: The amount is invalid or has no unit.
        """
        text = _without_repeated_unit(words)
        self.load_units(with_own=not self.book.units.keys() & text.split())
        self._find_units_in(text)
        parsed = parse_amount(text, self.book.exponents)
        if not parsed.symbol:
            raise InvalidArgument(
                f"Amount {text!r} has no unit.", advice=f"Add the unit, as in {text} USD."
            )
        return parsed

    def parse_option_amount(
        self, option: str, text: str, amount: ParsedAmount, account: AccountId
    ) -> ParsedAmount:
        """Parses the value of an option such as `--cap`, in the unit of `account`.

        The unit defaults to that of `amount`, the parsed AMOUNT argument.

        Raises:
            InvalidArgument: The value is invalid or in a different unit. Also raised if it has no
                unit and exceeds AMOUNT, since the user may have meant minor units.
        """
        if not amount.symbol:
            return self.amount([text], account)
        if not text.strip().isdecimal():
            has_unit = any(each.isalpha() for each in text)
            return self.amount([text] if has_unit else [text, amount.symbol], account)
        read = self.amount([text, amount.symbol], account)
        if read.steps > amount.steps:
            raise InvalidArgument(
                f"Ambiguous amount: {option} {text} is read as {text} {amount.symbol}, which "
                "exceeds AMOUNT.",
                advice=f"If that is intended, add the unit: {option} '{text} {amount.symbol}'.",
            )
        return read

    def unit_of(self, account: AccountId) -> UnitId | None:
        """Returns an account's unit from the ledger or the address book, or None.

        Raises:
            ConfigurationError: The address book contradicts the ledger.
        """
        if account not in self._units:
            row, noted = self.fetch_account(account), self.cached_unit(account)
            if row is not None and noted not in {None, row.unit}:
                name = self.book.account_name(account)
                raise ConfigurationError(
                    f"{self.book.path} has {name} in {self.book.accounts[name].unit}, but that "
                    f"account holds {self.book.symbol(row.unit) or row.unit.hex()}.",
                    advice=f"Run `tallystick account add {name} {account.hex()} --replace`.",
                )
            self._units[account] = noted if row is None else row.unit
        return self._units[account]

    def cached_unit(self, account: AccountId) -> UnitId | None:
        entry = self.book.accounts.get(self.book.account_name(account))
        unit = None if entry is None else self.book.units.get(entry.unit)
        return None if unit is None else unit.id

    def fetch_account(self, account: AccountId) -> AccountRow | None:
        """Fetches an account, or returns None if the key cannot read it."""
        try:
            return self.client.accounts.get(account)
        except (AccessDenied, ConfigurationError):
            return None

    def unit_format(self, unit: UnitId) -> UnitFormat | None:
        """Returns a unit's symbol and decimals, or None if the unit is unknown."""
        symbol = self.book.symbol(unit)
        return UnitFormat(symbol, self.book.units[symbol].exponent) if symbol else None

    def format_amount(self, steps: int, unit: UnitId | None) -> str:
        """Formats an amount in its unit, or in minor units if the unit is unknown."""
        measure = None if unit is None else self.unit_format(unit)
        if measure is not None:
            return format_amount(steps, measure.symbol, measure.exponent)
        return _format_minor_units(steps, unit)

    def format_for(self, steps: int, account: AccountId) -> str:
        """Formats an amount in an account's unit. Does not raise if the lookup fails."""
        noted = self._units.get(account) or self.cached_unit(account)
        return self.format_amount(steps, noted or try_read(lambda: self.unit_of(account), None))


def owns_account(opened: Session, signer: Signer, account: AccountId) -> bool:
    """Returns whether the signer's principal owns the account.

    Raises:
        AccessDenied: The key is not allowed to read accounts.
    """
    row = opened.client.accounts.get(account, signer=signer)
    return row is not None and row.owner == signer.principal


def owner_in(account_name: str) -> str:
    """Returns the OWNER of a name such as OWNER.UNIT. Only the ledger can confirm it."""
    return account_name.rpartition(".")[0] or account_name


def owner_matcher(account: AccountId) -> Owns:
    return SoleOwner(
        lambda opened, signer: owns_account(opened, signer, account),
        lambda opened: [owner_in(opened.book.account_name(account))],
    )


def issuer_matcher(unit: str | Callable[[Session], UnitId | None]) -> Owns:
    """Returns a predicate that matches keys of a unit's issuer.

    The unit is given by symbol or ID, or by a function that finds it.
    """

    def find(opened: Session) -> UnitId | None:
        return opened.book.unit(unit) if isinstance(unit, str) else unit(opened)

    def owns(opened: Session, signer: Signer) -> bool:
        found = find(opened)
        return found is not None and owns_account(opened, signer, issuance_account(found))

    def likely(opened: Session) -> list[str]:
        row = (found := find(opened)) and try_read(lambda: opened.client.units.get(found), None)
        return [opened.book.principal_name(row.issuer)] if row else []

    return SoleOwner(owns, likely)


def party_matcher(
    find: Callable[[Session, Signer], TwoSided | None], *, of_payer: bool | None
) -> Owns:
    """Returns a predicate that matches keys of a row's payer or payee, or of either if `of_payer`
    is None.

    `find` fetches the row with a given key, and returns None if the key cannot see it.
    """

    def owns(opened: Session, signer: Signer) -> bool:
        row = find(opened, signer)
        if row is None:
            return False
        sides = {True: [row.payer_account], False: [row.payee_account]}
        accounts = [row.payer_account, row.payee_account] if of_payer is None else sides[of_payer]
        return any(owns_account(opened, signer, account) for account in accounts)

    return owns if of_payer is None else SoleOwner(owns)


def find_signer(
    opened: Session, owns: Owns, is_usable: Callable[[Signer], bool] = lambda _: True
) -> Signer | None:
    """Returns the first usable local key that satisfies `owns`, or None.

    Tries the client's own key first, then the keys next to the profile.
    """

    def first_names() -> Iterator[str]:
        if isinstance(owns, SoleOwner):
            yield from owns.likely(opened)
            yield from [*opened.book.principals]  # sellers are registered before their customers

    strangers: set[PrincipalId] = set()
    for signer in local_signers(opened, first_names()):
        if signer.principal in strangers or not is_usable(signer):
            continue
        try:
            if owns(opened, signer):
                return signer
        # this key cannot read accounts, but another key of the principal might
        except AccessDenied:
            continue
        strangers.add(signer.principal)
    return None


def local_signers(opened: Session, first: Iterable[str] = ()) -> Iterator[Signer]:
    """Yields the client's key, then each principal's main key, then the other keys.

    The main keys begin with those of the principals named in `first`.
    """
    with suppress(ConfigurationError):
        yield opened.client.signer
    others = []
    for held in local_keys(opened.directory, first):
        principal = held.content.principal
        if principal is None:
            continue
        signer = Signer(held.content.key, principal, held.name)
        is_named = opened.book.principals.get(held.name) == principal  # faster than the search
        if is_named or held.name == opened.book.principal_name(principal):
            yield signer
        else:
            others.append(signer)
    yield from others


def key_quota_warning(opened: Session) -> list[tuple[str, str]]:
    """Returns a warning if the principal has almost reached its maximum number of keys."""
    count = len(try_read(opened.client.keys, ()))
    if count < _MANY_KEYS:
        return []
    advice = "revoke those that you do not need, and see the keys guide for the limits"
    return [("key count", f"{count}, including revoked and expired keys: {advice}")]


def _without_repeated_unit(words: Sequence[str]) -> str:
    """Joins an amount's words and drops a repeated unit, as in `5 USD USD`.

    In `100 USD --cap 5 USD`, the parser assigns both `USD` words to the first amount.
    """
    text = " ".join(" ".join(words).split())
    repeated = re.fullmatch(r"([0-9.,' ]+?) ?([A-Z][A-Z0-9._-]*) \2", text)
    return text if repeated is None else f"{repeated[1]} {repeated[2]}"


def _format_minor_units(steps: int, unit: UnitId | None) -> str:
    of_unit = "" if unit is None else f" of unit {unit.hex()}"
    return f"{steps} minor unit{'' if steps == 1 else 's'}{of_unit}"
