"""Escapes untrusted text for terminals, shells, CSV and JSON.

Anyone can register a name like `=1+1`, so all text that this package prints or writes to a table
goes through one of these functions:

    for_terminal   escapes characters that move the cursor, hide text or change its direction
    for_shell      quotes an argument of a suggested command
    for_csv        prevents formulas and loss of digits in spreadsheets
    for_json       adds string copies of integers that JavaScript would round

All changes are visible, and safe text is left unchanged.
"""

import logging
import re
import shlex
import unicodedata
from collections.abc import Mapping
from typing import Any, Final

# Control, invisible and bidirectional characters, lone surrogates, and line and paragraph
# separators.
_UNSEEN: Final = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
_JOINERS: Final = "\u200c\u200d"  # needed by emoji and by some languages
_FORMULA: Final = re.compile(r"[\s\ufeff]*[=+\-@\uff1d\uff0b\uff0d\uff20]|[\t\r\n]")
_NUMBER: Final = re.compile(r"[+-]?[0-9]+(\.[0-9]+)?")
# More than the 15 digits that a spreadsheet keeps, leading zeros, an exponent, or a phone
# number's plus sign.
_CHANGED: Final = re.compile(
    r"[+-]?(?:0*[1-9][0-9]{15,}|0[0-9]+|[0-9]+(?:\.[0-9]+)?e[+-]?[0-9]+)|\+[0-9]+(?:\.[0-9]+)?",
    re.IGNORECASE,
)
_EXACT_IN_JAVASCRIPT: Final = 2**53
TEXT_SUFFIX: Final = "_text"


class Exact(str):
    """The digits of an integer that may exceed 2^53, for JSON output.

    `for_json` writes it as both a number and a string. Otherwise it serializes as a string.
    """

    __slots__ = ()


def for_terminal(text: str, keep: str = "") -> str:
    """Escapes control and invisible characters, except those in `keep`."""
    if text.isascii() and text.isprintable():
        return text
    return "".join(
        character
        if character in keep or _is_seen(character, before)
        else character.encode("unicode_escape").decode("ascii")
        for before, character in zip(f" {text}", text, strict=False)
    )


def _is_seen(character: str, before: str) -> bool:
    if character in _JOINERS:
        return not before.isascii()  # after ASCII, a joiner would only hide a difference
    return unicodedata.category(character) not in _UNSEEN


def escape_logs(*names: str) -> None:
    """Makes these loggers escape their messages, whichever handlers the program has."""
    for name in names:
        logging.getLogger(name).addFilter(_escape_record)


def _escape_record(record: logging.LogRecord) -> bool:
    keep = "\n" if record.args and "\n" in str(record.msg) else ""  # a template for a traceback
    record.msg, record.args = for_terminal(record.getMessage(), keep), ()
    if record.exc_info:
        lines = logging.Formatter().formatException(record.exc_info).split("\n")
        record.exc_text = "\n".join(f"  {for_terminal(line)}" for line in lines)
    return True


def for_shell(text: str) -> str:
    return shlex.quote(text)


def for_csv(text: str) -> str:
    """Escapes a cell so that a spreadsheet neither evaluates nor alters it.

    A would-be formula is prefixed with an apostrophe. A number that would lose digits is prefixed
    with a tab, which spreadsheets treat as text and number parsers ignore.
    """
    if is_changed_by_spreadsheet(text):
        return f"\t{text}"
    return f"'{text}" if _FORMULA.match(text) and not _NUMBER.fullmatch(text) else text


def is_changed_by_spreadsheet(text: str) -> bool:
    """Whether a spreadsheet would parse the text as a number and alter it."""
    return _CHANGED.fullmatch(text) is not None


def for_json(data: Any) -> Any:  # noqa: ANN401 - any JSON
    """Adds a `_text` string copy of each integer that JavaScript could round.

    This applies to fields that are `Exact`, exceed 2^53, or end in `_ns`. For example,
    `timestamp_ns` stays a number and gains `timestamp_ns_text`.
    """
    if isinstance(data, dict | Mapping):  # the test for `Mapping` is slow
        made: dict[str, Any] = {}
        for name, value in data.items():
            if type(value) is str:
                made[name] = value
                continue
            made[name] = int(value) if isinstance(value, Exact) else for_json(value)
            if _needs_text(name, value):
                made[f"{name}{TEXT_SUFFIX}"] = str(value)
        return made
    if isinstance(data, list | tuple):
        return [for_json(each) for each in data]
    return data


def _needs_text(name: str, value: object) -> bool:
    if isinstance(value, int) and not isinstance(value, bool):
        return name.endswith("_ns") or abs(value) > _EXACT_IN_JAVASCRIPT
    return isinstance(value, Exact)
