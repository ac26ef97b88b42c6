"""Parses and formats amounts such as `12.50 USD`.

An amount is in whole units, with at most the unit's number of decimals. Any number but 0 needs a
unit, because `12` could mean twelve dollars or twelve billionths of a dollar.

Only unambiguous text is accepted. `12,50 USD`, `1,000,000 USD` and `1 000 USD` are valid, but
`1,000 USD` is not. For a unit without decimals, a comma always separates thousands: `1,000 JPY`. A
single point starts the decimals, except that `1.000 EUR` is rejected, because it probably means a
thousand. Nothing is rounded, and all arithmetic uses ints.
"""

import re
import unicodedata
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple, SupportsInt

from tallystick.errors import InvalidArgument
from tallystick_ledger.limits import MAX_AMOUNT, MAX_UNIT_EXPONENT

# 39 digits with separators, 18 decimals, a symbol, and room for extra zeros.
_MAX_CHARACTERS: Final = 160
_SHOWN_CHARACTERS: Final = 40

_DECIMAL_POINT: Final = re.compile(r"([0-9]+)(?:\.([0-9]+))?")
_DECIMAL_COMMA: Final = re.compile(r"([0-9]+),([0-9]+)")
# Groups of three digits with a consistent separator. A different one starts the decimals.
_GROUPED: Final = re.compile(
    r"([1-9][0-9]{0,2}(?P<sign>[ ,.'])[0-9]{3}(?:(?P=sign)[0-9]{3})*)(?:(?!(?P=sign))[.,]([0-9]+))?"
)
_WITHOUT_SPACE: Final = re.compile(r"([0-9][0-9.,' ]*)([A-Z][A-Z0-9._-]*)")
_SYMBOL: Final = re.compile(r"[0-9._-]*[A-Z][A-Z0-9._-]*")
_SCIENTIFIC: Final = re.compile(r"[0-9.,]+[eE][+-]?[0-9]+")
_THOUSANDS: Final = re.compile("[1-9][0-9]{0,2}")
# Maps fullwidth characters from CJK keyboards, and curly apostrophes, to ASCII.
_SAME_AS: Final = {code: code - 0xFEE0 for code in range(0xFF01, 0xFF5F)} | {0x2019: "'"}


@dataclass(frozen=True, slots=True)
class ParsedAmount:
    """An amount in minor units, with its unit's symbol (empty for a bare 0)."""

    steps: int
    symbol: str = ""


class _ParsedAmount(NamedTuple):
    """One possible interpretation of an amount's text."""

    whole: str
    fraction: str
    symbol: str


def parse_amount(
    text: str, exponents: Mapping[str, int], *, unit: str = "", example: str = "USD"
) -> ParsedAmount:
    """Parses an amount such as `12.50 USD`, and rejects ambiguous input.

    Args:
        text: A number and a symbol, such as `12.50 USD`.
        exponents: The number of decimals of each known unit, by symbol.
        unit: The unit of a number without a symbol. If empty, such a number must be 0.
        example: The symbol to use in error advice.

    Raises:
        InvalidArgument: The text is malformed or ambiguous, has no unit or an unknown one, or has
            too many decimals.
    """
    plain = " ".join(text.translate(_SAME_AS).split())
    shown = _quote(text)
    if len(plain) > _MAX_CHARACTERS:
        raise InvalidArgument(f"{shown} is too long for an amount: {len(plain):,} characters.")
    _reject_unsupported_notations(plain, shown, exponents, example)
    meanings = {
        each for each in _interpretations(plain) if not each.symbol or each.symbol in exponents
    }
    if not meanings:
        raise _invalid_amount_error(plain, shown, exponents, example)
    if not unit and any(not each.symbol for each in meanings) and re.search("[.,]", plain):
        number = plain if _DECIMAL_POINT.fullmatch(plain) else "12.50"
        raise InvalidArgument(
            f"{shown} is ambiguous: it has a point or comma but no unit.",
            advice=f"Add the unit: {number} {example}.",
        )
    if len(meanings) > 1 and not any(exponents.get(each.symbol or unit) for each in meanings):
        whole = {each for each in meanings if not each.fraction}
        meanings = whole or meanings  # in a unit without decimals
    if len(meanings) == 1:
        meanings |= _as_thousands(next(iter(meanings)), exponents, unit)
    if len(meanings) > 1:
        ways = sorted(f"{each.whole}.{each.fraction}".rstrip(".") for each in meanings)
        raise InvalidArgument(
            f"{shown} is ambiguous: it can mean {' or '.join(ways)}.",
            advice="Omit thousands separators, and use a point for decimals.",
        )
    (meaning,) = meanings
    amount = _to_minor_units(meaning, meaning.symbol or unit, exponents, shown)
    if amount.steps and not amount.symbol:
        raise _missing_unit_error(amount.steps, example, exponents.get(example, 0))
    return amount


def symbols_in(text: str) -> list[str]:
    """Returns the unit symbols that an amount's text can mean."""
    plain = " ".join(text[:_MAX_CHARACTERS].translate(_SAME_AS).split())
    return sorted({x.symbol for x in _interpretations(plain) if _SYMBOL.fullmatch(x.symbol)})


def format_amount(steps: int, symbol: str, exponent: int) -> str:
    """Formats an amount in minor units, such as `12.50 USD`.

    Shows at least two decimals if the unit has them, and no further trailing zeros.

    Raises:
        InvalidArgument: The amount is not a whole number.
    """
    steps = _whole_number(steps)
    sign, digits = "-" if steps < 0 else "", str(abs(steps)).rjust(exponent + 1, "0")
    point = len(digits) - exponent
    whole = digits[:point]
    fraction = digits[point:].rstrip("0").ljust(min(2, exponent), "0")
    return f"{sign}{whole}{'.' + fraction if fraction else ''} {symbol}".rstrip()


def _whole_number(amount: SupportsInt) -> int:
    """Converts a number without a fraction, such as the `Decimal` of an SQL sum, to an int."""
    if type(amount) is int:
        return amount
    with suppress(ValueError, OverflowError):  # it is not finite
        if str(amount) not in {"True", "False"} and int(amount) == amount:
            return int(amount)
    raise InvalidArgument(
        f"Invalid amount: {amount!r}.", advice="Expected a whole number of minor units."
    )


def _to_minor_units(
    meaning: _ParsedAmount, symbol: str, exponents: Mapping[str, int], shown: str
) -> ParsedAmount:
    exponent = exponents[symbol] if symbol else 0
    if len(meaning.fraction.rstrip("0")) > exponent:
        raise InvalidArgument(
            f"{shown} has too many decimals: {symbol} has {exponent} "
            f"decimal{'' if exponent == 1 else 's'}.",
            advice="Amounts are never rounded.",
        )
    steps = int(meaning.whole + meaning.fraction[:exponent].ljust(exponent, "0"))
    if steps > MAX_AMOUNT:
        raise InvalidArgument(f"{shown} is too large: it exceeds 128 bits.")
    return ParsedAmount(steps, symbol)


@lru_cache(2)  # several checks of one amount need them
def _interpretations(plain: str) -> tuple[_ParsedAmount, ...]:
    return tuple(_find_interpretations(plain))


def _find_interpretations(plain: str) -> Iterator[_ParsedAmount]:
    for number, symbol in _split(plain):
        if found := _DECIMAL_POINT.fullmatch(number):
            yield _ParsedAmount(found[1], found[2] or "", symbol)
            continue
        if found := _DECIMAL_COMMA.fullmatch(number):
            yield _ParsedAmount(found[1], found[2], symbol)
        if found := _GROUPED.fullmatch(number):
            yield _ParsedAmount(re.sub("[^0-9]", "", found[1]), found[3] or "", symbol)


def _as_thousands(
    meaning: _ParsedAmount, exponents: Mapping[str, int], unit: str
) -> set[_ParsedAmount]:
    """Returns the alternative reading of a number such as `1.000`, with the dot as a thousands
    separator, if plausible.
    """
    exponent = exponents.get(meaning.symbol or unit, MAX_UNIT_EXPONENT)
    if exponent < 3 and meaning.fraction == "000" and _THOUSANDS.fullmatch(meaning.whole):
        return {_ParsedAmount(f"{meaning.whole}000", "", meaning.symbol)}
    return set()


def _split(plain: str) -> Iterator[tuple[str, str]]:
    """Yields each way to split the text into a number and a symbol."""
    yield plain, ""
    if " " in plain:
        before, _, last = plain.rpartition(" ")
        yield before, last
        first, _, behind = plain.partition(" ")
        yield behind, first
    if found := _WITHOUT_SPACE.fullmatch(plain):
        yield found[1].strip(), found[2]


def _reject_unsupported_notations(
    plain: str, shown: str, exponents: Mapping[str, int], example: str
) -> None:
    """Raises a specific error for negative, currency-sign and other unsupported forms."""
    if plain.startswith(("-", "\N{MINUS SIGN}")) and re.search("[0-9]", plain):
        raise InvalidArgument(
            f"{shown} is negative, which is not allowed.",
            advice="Use a positive amount. The command determines the direction of the payment.",
        )
    if "Sc" in map(unicodedata.category, plain):
        raise InvalidArgument(
            f"{shown} uses a currency sign, which does not identify a unit.",
            advice=f"Use the unit's symbol: 5 {example}.",
        )
    if _SCIENTIFIC.fullmatch(plain):
        raise InvalidArgument(
            f"{shown} is in scientific notation, which is not supported.",
            advice="Write out all digits, such as 1000.",
        )
    if plain != plain.upper() and (
        _has_known_symbol(plain.upper(), exponents) and not _has_known_symbol(plain, exponents)
    ):
        raise InvalidArgument(
            f"{shown} has a lowercase unit symbol.", advice=f"Write {plain.upper()}."
        )


def _has_known_symbol(plain: str, exponents: Mapping[str, int]) -> bool:
    return any(each.symbol in exponents for each in _interpretations(plain))


def _missing_unit_error(number: int, symbol: str, exponent: int) -> InvalidArgument:
    advice = f"Write {number} {symbol}"
    if exponent:
        minor = f"{number} minor unit{'' if number == 1 else 's'}"
        advice += f", or {format_amount(number, symbol, exponent)} for {minor}"
    return InvalidArgument(f"The amount {number} has no unit.", advice=f"{advice}.")


def _invalid_amount_error(
    plain: str, shown: str, exponents: Mapping[str, int], example: str
) -> InvalidArgument:
    units = [word for word in plain.split() if word in exponents]
    if len(set(units)) > 1:
        return InvalidArgument(
            f"{shown} contains {len(units)} units.",
            advice="Put quotation marks around an amount that is an option's value: '5 "
            f"{units[-1]}'.",
        )
    for each in _interpretations(plain):
        if _SYMBOL.fullmatch(each.symbol):
            return InvalidArgument(
                f"The unit {each.symbol} is not in the address book.",
                advice="Register it (tallystick unit new), or add it (tallystick unit add).",
            )
    return InvalidArgument(f"Invalid amount: {shown}.", advice=f"Write it as in 12.50 {example}.")


def _quote(text: str) -> str:
    """Quotes user input for an error message, truncating it if it is long."""
    return repr(text if len(text) <= _SHOWN_CHARACTERS else text[:_SHOWN_CHARACTERS] + "…")
