"""Converts references and idempotency keys to 128-bit numbers.

The mapping is stable across releases: idempotency depends on it. See docs/guides/payments.md.
"""

import hashlib
import re
import unicodedata
from typing import Final, TypeVar

from tallystick.errors import InvalidArgument
from tallystick_ledger.limits import MAX_U128

_DOMAIN: Final = b"tallystick/reference/v1\0"
# The spellings of an integer that `--reference` accepts: 7, 007, +7, 1_000, 7.0.
_NUMBER: Final = re.compile(r"([+-]?)0*([0-9]{1,39}(?:_[0-9]{1,39}){0,39})(?:\.0+)?")
# Set in every hashed reference, so that none is 0 or collides with a counter.
_TOP_BIT: Final = 1 << 127

_Reference = TypeVar("_Reference", bound=int | str)


def reference_number(reference: int | str) -> int:
    """Returns the 128-bit number that the ledger stores for a reference.

    An integer, or a string that spells an integer below 2**128, is used as is. Any other string,
    such as `pi_3Nx`, is hashed. Case is significant, and surrounding whitespace is ignored.

    Raises:
        InvalidArgument: The string is empty or spells a negative number.
    """
    if not isinstance(reference, str):
        return reference
    text = unicodedata.normalize("NFC", reference.strip())
    match = _NUMBER.fullmatch(text)
    if not text or (match and match[1] == "-" and int(match[2])):
        raise InvalidArgument(
            f"Invalid reference: {reference!r}.",
            advice="Use a non-negative integer, or a string such as pi_3Nx.",
        )
    if match and int(match[2]) <= MAX_U128:
        return int(match[2])
    digest = hashlib.sha256(_DOMAIN + text.encode()).digest()
    return int.from_bytes(digest[:16], "big") | _TOP_BIT


def resolve_idempotency_key(
    key: _Reference | None, reference: _Reference, unique: bool
) -> tuple[_Reference, bool]:
    """Converts an optional idempotency key to a record's `reference` and `unique` fields.

    An idempotency key is stored as a unique reference.

    Raises:
        InvalidArgument: The key is 0 or empty, or conflicts with `reference`.
    """
    if key is None:
        return reference, unique
    if reference_number(key) == 0:
        raise InvalidArgument(
            f"Invalid idempotency key: {key!r}.",
            advice="Use a positive integer, or a string such as pi_3Nx.",
        )
    if reference_number(reference) not in {0, reference_number(key)}:
        raise InvalidArgument(
            f"The idempotency key {key!r} conflicts with the reference {reference!r}.",
            advice="Pass only the key: the ledger stores it as the reference.",
        )
    return key, True
