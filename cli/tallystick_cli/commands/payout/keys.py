"""Checks that an idempotency key survives a spreadsheet and an editor.

A spreadsheet saves whatever looks like a number, a date or a formula in its own spelling. The saved
key would be a new one, and its row would be paid again. So would a row that is commented out.
"""

import re
from typing import Final

# Excel saves a longer number in scientific notation.
_MAX_DIGITS: Final = 11
_MAX_CHARACTERS: Final = 200
_CONSTANTS: Final = re.compile(r"true|false|wahr|falsch|vrai|faux|#[a-z/0]+[!?]?", re.IGNORECASE)
_SCIENTIFIC: Final = re.compile(r"[0-9.,]+e[+-]?[0-9]+", re.IGNORECASE)
# The words in dates and times, with English, German, French and Spanish abbreviations of months.
_DATE_WORDS: Final = re.compile(
    r"jan(uary?|v)?|feb(ruary?)?|mar(ch|s)?|apr(il)?|ma[yi]|jun[ei]?|jul[yi]?|aug(ust)?"
    r"|sep(t|tember)?|o[ck]t(ober)?|nov(ember)?|de[cz](ember)?|mrz|avr|juin|juil|ene|abr|ago|dic"
    r"|[ap]m",
    re.IGNORECASE,
)
_TIME: Final = re.compile(r"[0-9/.-]+T[0-9:.,+-]+Z?|[0-9:]+ [ap]", re.IGNORECASE)
_LETTERS: Final = re.compile("[A-Za-z]+")
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
# How UTF-8's byte-order mark reads in UTF-8, and in Windows-1252.
_BYTE_ORDER_MARKS: Final = ("\N{BYTE ORDER MARK}", "\xef\xbb\xbf")
# What a program may have made of a file's first key. After a mark, quotes are part of the cell.
COMMON_SPELLINGS: Final = ("{}", _BYTE_ORDER_MARKS[0] + "{}")
RARE_SPELLINGS: Final = (_BYTE_ORDER_MARKS[1] + "{}", *(x + '"{}"' for x in _BYTE_ORDER_MARKS))
# How a key was spelled if its row was paid while it was commented out.
MARKED_SPELLINGS: Final = ("#{}", "# {}", "//{}", "// {}", ";{}", "; {}")
_COMMENT_MARK: Final = re.compile(r"(?:(?:#|//+|;)\s*)*")
_LEADING_PUNCTUATION: Final = re.compile(r"[\W_]*")
_STRAY_CHARACTERS: Final = "\"'`*~ "
_WORD: Final = re.compile(r"[^\s()\[\]:,;]+")
_FIRST_WORD: Final = re.compile(r"^[\W_]*[A-Za-z]+[\W_]+")
_LATER_WORD: Final = re.compile(r"[\W_]+[A-Za-z]+(?![A-Za-z0-9])")
# Each word of a key takes several lookups.
_MAX_WORDS: Final = 6


def comment_mark(cell: str) -> str:
    """Returns the comment marks at the start of a cell, with their spaces, or ""."""
    return cell.removesuffix(_COMMENT_MARK.sub("", cell, count=1))


def unmarked_forms(key: str) -> list[str]:
    """Returns what a key may have been before somebody added marks or stray quotes.

    For `# #INV-7` these are `#INV-7` and `INV-7`. For `# paid: pay-1` they include `pay-1`.
    """
    if key[:1].isalnum() and key[-1:].isalnum() and '"' not in key:
        return []
    punctuation = len(key) - len(_LEADING_PUNCTUATION.sub("", key, count=1))
    forms = {key[start:].strip() for start in range(min(punctuation, _MAX_CHARACTERS) + 1)}
    if comment_mark(key):
        forms.add(re.split(r"[\s:]", key)[-1])
    forms |= {each.replace('"', "").strip(_STRAY_CHARACTERS) for each in forms}
    return sorted(each for each in forms - {key, ""} if not key_problem(each))


def similar_keys(key: str) -> list[str]:
    """Returns what a key may have been before somebody added words or changed its case."""
    words = _WORD.findall(key)
    inner = *words[:_MAX_WORDS], _FIRST_WORD.sub("", key)
    forms = {key, *words[:1], *words[-1:], *(each for each in inner if not each.isdecimal())}
    forms.update([key[: word.start()] for word in _LATER_WORD.finditer(key)][-_MAX_WORDS:])
    for form in [*forms]:
        forms |= {form.lower(), form.upper(), form.title(), form[:1].swapcase() + form[1:]}
    return sorted(each for each in forms - {key} if each.strip("0-") and not key_problem(each))


def key_problem(key: str) -> str:
    """Returns why a spreadsheet could change the key, or "" if it would not."""
    if len(key) > _MAX_CHARACTERS:
        return f"has more than {_MAX_CHARACTERS} characters"
    if not key.isprintable():
        return "has an invisible character"
    if not key.isascii():
        return "has a character outside ASCII, which a spreadsheet can change"
    if key == "0":
        return "is zero"
    resemblance = _resemblance(key)
    return resemblance and f"looks like {resemblance}, which a spreadsheet would change"


def _resemblance(key: str) -> str:
    if key.isdecimal() and key.startswith("0"):
        return "a number with leading zeros"
    if key.isdecimal():
        return f"a number of more than {_MAX_DIGITS} digits" if len(key) > _MAX_DIGITS else ""
    if key.startswith(("=", "+", "-", "@", "'")) or _CONSTANTS.fullmatch(key):
        return "a formula"
    if _SCIENTIFIC.fullmatch(key):
        return "a number in scientific notation"
    return "a date or a number" if is_date_or_number(key) else ""


def is_date_or_number(key: str) -> bool:
    if _TIME.fullmatch(key):
        return True
    words = _LETTERS.findall(key)
    if not all(map(_DATE_WORDS.fullmatch, words)) or _UUID.fullmatch(key):
        return False
    return not words or any(map(str.isdecimal, key))
