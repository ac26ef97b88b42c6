"""Templates, translations and the formatting of values.

Templates escape everything, and make control and invisible characters visible, because anybody can
register any name on the ledger.
"""

import gettext
import hashlib
import io
import re
from functools import cache, lru_cache
from pathlib import Path
from typing import Final

from babel.messages.mofile import write_mo
from babel.messages.pofile import read_po
from babel.numbers import get_currency_precision, is_currency
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup

from tallystick.texts.amounts import format_amount
from tallystick.texts.escaping import for_shell, for_terminal
from tallystick_gateway.problems.seller_problems import (
    translatable as translatable,  # noqa: PLC0414 - for pages
)

PACKAGE: Final = Path(__file__).parent.parent
LANGUAGES: Final = {"en": "English", "zh-CN": "中文"}
_SMALL_TOTAL_DIGITS: Final = 2  # significant digits
_LEADING_DIGITS: Final = 3


def choose_language(chosen: str, accepted: str) -> str:
    """Returns the visitor's choice, or else the first supported language of `Accept-Language`."""
    if chosen in LANGUAGES:
        return chosen
    by_prefix = {each[:2]: each for each in LANGUAGES}
    prefixes = (each.strip()[:2].lower() for each in accepted.split(","))
    return next((by_prefix[each] for each in prefixes if each in by_prefix), "en")


@cache
def translations(language: str) -> gettext.NullTranslations:
    """Compiles a language's catalog in memory, so that there is no build step."""
    if language == "en":
        return gettext.NullTranslations()
    compiled = io.BytesIO()
    with (PACKAGE / "locale" / f"{language.replace('-', '_')}.po").open("rb") as file:
        write_mo(compiled, read_po(file))
    compiled.seek(0)
    return gettext.GNUTranslations(compiled)


@cache
def templates(language: str) -> Environment:
    environment = Environment(
        loader=FileSystemLoader(PACKAGE / "templates"),
        autoescape=True,
        auto_reload=False,
        extensions=["jinja2.ext.i18n"],
        finalize=lambda value: for_terminal(value, "\n") if type(value) is str else value,
        lstrip_blocks=True,
        trim_blocks=True,
        undefined=StrictUndefined,
    )
    environment.policies["ext.i18n.trimmed"] = True
    install = environment.install_gettext_translations  # type: ignore[attr-defined]
    install(translations(language), newstyle=True)
    environment.filters |= {
        "amount": amount,
        "decimal": decimal,
        "number": "{:,}".format,
        "round_total": round_total,
        "rounded": rounded,
        "shell": for_shell,
    }
    environment.globals |= {"asset_version": _asset_version(), "has_word": has_word}
    return environment


def compile_templates() -> None:
    """Compiles all templates, which would otherwise delay the first visit of each page."""
    for environment in map(templates, LANGUAGES):
        for name in environment.list_templates():
            environment.get_template(name)


def has_word(text: str, word: str) -> bool:
    """Whether a text has a word, also capitalized. Chinese has no spaces around its words."""
    forms = [each for each in (word, word[0].upper() + word[1:]) if each in text]
    return any(re.search(rf"(?<![A-Za-z]){re.escape(x)}s?(?![A-Za-z])", text) for x in forms)


def decimal(steps: int, exponent: int) -> str:
    """Formats an amount in minor units without its unit, as forms and CSV files have it."""
    return format_amount(steps, "x", exponent).partition(" ")[0]


def amount(steps: int, exponent: int) -> Markup:
    """Formats an exact amount. Digits after the cents and the first three are muted."""
    whole, point, fraction = decimal(abs(steps), exponent).partition(".")
    zeros = len(fraction) - len(fraction.lstrip("0"))
    shown = 2 if int(whole) else max(2, zeros + _LEADING_DIGITS)
    sign = "\N{MINUS SIGN}" if steps < 0 else ""
    parts = f"{sign}{int(whole):,}", point + fraction[:shown], fraction[shown:]
    return Markup("<data>{}<span>{}<small>{}</small></span></data>").format(*parts)


def round_total(steps: int, exponent: int, unit: str) -> int:
    """Rounds an amount half away from zero to the currency's usual decimals, in minor units.

    An amount below the last of those decimals keeps two significant digits.
    """
    # `dropped` is the number of trailing digits that become zero.
    size, dropped = abs(steps), max(0, exponent - _decimals(unit)[1])
    if size < 10**dropped:
        dropped = max(0, len(str(size)) - _SMALL_TOTAL_DIGITS)
    step: int = 10**dropped
    return (size + step // 2) // step * step * (-1 if steps < 0 else 1)


def rounded(steps: int, exponent: int, unit: str) -> Markup:
    """Formats a rounded total, whose tooltip has the exact amount."""
    whole, _, fraction = decimal(abs(round_total(steps, exponent, unit)), exponent).partition(".")
    # A fraction is padded to the `usual` decimals. A whole amount gets the `fewest`, which is none
    # unless the unit is a currency.
    fewest, usual = _decimals(unit)
    fraction = fraction.rstrip("0")
    fraction = fraction.ljust(min(exponent, usual if fraction else fewest), "0")
    sign = "\N{MINUS SIGN}" if steps < 0 else ""
    parts = (
        amount(steps, exponent).striptags(),
        f"{sign}{int(whole):,}",
        fraction and f".{fraction}",
    )
    return Markup('<data title="{}">{}<span>{}</span></data>').format(*parts)


@lru_cache
def _decimals(unit: str) -> tuple[int, int]:
    """Returns the decimals of whole amounts, such as tokens, and of other amounts."""
    usual = get_currency_precision(unit.upper())
    return usual if is_currency(unit.upper()) else 0, usual


@cache
def _asset_version() -> str:
    files = sorted((PACKAGE / "static").iterdir())
    return hashlib.sha256(b"".join(each.read_bytes() for each in files)).hexdigest()[:12]
