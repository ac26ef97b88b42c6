"""Parses the fields that several forms have."""

from collections.abc import Iterator
from contextlib import contextmanager

from tallystick import AccountId, InvalidArgument
from tallystick.texts.amounts import parse_amount
from tallystick_console.console import ConsoleContext, label_of
from tallystick_console.errors import PageError
from tallystick_console.web.rejections import rejections
from tallystick_console.web.site import PageRequest
from tallystick_console.web.text import decimal
from tallystick_gateway.api_keys import ApiKey
from tallystick_gateway.customers.lookup import Customer, Ends, Member
from tallystick_ledger.limits import ID_BYTES, MAX_AMOUNT


@contextmanager
def marking(field: str) -> Iterator[None]:
    """Marks a form's field if the `with` body refuses it."""
    try:
        yield
    except PageError as error:
        error.field = field
        raise


@contextmanager
def showing_rejections(visit: PageRequest) -> Iterator[None]:
    """Like `rejections`, but the rest of the page is still shown."""
    try:
        with rejections(visit):
            yield
    except PageError as error:
        visit.error = visit.error or error.message


def customer_of(console: ConsoleContext, visit: PageRequest, account: str) -> Customer:
    found = account_of(account)
    if customer := found and console.lookup.customer(found.hex()):
        return customer
    raise visit.not_found()


def keys_to_end(visit: PageRequest) -> Ends:
    """Returns which keys end with a replaced key. Keeping them takes an explicit choice."""
    return Ends.NOTHING if visit.field("made_keys") == "keep" else Ends.MADE_KEYS


def added_with(console: ConsoleContext, visit: PageRequest, key: ApiKey | None) -> list[Member]:
    """Returns the members to offer for removal after a key's replacement. Call it before that."""
    may_remove = visit.who.key is None or visit.who.is_lead
    is_offered = may_remove and keys_to_end(visit) is Ends.MADE_KEYS
    return console.lookup.added_with(key) if key and is_offered else []


def stopped_keys(console: ConsoleContext, visit: PageRequest, team: Customer) -> list[str]:
    """Returns the names of a team's keys that need a new secret, if the viewer manages the team."""
    if visit.who.key and not visit.who.is_lead:
        return []
    return [label_of(key) for key in console.lookup.keys_of(team).values() if key.needs_secret]


def amount_field(console: ConsoleContext, visit: PageRequest, most: int = MAX_AMOUNT) -> int:
    """Returns the field `amount` in minor units, from 1 to `most`."""
    unit, exponent = console.settings.unit, console.exponent
    try:
        amount = parse_amount(visit.field("amount"), {unit: exponent}, unit=unit).steps
    except InvalidArgument:
        amount = 0
    if not amount:
        message = visit.gettext(
            "Invalid amount. Expected a number above 0 with at most %(digits)s decimals.",
            digits=exponent,
        )
        raise PageError(message, field="amount")
    if amount > most:
        limit = f"{decimal(most, exponent)} {unit}"
        message = visit.gettext("The amount must be at most %(most)s.", most=limit)
        raise PageError(message, field="amount")
    return amount


def account_of(text: str) -> AccountId | None:
    """Returns the account with this id in hexadecimal, or None if it is no id."""
    try:
        account = bytes.fromhex(text)
    except ValueError:
        return None
    return AccountId(account) if len(account) == ID_BYTES else None
