"""An open client with the address book and the keys beside its profile.

A `Session` reads and writes amounts in the unit of their account. `find_signer` finds the key of
whoever owns the account or other object that a command is about.
"""

import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, TextIO, TypeAlias

import typer

from tallystick.cli.support.address_book import AddressBook
from tallystick.cli.support.keyring import held_keys
from tallystick.cli.support.posted_records import afterwards
from tallystick.client import Client
from tallystick.errors import AccessDenied, ConfigurationError, InvalidArgument, TallystickError
from tallystick.keys.keyfile import Signer
from tallystick.texts.amounts import ParsedAmount, format_amount, parse_amount
from tallystick_ledger.ids import AccountId, PrincipalId, UnitId, issuance_account
from tallystick_ledger.state_rows import AccountRow, ChannelRow, ClaimRow, HoldRow

# Of 1,000 that a principal can have at a time, unless the genesis says otherwise.
_MANY_KEYS: Final = 750

Owns: TypeAlias = Callable[["Session", Signer], bool]
"""Whether a signer's principal owns the object that a command is about."""


TwoSided: TypeAlias = HoldRow | ChannelRow | ClaimRow


@dataclass(frozen=True, slots=True)
class Measure:
    """A unit as people write it: its symbol and its decimals."""

    symbol: str
    exponent: int


@dataclass(frozen=True, slots=True)
class Session:
    """A client and the address book beside its profile.

    Attributes:
        client: Signs and reads.
        book: Names and units.
        directory: That of the profile.
        asks: Whether to ask on a terminal if an amount has no unit.
    """

    client: Client
    book: AddressBook
    directory: Path
    asks: bool = False
    _units: dict[AccountId, UnitId | None] = field(default_factory=dict)
    _measures: dict[UnitId, Measure | None] = field(default_factory=dict)

    def amount(self, words: Sequence[str], account: AccountId) -> ParsedAmount:
        """Reads an amount in the unit of `account`.

        Raises:
            InvalidArgument: It is not an amount, or the account holds another unit.
        """
        holder = f"The account {self.book.account_name(account)} holds"
        return self.amount_in(words, self.unit_of(account), holder)

    def amount_in(self, words: Sequence[str], unit: UnitId | None, holder: str) -> ParsedAmount:
        """Reads an amount of a unit.

        Args:
            words: As they were typed.
            unit: The unit; None if not known: then the amount must name it, or is in smallest
                steps.
            holder: What the amount is for, and a verb, as in "The account till holds".

        Raises:
            InvalidArgument: It is not an amount, or of another unit.
        """
        measure = None if unit is None else self.measure(unit)
        exponents = dict(self.book.exponents)
        if measure is not None:
            exponents[measure.symbol] = measure.exponent
        example = "USD" if measure is None else measure.symbol
        amount = parse_amount(_without_repeated_unit(words), exponents, example=example)
        if amount.symbol and unit is not None and not self._names(amount.symbol, unit):
            held = unit.hex() if measure is None else measure.symbol
            raise InvalidArgument(
                f"{holder} {held}, not {amount.symbol}.", advice=f"Write the amount in {held}."
            )
        if not amount.symbol and amount.steps and self.asks:
            _ask_about_steps(amount.steps, unit, measure)
        return amount

    def amount_with_unit(self, words: Sequence[str]) -> ParsedAmount:
        """Reads an amount that must name its unit.

        Raises:
            InvalidArgument: It does not, or is not an amount.
        """
        text = _without_repeated_unit(words)
        parsed = parse_amount(text, self.book.exponents)
        if not parsed.symbol:
            raise InvalidArgument(f"{text!r} has no unit.", advice=f"Write the unit: {text} USD.")
        return parsed

    def amount_beside(
        self, option: str, text: str, amount: ParsedAmount, account: AccountId
    ) -> ParsedAmount:
        """Reads an option beside AMOUNT, such as a cap. Without a unit it is in that of AMOUNT.

        Args:
            option: Its name, such as `--cap`.
            text: What it says.
            amount: AMOUNT, as it was read.
            account: Whose unit it has to be.

        Raises:
            InvalidArgument: It is not an amount, of another unit, or has no unit and would be
                more than AMOUNT: perhaps it was meant in smallest steps.
        """
        if not amount.symbol:
            return self.amount([text], account)
        if not text.strip().isdecimal():
            has_unit = any(each.isalpha() for each in text)
            return self.amount([text] if has_unit else [text, amount.symbol], account)
        read = self.amount([text, amount.symbol], account)
        if read.steps > amount.steps:
            raise InvalidArgument(
                f"{option} {text} means {text} {amount.symbol}, which is more than AMOUNT.",
                advice=f"If that is right, write the unit: {option} '{text} {amount.symbol}'.",
            )
        return read

    def unit_of(self, account: AccountId) -> UnitId | None:
        """Returns an account's unit, from the ledger or the address book; None if not known.

        The ledger is asked first, if this key can read the account.
        """
        if account not in self._units:
            row = self.row_of(account)
            self._units[account] = self.noted_unit_of(account) if row is None else row.unit
        return self._units[account]

    def noted_unit_of(self, account: AccountId) -> UnitId | None:
        """Returns an account's unit in the address book, without asking a node."""
        entry = self.book.accounts.get(self.book.account_name(account))
        unit = None if entry is None else self.book.units.get(entry.unit)
        return None if unit is None else unit.id

    def row_of(self, account: AccountId) -> AccountRow | None:
        """Reads an account from the ledger; None if this key cannot read it."""
        try:
            return self.client.accounts.get(account)
        except (AccessDenied, ConfigurationError):
            return None

    def measure(self, unit: UnitId) -> Measure | None:
        """Returns a unit's symbol and decimals, from the address book or the ledger.

        In the ledger, only the unit's issuer and auditors can read them, in the first record of the
        issuance account's history. None if not known.
        """
        if unit not in self._measures:
            symbol = self.book.symbol(unit)
            self._measures[unit] = (
                Measure(symbol, self.book.units[symbol].exponent)
                if symbol
                else self.registered(unit)
            )
        return self._measures[unit]

    def written(self, steps: int, unit: UnitId | None) -> str:
        """Writes an amount of a unit for people; in steps where its decimals are not known."""
        measure = None if unit is None else self.measure(unit)
        if measure is not None:
            return format_amount(steps, measure.symbol, measure.exponent)
        return _in_steps(steps, unit)

    def written_for(self, steps: int, account: AccountId) -> str:
        """Writes an amount of an account's unit for people."""
        noted = self._units.get(account) or self.noted_unit_of(account)
        return self.written(steps, noted or afterwards(lambda: self.unit_of(account), None))

    def _names(self, symbol: str, unit: UnitId) -> bool:
        entry = self.book.units.get(symbol)
        measure = self.measure(unit)
        if entry is not None:
            return entry.id == unit
        return measure is not None and measure.symbol == symbol

    def registered(self, unit: UnitId) -> Measure | None:
        """Reads a unit's registration; None if no key of this machine can read it."""
        signer = find_signer(self, owner_of(issuance_account(unit)))
        try:
            record = self.client.units.registered(unit, signer=signer)
        except TallystickError:
            return None  # only the notation depends on it
        return None if record is None else Measure(record.symbol, record.exponent)


def owns_account(opened: Session, signer: Signer, account: AccountId) -> bool:
    """Whether an account belongs to a signer's principal.

    Raises:
        AccessDenied: The signer's key reads no accounts.
    """
    row = opened.client.accounts.get(account, signer=signer)
    return row is not None and row.owner == signer.principal


def owner_of(account: AccountId) -> Owns:
    """Returns a test for keys of an account's owner."""
    return lambda opened, signer: owns_account(opened, signer, account)


def issuer_of(unit: str) -> Owns:
    """Returns a test for keys of a unit's issuer; `unit` is a symbol or an id."""
    return lambda opened, signer: owns_account(
        opened, signer, issuance_account(opened.book.unit(unit))
    )


def side_of(find: Callable[[Session, Signer], TwoSided | None], *, of_payer: bool | None) -> Owns:
    """Returns a test for keys of the payer or payee of a row; None for either side.

    Args:
        find: Reads the row with a key; None if that key cannot see it.
        of_payer: Which side.
    """

    def owns(opened: Session, signer: Signer) -> bool:
        row = find(opened, signer)
        if row is None:
            return False
        sides = {True: [row.payer_account], False: [row.payee_account]}
        accounts = [row.payer_account, row.payee_account] if of_payer is None else sides[of_payer]
        return any(owns_account(opened, signer, account) for account in accounts)

    return owns


def read_accounts(opened: Session, accounts: Sequence[AccountId]) -> list[AccountRow | None]:
    """Reads accounts with all keys of this machine; None for one that none of them can read."""
    rows: list[AccountRow | None] = [None] * len(accounts)
    asked: set[PrincipalId] = set()
    for signer in _signers(opened):
        if None not in rows:
            break
        if signer.principal in asked:
            continue
        try:
            seen = opened.client.accounts.get_many(accounts, signer=signer)
        except AccessDenied:
            continue
        asked.add(signer.principal)
        rows = [new if row is None else row for row, new in zip(rows, seen, strict=True)]
    return rows


def find_signer(opened: Session, owns: Owns) -> Signer | None:
    """Finds a key of the owner of the object that a command is about.

    The client's own signer comes first, then the keys beside the profile.

    Returns:
        None if no key of this machine belongs to the owner.
    """
    strangers: set[PrincipalId] = set()
    for signer in _signers(opened):
        if signer.principal in strangers:
            continue
        try:
            if owns(opened, signer):
                return signer
        except AccessDenied:  # a key that reads no accounts; another one of the principal may
            continue
        strangers.add(signer.principal)
    return None


def _signers(opened: Session) -> Iterator[Signer]:
    """The client's signer, then the keys named like their principals, then all others."""
    with suppress(ConfigurationError):
        yield opened.client.signer
    others = []
    for held in held_keys(opened.directory):
        principal = held.content.principal
        if principal is None:
            continue
        signer = Signer(held.content.key, principal, held.name)
        if held.name == opened.book.principal_name(principal):
            yield signer
        else:
            others.append(signer)
    yield from others


def room_for_keys(opened: Session) -> list[tuple[str, str]]:
    """Returns a line for a report if the signer's principal is close to the caps on keys."""
    count = len(afterwards(opened.client.keys, ()))
    if count < _MANY_KEYS:
        return []
    advice = "revoke those that you do not need, and see the page on keys for the caps"
    return [("keys so far", f"{count}, ended ones included: {advice}")]


def _without_repeated_unit(words: Sequence[str]) -> str:
    """Joins the words of an amount.

    In `100 USD --cap 5 USD` the command line takes both units for words of the first amount.
    """
    text = " ".join(" ".join(words).split())
    repeated = re.fullmatch(r"([0-9.,' ]+?) ?([A-Z][A-Z0-9._-]*) \2", text)
    return text if repeated is None else f"{repeated[1]} {repeated[2]}"


def _in_steps(steps: int, unit: UnitId | None) -> str:
    of_unit = "" if unit is None else f" of unit {unit.hex()}"
    return f"{steps} smallest step{'' if steps == 1 else 's'}{of_unit}"


def _ask_about_steps(steps: int, unit: UnitId | None, measure: Measure | None) -> None:
    """Shows on a terminal what a number without a unit means, and asks for confirmation.

    Raises:
        typer.Abort: The answer is no.
    """
    is_read = _is_terminal(sys.stdout) or _is_terminal(sys.stderr)
    if not is_read or (measure is not None and measure.exponent == 0):
        return
    if measure is None:
        meaning = f"{_in_steps(steps, unit)}."
    else:
        symbol, exponent = measure.symbol, measure.exponent
        whole = format_amount(steps * 10**exponent, symbol, exponent)
        meaning = (
            f"{steps} step{'' if steps == 1 else 's'} = {format_amount(steps, symbol, exponent)}; "
            f"for {whole} write {steps} {symbol}."
        )
    if _is_terminal(sys.stdin) and _is_terminal(sys.stdout):
        typer.confirm(f"{meaning}\nGo on with {steps} steps?", abort=True, err=True)
    else:
        typer.echo(meaning, err=True)


def _is_terminal(stream: TextIO) -> bool:
    return stream.isatty()
