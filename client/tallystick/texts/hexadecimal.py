"""Parses IDs written in hexadecimal."""

import re
from typing import Final

from tallystick_ledger.limits import ID_BYTES

# The format in which databases print 16-byte values.
_UUID: Final = re.compile("[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_DIGITS: Final = re.compile("[0-9a-f]+", re.IGNORECASE)


def digits_of(text: str) -> str:
    """Returns the digits of a hex ID, without whitespace, a `0x` prefix or UUID dashes."""
    plain = text.strip()
    if _UUID.fullmatch(plain):
        return plain.replace("-", "")
    return plain[2:] if plain[:2] in {"0x", "0X"} else plain


def bytes_of(text: str) -> bytes:
    """Decodes a hex ID, or returns empty bytes if it is invalid."""
    try:
        return bytes.fromhex(digits_of(text))
    except ValueError:
        return b""


def id_advice(text: str) -> str:
    """Returns advice on the expected format for an invalid ID."""
    digits = digits_of(text)
    wanted = 2 * ID_BYTES
    has = (
        (f"; this one has {len(digits)}")
        if _DIGITS.fullmatch(digits) and len(digits) != wanted
        else ""
    )
    return f"Ids are {wanted} hexadecimal digits{has}."
