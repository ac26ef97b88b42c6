"""Describes records and effects in words.

`record_phrase_to` addresses an account's owner: "paid -12.50 USD bob.usd". An amount with a sign
changed the balance; one without was only reserved, released or requested. `record_phrase` is
neutral, for envelopes and receipts: "paid 12.50 USD from alice.usd to bob.usd".

Each record kind declares its verbs in `Record.SAID`, and `EFFECTS` has those of effects. Parties
and amounts are found by field name, which is consistent across record kinds.
"""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, tzinfo
from enum import Enum
from typing import Final, Self

from tallystick.cross_ledger.address_book import RemoteAddressBook
from tallystick.cross_ledger.routing import amount_formatter
from tallystick.errors import ConfigurationError
from tallystick.reading.posting import OF_EFFECTS, OF_RECORDS
from tallystick.texts.timestamps import format_instant
from tallystick_cli.support.address_book import AddressBook, UnitEntry
from tallystick_cli.support.amounts import format_amount
from tallystick_cli.support.session import Session
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, PrincipalId, UnitId, issuance_account
from tallystick_ledger.proofs.labels import Labels
from tallystick_ledger.records import (
    RECORD_TYPES,
    Burn,
    Capture,
    Ceiling,
    CorrectionReason,
    Destination,
    Issue,
    Issuer,
    Key,
    Kind,
    Meter,
    Raw,
    Record,
    Release,
    Reserve,
    ReturnReason,
    Succession,
)
from tallystick_ledger.results import Cause, Effect

# Each effect's verb for the debited account and for the credited account.
EFFECTS: Final[Mapping[Cause, tuple[str, str]]] = {
    Cause.CAPTURE: ("charged", "earned"),
    Cause.RELEASE: ("hold released", "hold released"),
    Cause.EXPIRY: ("hold expired", "hold expired"),
    Cause.VOUCHER: ("charged by voucher", "earned by voucher"),
    Cause.CHANNEL_CLOSE: ("channel freed", "channel ended"),
    Cause.METER: ("charged", "earned"),
    Cause.REFUND: ("refunded", "got back"),
    Cause.DISPUTE: ("gave back", "got back"),
    Cause.GRANT_RETURN: ("grant returned", "grant returned"),
    Cause.CLAW_BACK: ("grant taken back", "grant taken back"),
    Cause.GRANT: ("granted", "granted"),
    Cause.PIN: ("reserved", "payer reserved"),
    Cause.INCREASE: ("reserved more", "payer reserved more"),
    Cause.NETTING: ("set off", "set off"),
    Cause.NETTED: ("settled", "settled"),
    Cause.POSITION: ("due in netting", "due in netting"),
    Cause.CLAIM: ("owed", "owed"),
    Cause.PAY_CLAIM: ("paid claim", "claim paid"),
    Cause.EXCHANGE: ("exchanged", "exchanged"),
    Cause.REPRICE: ("gave back", "got back"),
}
_STAYS_WITH_PAYER: Final = frozenset({Cause.RELEASE, Cause.EXPIRY, Cause.CHANNEL_CLOSE})

_DEBIT: Final = ("debit_account", "payer_account", "pool_account")
_CREDIT: Final = ("credit_account", "payee_account")
_AMOUNT: Final = ("amount", "maximum", "deposit", "additional", "cumulative", "cap", "limit")
# Detail fields, each mapped to the label printed before its value.
_IDS: Final[Mapping[str, str]] = {
    "hold": "hold",
    "channel": "channel",
    "mandate": "mandate",
    "claim": "claim",
    "grant": "grant",
    "card": "rate card",
    "key": "key",
}
_PRINCIPALS: Final[Mapping[str, str]] = {
    "principal": "",
    "payee": "by",
    "grantee": "to",
    "successor": "with",
    "first": "",
    "second": "and",
}
_PLAIN: Final[Mapping[str, str]] = {
    "text": "",
    "name": "",
    "symbol": "",
    "exponent": "decimals:",
    "scope": "",
    "cited": "of record",
    "proposed_at": "from proposal",
    "window": "window",
    "reason": "reason:",
    "reference": "reference",
}
# Fields shown to an account's owner even when only the record's effects are listed.
_GROUNDS: Final = ("cited", "reason", "reference")
ESTIMATE: Final = "estimated usage"
_SHORT_DIGITS: Final = 8


def _known_unit(book: AddressBook, account: AccountId) -> UnitId | None:
    entry = book.accounts.get(book.account_name(account))
    unit = None if entry is None else book.units.get(entry.unit)
    if unit is not None:
        return unit.id
    return next(
        (each.id for each in book.units.values() if issuance_account(each.id) == account), None
    )


@dataclass(slots=True)
class Names:
    """Formats accounts, principals, IDs and amounts with their display names.

    Attributes:
        book: The address book.
        find_unit: Looks up an account's unit if the address book lacks it.
        write: Formats an amount in a unit that the address book lacks.
        are_ids_short: Whether to abbreviate IDs, as on a terminal.
        have_ids: Whether to print IDs next to names, for readers with another address book.
        more: Names of accounts that are not in the address book.
        zone: The time zone for a time of use.
    """

    book: AddressBook
    find_unit: Callable[[AccountId], UnitId | None] | None = None
    write: Callable[[int, UnitId], str] | None = None
    are_ids_short: bool = True
    have_ids: bool = False
    more: Mapping[AccountId, str] = field(default_factory=dict)
    zone: tzinfo = UTC
    _units: dict[AccountId, UnitId | None] = field(default_factory=dict)
    _accounts: dict[AccountId, str] = field(default_factory=dict)
    _indexed_count: int = 0
    _payees: dict[tuple[bytes, bytes], tuple[str, Callable[[int], str]]] | None = None

    @classmethod
    def of(cls, opened: Session, *, have_ids: bool = False) -> Self:
        """Creates a formatter that uses a session's address book and client.

        IDs are printed in full when output is piped, unless `have_ids` is set.
        """
        is_short = sys.stdout.isatty() or have_ids
        return cls(opened.book, opened.unit_of, opened.format_amount, is_short, have_ids)

    def with_labels(self, labels: Labels) -> "Names":
        """Returns a copy in which a receipt's proved unit overrides the address book."""
        book, entry = self.book.copy(), UnitEntry(labels.unit, labels.exponent)
        others = {symbol: each for symbol, each in book.units.items() if each.id != labels.unit}
        book.units = others | {labels.symbol: entry}
        return replace(self, book=book, _units={labels.account: labels.unit})

    def account(self, account: AccountId) -> str:
        """Returns an account's display name, or its ID if it has none."""
        return self._with_id(self.called(account), account)

    def called(self, account: AccountId) -> str:
        """Returns an account's display name, or "" if it has none."""
        if len(self.book.accounts) != self._indexed_count:
            entries = reversed(self.book.accounts.items())  # an account's first name wins
            self._accounts = {entry.id: name for name, entry in entries}
            self._indexed_count = len(self.book.accounts)
        if account in self._accounts:
            return self._accounts[account]
        if account in self.more:
            return self.more[account]
        units = self.book.units.items()
        issued = (symbol for symbol, unit in units if issuance_account(unit.id) == account)
        return next((f"issuer of {symbol}" for symbol in issued), "")

    def principal(self, principal: PrincipalId) -> str:
        """Returns a principal's display name, or its ID if it has none."""
        name = self.book.principal_name(principal)
        return self._with_id("" if name == principal.hex() else name, principal)

    def money(self, steps: int, unit: UnitId | None) -> str:
        """Formats an amount in its unit, or in minor units if the unit is unknown."""
        symbol = "" if unit is None else self.book.symbol(unit)
        if not symbol:
            if self.write is None or unit is None:
                return f"{steps} steps"
            return self.write(steps, unit)
        return format_amount(steps, symbol, self.book.units[symbol].exponent)

    def unit_of(self, *accounts: AccountId | None) -> UnitId | None:
        """Returns the unit of the first account whose unit can be determined."""
        for account in accounts:
            if account is None:
                continue
            if account not in self._units:
                known = _known_unit(self.book, account)
                if known is None and self.find_unit is not None:
                    known = self.find_unit(account)
                self._units[account] = known
            if self._units[account] is not None:
                return self._units[account]
        return None

    def destination(self, destination: Destination) -> str:
        """Describes the amount and payee of a cross-ledger destination.

        The amount is in minor units if the payee is not in the address book.
        """
        if self._payees is None:
            self._payees = {}
            with suppress(ConfigurationError):  # this affects only the formatting
                for name, each in RemoteAddressBook(self.book.path.parent).payees().items():
                    self._payees[each.account, each.ledger_id[:4]] = name, amount_formatter(each)
        if found := self._payees.get((destination.account, destination.ledger)):
            name, write = found
            return f"{write(destination.amount)} to {self._with_id(name, destination.account)}"
        account, ledger = self.id(destination.account), destination.ledger.hex()
        return f"{destination.amount} steps to {account} on ledger {ledger}"

    def id(self, value: bytes) -> str:
        """Formats an ID as hex, abbreviated if `are_ids_short` is set."""
        text = value.hex()
        return f"{text[:_SHORT_DIGITS]}…" if self.are_ids_short else text

    def _with_id(self, name: str, value: bytes) -> str:
        if not name:
            return self.id(value)
        return f"{name} ({self.id(value)})" if self.have_ids else name


@dataclass(frozen=True, slots=True)
class Phrase:
    """A description of a record or effect: verb, amount, parties and details.

    For example, `what` is `paid` and `amount` is `-12.50 USD`. `amount` and `whom` may be "".
    """

    what: str
    amount: str = ""
    whom: str = ""
    more: str = ""

    def __str__(self) -> str:
        said = " ".join(part for part in (self.what, self.amount, self.whom) if part)
        if not self.more:
            return said
        return f"{said}, {self.more}" if self.amount or self.whom else f"{said} {self.more}"

    @property
    def rest(self) -> str:
        """The parties and details, without the verb and amount."""
        return ", ".join(part for part in (self.whom, self.more) if part)


def record_phrase(record: Record | Raw, names: Names, *hints: AccountId) -> Phrase:
    """Describes a record in words. `hints` are accounts that help determine the record's unit."""
    if isinstance(record, Raw):
        return Phrase(f"record of kind {record.kind:#06x}")
    debit, credit = _debit_and_credit(record)
    unit = getattr(record, "unit", None) or names.unit_of(debit, credit, *hints)
    whom, more = _from_to(debit, credit, names), ", ".join(_extra_details(record, names))
    return Phrase(_verb(record), _format_amount(record, names, unit), whom, more)


def record_phrase_to(account: AccountId, record: Record | Raw, names: Names) -> Phrase:
    """Describes a record from the point of view of one account."""
    if isinstance(record, Raw):
        return Phrase(f"record of kind {record.kind:#06x}")
    debit, credit = _debit_and_credit(record)
    is_others = debit is not None and credit is not None and account not in (debit, credit)
    # an exchange: its impact on this account, in the other unit, is shown as an effect
    if is_others:
        return record_phrase(record, names)
    is_payee = credit == account
    amount = _format_amount(record, names, names.unit_of(account))
    if amount and record.KIND in OF_RECORDS and OF_RECORDS[record.KIND].posted:
        amount = f"{'+' if is_payee else '-'}{amount}"
    other = debit if is_payee else credit
    whom = "" if other is None else names.account(other)
    return Phrase(
        _verb(record, is_payee=is_payee), amount, whom, ", ".join(_extra_details(record, names))
    )


def effect_phrase(effect: Effect, names: Names) -> Phrase:
    debit, credit = effect.debit_account, effect.credit_account
    amount = names.money(effect.amount, names.unit_of(debit, credit))
    whom = _from_to(debit, credit, names)
    if effect.cause in _STAYS_WITH_PAYER:
        whom = f"back to {names.account(debit)}"
    return Phrase(EFFECTS[effect.cause][0], amount, whom)


def effect_phrase_for(
    account: AccountId, effect: Effect, names: Names, *, as_payer: bool = False
) -> Phrase:
    """Describes an effect from the point of view of one account. If that account is on both sides,
    `as_payer` selects the debit.
    """
    is_payee = effect.credit_account == account and not as_payer
    amount = names.money(effect.amount, names.unit_of(account))
    # Only a posted amount gets a sign. The others were reserved, released or claimed.
    if effect.amount and OF_EFFECTS[effect.cause].posted:
        amount = f"{'+' if is_payee else '-'}{amount}"
    other = effect.debit_account if is_payee else effect.credit_account
    # `EFFECTS` has two verbs for each cause: the payer's first, then the payee's.
    return Phrase(EFFECTS[effect.cause][is_payee], amount, names.account(other))


def format_reason(record: Record | Raw | None, names: Names) -> str:
    """Formats why a record was made: the earlier payment it refers to, its time of use, reason,
    reference and destination.
    """
    grounds = *_time_of_use(record, names), *_format_fields(record, _GROUNDS)
    return ", ".join((*grounds, *_cross_ledger_details(record, names)))


def partial_capture(record: Record | Raw | None, effects: Iterable[Effect]) -> Capture | None:
    """Returns `record` if it is a capture whose `amount` may differ from what it has paid.

    That amount is the price of the call's whole usage so far. The result is None for other records,
    and for a final capture whose `effects` paid all of it. The record must have been executed.
    """
    if not isinstance(record, Capture):
        return None
    paid = sum(each.amount for each in effects if each.cause is Cause.CAPTURE)
    return None if record.final and paid == record.amount else record


def call_price(capture: Capture, amount: str) -> str:
    """Describes a capture's own `amount`, which is the price of all of its call's usage."""
    return f"a call priced at {amount}{'' if capture.final else ' so far'}"


def with_call_total(phrase: Phrase, record: Record | Raw, effects: Iterable[Effect]) -> Phrase:
    """Marks the amount in a partial capture's description as the price of all its usage."""
    if (capture := partial_capture(record, effects)) is None:
        return phrase
    extent = "whole usage" if capture.final else "usage so far"
    return replace(phrase, amount=f"{phrase.amount} as the price of the call's {extent}")


def is_estimate(record: Record | Raw | None) -> bool:
    return isinstance(record, Capture | Meter) and record.source.is_estimate


def mark_rejected(phrase: Phrase, code: Code) -> Phrase:
    """Rewrites a record's description to say that it was rejected, and why."""
    rest = f"{phrase.rest}: " if phrase.rest else ""
    return Phrase(f"not {phrase.what}", phrase.amount.lstrip("+-"), f"{rest}{code.meaning}")


def _verb(record: Record, *, is_payee: bool = False) -> str:
    operation = getattr(record, "operation", None)
    if isinstance(operation, Enum):
        return record.SAID[operation.name]
    return payer_verb(record.KIND, is_payee=is_payee)


def payer_verb(kind: Kind, *, is_payee: bool = False) -> str:
    """Returns the verb that describes a kind of record from the payer's or the payee's point of
    view.
    """
    words = RECORD_TYPES[kind].SAID
    return words["payee" if is_payee and "payee" in words else ""]


def record_accounts(record: Record | Raw) -> list[AccountId]:
    return (
        []
        if isinstance(record, Raw)
        else [each for each in _debit_and_credit(record) if each is not None]
    )


def _debit_and_credit(record: Record) -> tuple[AccountId | None, AccountId | None]:
    debit, credit = (
        next((getattr(record, name) for name in names if hasattr(record, name)), None)
        for names in (_DEBIT, _CREDIT)
    )
    if isinstance(record, Issue):
        return issuance_account(record.unit), credit
    return debit, issuance_account(record.unit) if isinstance(record, Burn) else credit


def _format_amount(record: Record, names: Names, unit: UnitId | None) -> str:
    if isinstance(record, Ceiling):  # shown even if it is zero
        return names.money(record.ceiling, unit)
    steps = next((getattr(record, name) for name in _AMOUNT if hasattr(record, name)), 0)
    return names.money(steps, unit) if steps else ""


def _from_to(debit: AccountId | None, credit: AccountId | None, names: Names) -> str:
    given = ("from", debit), ("to", credit)
    return " ".join(f"{word} {names.account(who)}" for word, who in given if who is not None)


def _extra_details(record: Record, names: Names) -> Iterator[str]:
    if isinstance(record, Issuer | Succession):
        yield f"for {names.book.symbol(record.unit) or names.id(record.unit)}"
    account = getattr(record, "account", None)
    if account and any(account):
        yield names.account(account)
    for name, word in _PRINCIPALS.items():
        principal = getattr(record, name, None)
        if principal and any(principal):
            relation = "of" if isinstance(record, Key) else word  # or it reads as the key's name
            yield f"{relation} {names.principal(principal)}".strip()
    for name, word in _IDS.items():
        value = getattr(record, name, None)
        if value and any(value):
            yield f"{word} {names.id(value)}"
    yield from _time_of_use(record, names)
    yield from _format_fields(record, _PLAIN)
    if is_estimate(record):
        yield ESTIMATE
    yield from _cross_ledger_details(record, names)


def _time_of_use(record: Record | Raw | None, names: Names) -> Iterator[str]:
    if isinstance(record, Capture | Meter) and record.occurred_at_ns:
        yield f"used {format_instant(record.occurred_at_ns, names.zone)} {names.zone}"


def _cross_ledger_details(record: Record | Raw | None, names: Names) -> Iterator[str]:
    if isinstance(record, Reserve) and record.destination is not None:
        yield f"to pay {names.destination(record.destination)}"
    if isinstance(record, Capture) and record.destination is not None:
        paid = names.destination(record.destination)
        yield f"for paying {paid} (record {record.delivered} there)"


def _format_fields(record: Record | Raw | None, names: Iterable[str]) -> Iterator[str]:
    """Yields the named fields of a record as text, skipping default values."""
    for name in names:
        value = getattr(record, name, None)
        if value and value is not CorrectionReason.OTHER:
            text = value.name.lower() if isinstance(value, Enum) else str(value)
            if isinstance(record, Release):
                text = ReturnReason.text_of(record.reason).removesuffix(".")
                text = text[0].lower() + text[1:]
            yield f"{_PLAIN[name]} {text}".strip()
