"""Texts on their way out: none is more than text to a terminal, shell, spreadsheet or JavaScript.

Anybody may register a name like `=1+1`, and a message may hold any character. So every text that
this package prints or writes to a table goes through one of these:

    for_terminal   no character that moves the cursor, hides text or turns its direction
    for_shell      one word of a command that people are advised to type
    for_csv        no formula, and no number that loses digits in a spreadsheet
    for_json       whole numbers that JavaScript would round stand beside themselves as text

What they change they change visibly, and texts without such things stay as they are.
"""

import re
import shlex
import unicodedata
from collections.abc import Mapping
from typing import Any, Final

# Control characters, invisible ones and those that turn the direction, lone surrogates, and
# separators of lines and paragraphs.
_UNSEEN: Final = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
_JOINERS: Final = "\u200c\u200d"  # words of some languages, and emoji, are spelt with them
_FORMULA: Final = re.compile(r"[\s\ufeff]*[=+\-@\uff1d\uff0b\uff0d\uff20]|[\t\r\n]")
_NUMBER: Final = re.compile(r"[+-]?[0-9]+(\.[0-9]+)?")
# More than 15 digits, which is what a spreadsheet keeps; leading zeros; an exponent.
_CHANGED: Final = re.compile(
    r"[+-]?(?:0*[1-9][0-9]{15,}|0[0-9]+|[0-9]+(?:\.[0-9]+)?e[+-]?[0-9]+)", re.IGNORECASE
)
_EXACT_IN_JAVASCRIPT: Final = 2**53
TEXT_SUFFIX: Final = "_text"


class Exact(str):
    """A whole number that may exceed 2^53, in a JSON object that is still to be printed.

    `for_json` makes two fields of it. Whoever dumps the object without that gets its exact text.
    """

    __slots__ = ()


def for_terminal(text: str, keep: str = "") -> str:
    r"""Returns a text with everything unseen written out, such as `\x1b` or `\u202e`.

    Args:
        text: Of whatever origin.
        keep: Characters that stay: `\n` where the text may have lines.
    """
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
        return not before.isascii()  # in `gpt\u200d-5` it would only hide a difference
    return unicodedata.category(character) not in _UNSEEN


def for_shell(text: str) -> str:
    """Returns a text as one word of a command line, whatever a shell would make of it."""
    return shlex.quote(text)


def for_csv(text: str) -> str:
    """Returns a text as a cell that a spreadsheet shows, and neither computes nor changes.

    What would be a formula gets an apostrophe in front. What would be a number and lose digits gets
    a tab: a spreadsheet then takes it for text, and programs that read numbers skip it.
    """
    if is_changed_by_spreadsheet(text):
        return f"\t{text}"
    return f"'{text}" if _FORMULA.match(text) and not _NUMBER.fullmatch(text) else text


def is_changed_by_spreadsheet(text: str) -> bool:
    """Whether a spreadsheet would take a text for a number and write another one."""
    return _CHANGED.fullmatch(text) is not None


def for_json(data: Any) -> Any:  # noqa: ANN401 - any JSON
    """Returns JSON data in which no whole number is lost to those who read numbers as doubles.

    An object's field that is `Exact`, beyond 2^53, or a time in nanoseconds (`..._ns`) stays a
    number and gets a neighbour with the same digits as text: `timestamp_ns_text`.
    """
    if isinstance(data, Mapping):
        made: dict[str, Any] = {}
        for name, value in data.items():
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
