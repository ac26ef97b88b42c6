"""Templates, translations and the formatting of values.

Templates escape everything, and make control and invisible characters visible, because anybody can
register any name on the ledger.
"""

import gettext
import hashlib
import io
from functools import cache
from pathlib import Path
from typing import Final

from babel.messages.mofile import write_mo
from babel.messages.pofile import read_po
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup

from tallystick.texts.amounts import format_amount
from tallystick.texts.escaping import for_shell, for_terminal
from tallystick_gateway.problems import translatable as translatable  # noqa: PLC0414 - for pages

PACKAGE: Final = Path(__file__).parent.parent
LANGUAGES: Final = {"en": "English", "zh-CN": "中文"}
CENT_DIGITS: Final = 2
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
        "shell": for_shell,
        "whole_cents": whole_cents,
    }
    environment.globals["asset_version"] = _asset_version()
    return environment


def compile_templates() -> None:
    """Compiles all templates, which would otherwise delay the first visit of each page."""
    for environment in map(templates, LANGUAGES):
        for name in environment.list_templates():
            environment.get_template(name)


def decimal(steps: int, exponent: int) -> str:
    """Formats an amount in minor units without its unit, as forms and CSV files have it."""
    return format_amount(steps, "x", exponent).partition(" ")[0]


def amount(steps: int, exponent: int) -> Markup:
    """Formats an exact amount. Digits after the cents and the first three are set smaller."""
    whole, point, fraction = decimal(abs(steps), exponent).partition(".")
    zeros = len(fraction) - len(fraction.lstrip("0"))
    shown = 2 if int(whole) else max(2, zeros + _LEADING_DIGITS)
    sign = "\N{MINUS SIGN}" if steps < 0 else ""
    parts = f"{sign}{int(whole):,}", point + fraction[:shown], fraction[shown:]
    return Markup("<data>{}<span>{}<small>{}</small></span></data>").format(*parts)


def whole_cents(steps: int, exponent: int) -> int:
    """Rounds a balance down to cents, unless that would make it look empty."""
    cent: int = 10 ** max(0, exponent - CENT_DIGITS)
    return steps - steps % cent if steps >= cent else steps


@cache
def _asset_version() -> str:
    files = sorted((PACKAGE / "static").iterdir())
    return hashlib.sha256(b"".join(each.read_bytes() for each in files)).hexdigest()[:12]
