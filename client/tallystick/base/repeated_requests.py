"""Compares a request with the record that first used its idempotency key.

Two requests are the same if their kind, accounts, amount and terms are equal. Times, nonces,
signatures and a channel's voucher key do not count, because each attempt may compute new ones.
A hold with the default overrun policy, CAP, also repeats one with REJECT. The time of use
counts only between two DATED charges, and a charge's mandate does not count.
"""

from dataclasses import fields, is_dataclass, replace
from typing import Final

from tallystick.building.references import (
    Reference,
    ResolvedReference,
    is_ambiguous,
    reference_number,
)
from tallystick.errors import (
    AmbiguousKey,
    ConnectionFailed,
    RecordRefused,
    ReferenceConflict,
    ReferenceUsed,
    TallystickError,
)
from tallystick.errors.key_lookups import KeyLookup
from tallystick.reading.key_lookup import KeyFinder
from tallystick.results import Created
from tallystick_ledger.codes import Code
from tallystick_ledger.records import Channel, Meter, Overrun, Record, Reserve

_COMPUTED: Final = frozenset(
    {"expires_at_ns", "occurred_at_ns", "is_dated", "not_after_ns", "nonce", "signature"}
)


def is_same_request(one: Record, other: Record) -> bool:
    if isinstance(one, Channel) and isinstance(other, Channel):
        one = replace(one, key=other.key)
    if isinstance(one, Reserve) and isinstance(other, Reserve):
        one = _with_policy_of(one, other)
    if isinstance(one, Meter) and isinstance(other, Meter):
        if _are_two_events(one, other):
            return False
        one = replace(one, mandate=other.mandate)
    if one == other:
        return True
    # Attaching a quote is optional. A quote's ID depends on its nonce, so the quotes themselves are
    # compared if both are attached, and otherwise their IDs.
    quotes = [getattr(each, "quote", None) for each in (one, other)]
    attached = [quote for quote in quotes if quote is not None]
    ignored = [quote.quote_id for quote in attached] if all(quotes) else attached
    return _terms(one, ignored) == _terms(other, ignored)


def _are_two_events(one: Meter, other: Meter) -> bool:
    return one.is_dated and other.is_dated and one.occurred_at_ns != other.occurred_at_ns


def _with_policy_of(request: Reserve, first: Reserve) -> Reserve:
    terms, first_policy = request.terms, first.terms and first.terms.overrun
    if terms and terms.overrun is Overrun.CAP and first_policy is Overrun.REJECT:
        return replace(request, terms=replace(terms, overrun=Overrun.REJECT))
    return request


def _terms(value: object, ignored: list[object]) -> object:
    """Returns a record or a field in comparable form, with None for each value in `ignored`."""
    if value in ignored:
        return None
    if not is_dataclass(value):
        return value
    names = [each.name for each in fields(value) if each.compare and each.name not in _COMPUTED]
    return type(value), [_terms(getattr(value, name), ignored) for name in names]


async def with_original(error: RecordRefused, record: Record, finder: KeyFinder) -> RecordRefused:
    """Returns an error that names the first use of the record's key, or else `error`."""
    try:
        (original,) = await finder.find(record.GROUP, [getattr(record, "reference", 0)])
    except TallystickError as failure:
        error.__cause__ = failure
        return error
    return compared(error, record, original) if original else error


def compared(rejection: RecordRefused, record: Record, original: KeyLookup) -> ReferenceUsed:
    """Returns the error for a record whose idempotency key `original` has used."""
    is_same = None if original.record is None else is_same_request(record, original.record)
    return key_used_error(rejection, original, is_same, is_usage=isinstance(record, Meter))


def key_used_error(
    rejection: RecordRefused, original: KeyLookup, is_same: bool | None, *, is_usage: bool
) -> ReferenceUsed:
    """Returns the error for a used key. `is_same` is None if the requests cannot be compared.

    A usage can be the same event although its request differs, as after a change of prices.
    """
    kind = ReferenceConflict if is_same is False else ReferenceUsed
    error = kind(Code.REFERENCE_USED, rejection.index, 0, rejection.receipt)
    error.original, error.same_request = original, is_same
    relation, error.advice = {
        True: ("for the same request", "Do not pay again. replay=True returns the first result."),
        False: ("for a different request", "If this is really a new payment, give it a new key."),
        None: ("which is in an unreachable archive", "Check that record before you pay again."),
    }[is_same]
    if is_usage and is_same is False:
        error.advice = (
            f"See `tallystick show {original.sequence}`. If it charged this event, perhaps at "
            "other prices, do not charge it again. If not, two events share this key: correct "
            "their sender."
        )
    reason = f"The idempotency key was already used by record {original.sequence}, {relation}."
    error.say(reason, is_alone=True)
    return error


def with_spelling(error: ReferenceUsed, key: Reference) -> ReferenceUsed:
    """Returns an `AmbiguousKey` if the key's spelling may have caused a conflict, else `error`."""
    if error.same_request is not False or not is_ambiguous(key):
        return error
    ambiguous = AmbiguousKey(error.refusal, error.index, error.detail, error.receipt)
    ambiguous.original = error.original
    spelling = f"Several spellings, such as {key!r}, count as the key {reference_number(key)}."
    ambiguous.say(f"{error.reason} {spelling}", is_alone=True)
    ambiguous.advice = "This request was not paid. Give it a key that starts with a letter."
    if error.original and isinstance(error.original.record, Meter):  # it may be the same event
        ambiguous.advice = error.advice
    return ambiguous


def first_result(error: ReferenceUsed, key: ResolvedReference) -> Created[bytes]:
    """Returns the receipt of the same earlier request, and the ID of any object that it created.

    Raises:
        ReferenceUsed: `key.replay` is false, or the requests are not known to be the same.
    """
    original = error.original
    if key.replay and error.same_request and original is not None and original.receipt is not None:
        return Created(original.made, original.receipt)
    # Without `replay`, a retry could succeed only by paying again, after the key has expired.
    error.retryable = key.replay and isinstance(error.__cause__, ConnectionFailed)
    raise with_spelling(error, key.given) from error.__cause__


def has_ended(error: ReferenceUsed, noun: str) -> ReferenceUsed:
    """Adds to `error` that the hold or channel of the first request has ended, and returns it."""
    error.say(f"{error.reason} Its {noun} has ended.", is_alone=True)
    error.advice = f"Check the history for what it paid. A new {noun} needs a new key."
    return error
