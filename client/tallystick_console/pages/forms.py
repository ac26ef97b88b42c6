"""Parses the fields that several forms have."""

from tallystick import AccountId, InvalidArgument
from tallystick.texts.amounts import parse_amount
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.web.site import PageRequest
from tallystick_console.web.text import decimal
from tallystick_ledger.limits import ID_BYTES, MAX_AMOUNT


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
        raise PageError(message)
    if amount > most:
        limit = f"{decimal(most, exponent)} {unit}"
        raise PageError(visit.gettext("The amount must be at most %(most)s.", most=limit))
    return amount


def account_of(text: str) -> AccountId | None:
    """Returns the account with this id in hexadecimal, or None if it is no id."""
    try:
        account = bytes.fromhex(text)
    except ValueError:
        return None
    return AccountId(account) if len(account) == ID_BYTES else None
