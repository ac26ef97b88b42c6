"""Checks payments against spending limits and tracks the limits' usage.

A limit stores the usage of one window, and is reset by the first counted record after that window
ends. A hold or channel has a mark for each limit that counted it, so that its unspent amount can be
returned if the window has not changed. Source: semantics.md, "What limits count".
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import (
    NO_ID,
    NS_PER_S,
    AccountId,
    Amount,
    PublicKey,
    TimestampNs,
    UnitId,
    ZoneId,
)
from tallystick_ledger.limits import MAX_MARKS
from tallystick_ledger.records import Limit, LimitTarget, LimitWindow, Scope
from tallystick_ledger.results import LimitDetail
from tallystick_ledger.spec import amounts
from tallystick_ledger.spec.key_chains import delegation_chain
from tallystick_ledger.spec.refusal import Refused, require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import AccountRow, LimitRow, MarkRow
from tallystick_ledger.state_rows.limit import limit_key
from tallystick_ledger.time_zones import window_end_ns

_WINDOWS: Final = (LimitWindow.DAY, LimitWindow.MONTH, LimitWindow.TOTAL)
_NEVER: Final = TimestampNs(0)
_NO_DEBT: Final = Amount(0)


def check_limits(
    state: State,
    place: RecordContext,
    payer: AccountRow,
    amount: Amount,
    *,
    debt: Amount = _NO_DEBT,
    pin: bytes | None = None,
    payee: AccountId | None = None,
) -> list[LimitRow]:
    """Checks a payment against all spending limits that apply, without modifying `state`.

    Returns the limits' rows, reset if their windows have ended. `debt` may be charged in addition
    to `amount`. `pin` is the hold or channel that reserves for `payee`, or None for an immediate
    payment.

    Raises:
        Refused: ZONE_HORIZON or LIMIT_EXCEEDED for the first limit that fails; CAP_EXCEEDED for the
            limits per hold or channel.
    """
    if amount == 0:
        return []
    counting = [
        _require_headroom(state, place, row, above, _counted_amount(row, amount, debt))
        for row, above in _applicable_limits(state, place, payer, payee)
    ]
    if pin is not None:
        marked = {mark.limit for mark in state.marks.members(pin)}
        marks = marked | {row.limit_key for row in counting}
        require(len(marks) <= MAX_MARKS, Code.CAP_EXCEEDED)
    return counting


def check_returns(
    state: State, place: RecordContext, payee: AccountRow, amount: Amount
) -> list[LimitRow]:
    """Checks a refund signed by a METER key against the key's spending limits, and returns those
    limits.

    Rules version 1 has no such limits. See `check_limits` for the result and errors.
    """
    if state.keys[place.signing_key].scope is not Scope.METER:
        return []
    limits = _limits_of_keys(state, place, payee.unit)
    return [_require_headroom(state, place, row, above, amount) for row, above in limits]


def check_account_limits(
    state: State, place: RecordContext, payer: AccountRow, amount: Amount
) -> list[LimitRow]:
    """Checks a payment against only the account's spending limits, and returns those limits.

    All other limits have already counted the amount. See `check_limits`.
    """
    subject = Limit.of_one(payer.account)
    rows = _subject_limits(state, LimitTarget.ACCOUNT, subject, payer.unit)
    return [_require_headroom(state, place, row, 0, amount) for row in rows]


def count(
    state: State,
    counting: list[LimitRow],
    amount: Amount,
    *,
    debt: Amount = _NO_DEBT,
    pin: bytes | None = None,
) -> None:
    """Counts an amount, plus any allowed overrun, against the limits from `check_limits`."""
    for row in counting:
        counted = Amount(_counted_amount(row, amount, debt))
        state.limits.put(row.limit_key, replace(row, used=amounts.add(row.used, counted)))
        if pin is not None:
            _attribute_usage(state, pin, row, counted)


def release_unspent(state: State, pin: bytes, rest: Amount) -> None:
    """Returns the unspent part of a closed hold or channel to the limits that counted it.

    `pin` is the id of the hold or channel, and `rest` its uncharged amount. Its marks are deleted.
    """
    for mark in state.marks.members(pin):
        _subtract_usage(state, mark, Amount(min(mark.amount, rest)))
        state.marks.remove((pin, mark.limit))


def reduce_held_usage(state: State, pin: bytes, rest: Amount) -> None:
    """Lowers what a hold or channel counts against HELD limits (caps on funds currently on hold) to
    the amount that it still reserves.
    """
    for mark in state.marks.members(pin):
        if mark.window is LimitWindow.HELD and mark.amount > rest:
            _subtract_usage(state, mark, amounts.subtract(mark.amount, rest))
            state.marks.put((pin, mark.limit), replace(mark, amount=rest))


def current_window(state: State, row: LimitRow, timestamp_ns: TimestampNs) -> LimitRow:
    """Returns a limit's row, with its usage reset if its window has ended.

    Raises:
        Refused: ZONE_HORIZON.
    """
    if not row.is_over_at(timestamp_ns):
        return row
    ends_at_ns = end_of_window(state, row.window, row.zone, timestamp_ns)
    return replace(row, used=Amount(0), since_ns=timestamp_ns, ends_at_ns=ends_at_ns)


def end_of_window(
    state: State, window: LimitWindow, zone: ZoneId, timestamp_ns: TimestampNs
) -> TimestampNs:
    """Returns the end of the day or month that contains a time, or 0 for other windows.

    Raises:
        Refused: ZONE_HORIZON.
    """
    if window in (LimitWindow.TOTAL, LimitWindow.HELD):
        return _NEVER
    table = None if zone == NO_ID else state.zones[zone].table
    is_month = window is LimitWindow.MONTH
    return require_row(window_end_ns(timestamp_ns, table, is_month=is_month), Code.ZONE_HORIZON)


def is_shut_out(state: State, line: PublicKey, unit: UnitId) -> bool:
    """Returns whether a confined key has limits, but none in `unit`.

    `line` is the first key of the key's rotation chain.
    """
    first = state.keys[line]
    if not first.is_confined:
        return False
    rows = state.limits.members(first.principal)
    units = {row.unit for row in rows if (row.target, row.subject) == (LimitTarget.KEY, line)}
    return bool(units) and unit not in units


def _applicable_limits(
    state: State, place: RecordContext, payer: AccountRow, payee: AccountId | None
) -> Iterator[tuple[LimitRow, int]]:
    """Yields each spending limit that applies to a payment, with the number of delegation levels by
    which it is above the signing key.

    The order is: the key, its ancestors, the account, the principal, the payee.
    """
    if state.keys[place.signing_key].scope is Scope.SPEND:
        yield from _limits_of_keys(state, place, payer.unit)
    for target, owner in (
        (LimitTarget.ACCOUNT, payer.account),
        (LimitTarget.PRINCIPAL, payer.owner),
    ):
        for row in _subject_limits(state, target, Limit.of_one(owner), payer.unit):
            yield row, 0
    if payee is not None:
        pair = Limit.of_pair(payer.account, payee)
        held = state.limits.get(limit_key(LimitTarget.PAYEE, LimitWindow.HELD, pair, payer.unit))
        if held is not None:
            yield held, 0


def _limits_of_keys(
    state: State, place: RecordContext, unit: UnitId
) -> Iterator[tuple[LimitRow, int]]:
    """Yields the spending limits of the signing key and its delegation ancestors, each with its
    number of levels above the signing key.

    Raises:
        Refused: LIMIT_EXCEEDED on reaching a key that may not spend in `unit`.
    """
    for above, line in enumerate(delegation_chain(state, place.signing_key)):
        if is_shut_out(state, line, unit):
            raise Refused(
                Code.LIMIT_EXCEEDED, LimitDetail(LimitTarget.KEY, None, above, 0).encode()
            )
        for row in _subject_limits(state, LimitTarget.KEY, line, unit):
            yield row, above


def _subject_limits(
    state: State, target: LimitTarget, subject: bytes, unit: UnitId
) -> Iterator[LimitRow]:
    rows = (state.limits.get(limit_key(target, window, subject, unit)) for window in _WINDOWS)
    return (row for row in rows if row is not None)


def _require_headroom(
    state: State, place: RecordContext, row: LimitRow, above: int, counted: int
) -> LimitRow:
    """Returns a limit's current row if it has room for `counted`, or rejects the record.

    Raises:
        Refused: ZONE_HORIZON or LIMIT_EXCEEDED.
    """
    current = current_window(state, row, place.timestamp_ns)
    if current.used + counted > current.amount:
        detail = _detail(current, above, place.timestamp_ns)
        if state.rules.limits_tell_holds:
            used = current.used - _attributed_usage(state, current)
            detail = replace(detail, by_holds=used + counted <= current.amount)
        raise Refused(Code.LIMIT_EXCEEDED, detail.encode())
    return current


def _counted_amount(row: LimitRow, amount: Amount, debt: Amount) -> int:
    """Returns the amount to count against a spending limit. It includes the allowed overrun, except
    for HELD limits, which cap only funds on hold.
    """
    return amount if row.window is LimitWindow.HELD else amount + debt


def _detail(row: LimitRow, above: int, timestamp_ns: TimestampNs) -> LimitDetail:
    left_ns = row.ends_at_ns - timestamp_ns if row.ends_at_ns else 0
    return LimitDetail(row.target, row.window, above, -(-left_ns // NS_PER_S))


def _attributed_usage(state: State, row: LimitRow) -> int:
    """Returns how much of a limit's current usage belongs to holds and channels."""
    marks = (mark for mark in state.marks if mark.limit == row.limit_key)
    return sum(mark.amount for mark in marks if mark.since_ns == row.since_ns)


def _attribute_usage(state: State, pin: bytes, row: LimitRow, amount: Amount) -> None:
    """Records how much a hold or channel counted against a limit's current window."""
    mark = state.marks.get((pin, row.limit_key))
    if mark is not None and mark.since_ns == row.since_ns:
        amount = amounts.add(mark.amount, amount)
    state.marks.put((pin, row.limit_key), MarkRow(pin, row.limit_key, row.since_ns, amount))


def _subtract_usage(state: State, mark: MarkRow, amount: Amount) -> None:
    """Subtracts from a spending limit's usage, unless the limit has reset since the amount was
    counted.
    """
    row = state.limits.get(mark.limit)
    if row is not None and row.since_ns == mark.since_ns:
        state.limits.put(mark.limit, replace(row, used=amounts.subtract(row.used, amount)))
