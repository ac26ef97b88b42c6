"""Converts references and idempotency keys to 128-bit numbers.

The mapping is stable across releases: idempotency depends on it. See docs/guides/payments.md.
"""

import hashlib
import re
import unicodedata
from typing import Final, NamedTuple, TypeAlias, cast
from uuid import UUID

from tallystick.errors import InvalidArgument
from tallystick_ledger.ids import NO_ID
from tallystick_ledger.limits import ID_BYTES, MAX_U128

_DOMAIN: Final = b"tallystick/reference/v1\0"
# The spellings of an integer that `--reference` accepts: 7, 007, +7, 1_000, 7.0.
_NUMBER: Final = re.compile(r"([+-]?)0*([0-9]{1,39}(?:_[0-9]{1,39}){0,39})(?:\.0+)?")
# Set in every hashed reference, so that none is 0 or collides with a counter.
_TOP_BIT: Final = 1 << 127

Reference: TypeAlias = int | str | bytes | UUID
"""A reference or an idempotency key."""


def reference_number(reference: Reference) -> int:
    """Returns the 128-bit number that the ledger stores for a reference.

    An integer, or a string that spells an integer below 2**128, is used as is. Any other string,
    such as `pi_3Nx`, is hashed. Case is significant, and surrounding whitespace is ignored. Bytes
    are always hashed, exactly as they are. A UUID counts as its string.

    Raises:
        InvalidArgument: The reference is empty or spells a negative number.
    """
    if isinstance(reference, UUID):
        return _hash(str(reference).encode())
    if isinstance(reference, bytes):
        if not reference:
            raise InvalidArgument("Invalid reference: b''.", advice="Use at least one byte.")
        return _hash(reference)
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
    return _hash(text.encode())


def _hash(reference: bytes) -> int:
    digest = hashlib.sha256(_DOMAIN + reference).digest()
    return int.from_bytes(digest[:16], "big") | _TOP_BIT


def tag_id(tag: Reference, end_user: bytes = NO_ID) -> bytes:
    """Returns the `end_user` field that stores a tag, or `end_user` if the tag is 0 or "".

    A tag is spelled and hashed like a reference.

    Raises:
        InvalidArgument: The tag is negative, out of range or of another type, or both are given.
    """
    number = 0 if tag == "" else cast("object", reference_number(tag))
    if not isinstance(number, int) or not 0 <= number <= MAX_U128:
        raise InvalidArgument(
            f"Invalid tag: {tag!r}.", advice="Use a string such as job-17, or a positive integer."
        )
    if number and end_user != NO_ID:
        raise InvalidArgument(
            "A tag and an end user share one field of the record.", advice="Pass only one of them."
        )
    return number.to_bytes(ID_BYTES, "little") if number else end_user


def key_number(key: Reference) -> int:
    """Returns the number of an idempotency key, however it is spelled.

    Raises:
        InvalidArgument: The key is 0, empty, out of range or of another type.
    """
    number = cast("object", reference_number(key))  # which passes other types through
    if not isinstance(number, int) or isinstance(number, bool) or not 0 < number <= MAX_U128:
        raise InvalidArgument(
            f"Invalid idempotency key: {key!r}.",
            advice="Use a positive integer, a string such as pi_3Nx, bytes or a UUID.",
        )
    return number


def key_to_pay_with(key: Reference) -> int:
    """Returns the number of an idempotency key that cannot be mistaken for another.

    Raises:
        InvalidArgument: The key is invalid, spells a number with other characters than digits, or
            has a character that nobody can see.
    """
    number = key_number(key)
    text = key.strip() if isinstance(key, str) else ""
    if not text.isprintable():
        problem = "has an invisible character, so it differs from the key that it looks like"
        cure = "Read files with encoding='utf-8-sig'."
    elif is_ambiguous(text) and not text.isdecimal():
        problem = f"counts as {number}, and so do other spellings"
        cure = f"Start a new payment's key with a letter, as in invoice-{text}."
    else:
        return number
    raise InvalidArgument(
        f"The idempotency key {key!r} {problem}.",
        advice=f"{cure} If you may have paid with this key before, another spelling would pay "
        f"again: pass reference_number(key) instead, which is {number}.",
    )


def is_ambiguous(key: Reference) -> bool:
    """Whether some characters of a key are ignored, so that other spellings are the same key."""
    if not isinstance(key, str):
        return False
    match = _NUMBER.fullmatch(key)
    if match and int(match[2]) <= MAX_U128:
        return key != str(int(match[2]))
    return key != key.strip()


class ResolvedReference(NamedTuple):
    """A request's reference or idempotency key. The ledger stores both in one field.

    Attributes:
        given: The value as the caller wrote it.
        number: The record's `reference`.
        is_key: The record's `unique`: whether the value is an idempotency key.
        replay: Whether a repeat of the request returns the first result instead of raising.
    """

    given: Reference
    number: int
    is_key: bool
    replay: bool


def resolve_reference(
    reference: Reference, idempotency_key: Reference | None, replay: bool = False
) -> ResolvedReference:
    """Checks a method's arguments of the same names, and combines them.

    Raises:
        InvalidArgument: A value is invalid, the key conflicts with the reference, or `replay` is
            set without a key, which would pay again.
    """
    number = reference_number(reference)
    if idempotency_key is None:
        if replay:
            raise InvalidArgument("replay=True needs an idempotency_key.")
        return ResolvedReference(reference, number, False, False)
    key = key_to_pay_with(idempotency_key)
    if number not in {0, key}:
        raise InvalidArgument(
            f"The idempotency key {idempotency_key!r} conflicts with the reference {reference!r}.",
            advice="Pass only the key: the ledger stores it as the reference.",
        )
    return ResolvedReference(idempotency_key, key, True, replay)
