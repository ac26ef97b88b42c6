"""Validates and normalizes names before they are registered on the ledger.

Names are permanent, and two that look alike would be distinct. So these are rejected: invisible
characters, surrounding spaces, lookalike letters and hyphens, and words that mix Latin and
Cyrillic. Accents must be composed (NFC). Existing names are unaffected.
"""

import re
import unicodedata
from collections.abc import Iterable
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick_ledger.limits import MAX_NAME_BYTES

_SHOWN_CHARACTERS: Final = 40
# Invisible characters that no Unicode category identifies. See Default_Ignorable_Code_Point.
_IGNORABLE: Final = re.compile(
    "[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u3164\ufe00-\ufe0f\uffa0]"
)
# Fullwidth and mathematical letters and digits, and the non-breaking hyphen.
_STYLES: Final = ("<wide>", "<font>", "<noBreak>")
_HYPHEN: Final = re.compile("(?<=\\w)[\u2010-\u2013\u2212](?=\\w)")
_WORD: Final = re.compile(r"[^\W\d_]+")


def each_text(texts: str | Iterable[str]) -> list[str]:
    """Returns a list of strings, treating a single string as one item."""
    return [texts] if isinstance(texts, str) else list(texts)


def composed(text: str) -> str:
    """Normalizes text to Unicode NFC."""
    return unicodedata.normalize("NFC", text)


def require_name_size(text: str) -> str:
    """Returns `text`, or raises InvalidArgument unless it is 1 to 256 bytes of UTF-8."""
    if not text.isprintable() and any(unicodedata.category(each) == "Cs" for each in text):
        raise InvalidArgument(f"The name {_quote(text)} is not valid UTF-8.")
    size = len(text.encode("utf-8", "surrogatepass"))
    if not 1 <= size <= MAX_NAME_BYTES:
        raise InvalidArgument(
            f"Invalid name: {_quote(text)} is {size} bytes long.",
            advice=f"Names must be 1 to {MAX_NAME_BYTES} bytes long.",
        )
    return text


def require_distinct(text: str) -> str:
    """Returns `text`, or raises InvalidArgument if it could be visually confused with another
    name.
    """
    if text != text.strip():
        raise InvalidArgument(
            f"The name {_quote(text)} begins or ends with a space.",
            advice=f"The space would be invisible. Register {_quote(text.strip())} instead.",
        )
    for character in text:
        if _is_hidden(character):
            name = unicodedata.name(character, "a control character")
            raise InvalidArgument(
                f"The name {_quote(text)} contains {name} (U+{ord(character):04X}).",
                advice="It could be confused with another name. Remove that character.",
            )
    plain = "".join(map(_without_style, _HYPHEN.sub("-", text)))
    if text != plain:
        raise InvalidArgument(
            f"The name {_quote(text)} looks like {_quote(plain)}, but uses different characters.",
            advice=f"Register {_quote(plain)} instead.",
        )
    mixed = next((word for word in _WORD.findall(text) if _is_mixed(word)), None)
    if mixed is not None:
        raise InvalidArgument(
            f"In the name {_quote(text)}, the word {_quote(mixed)} mixes Latin and Cyrillic "
            "letters.",
            advice="It could be confused with another name. Use only one alphabet in the word.",
        )
    return text


def _without_style(character: str) -> str:
    """Maps a fullwidth or styled letter or digit to plain ASCII."""
    if not unicodedata.decomposition(character).startswith(_STYLES):
        return character
    plain = unicodedata.normalize("NFKC", character)
    return plain if plain.isascii() and plain.isalnum() else character


def _is_mixed(word: str) -> bool:
    scripts = {unicodedata.name(letter, "").partition(" ")[0] for letter in word}
    return {"LATIN", "CYRILLIC"} <= scripts


def _is_hidden(character: str) -> bool:
    """Whether a character is invisible, or is a space other than U+0020."""
    category = unicodedata.category(character)
    is_other_space = category == "Zs" and character != " "
    return (
        category in {"Cc", "Cf", "Zl", "Zp"} or is_other_space or bool(_IGNORABLE.match(character))
    )


def _quote(text: str) -> str:
    return ascii(text) if len(text) <= _SHOWN_CHARACTERS else ascii(text[:_SHOWN_CHARACTERS]) + "…"
