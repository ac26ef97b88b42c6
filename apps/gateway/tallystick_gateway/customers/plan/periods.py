"""Decides, for each period of a budget, between the stored change and the ledger's limit."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from tallystick import Cursor, LimitRow
from tallystick_gateway import limits
from tallystick_gateway.billing.payer import UNLIMITED
from tallystick_gateway.customers.budgets import WINDOWS, Budget, Limits
from tallystick_gateway.customers.plan.inputs import Restores
from tallystick_gateway.problems.errors import Rejected
from tallystick_gateway.store.wanted import LATEST, NEVER_KNOWN, PENDING, Change, Periods, Wanted


@dataclass(frozen=True, slots=True)
class Powers:
    """What the available keys can sign. A SPEND key can only lower its own limits.

    `is_revived` if the plan itself lets the member pay under these limits again. `can_wait` if the
    member is inactive, so that a reduction can wait for the OWNER key that its return needs.
    """

    can_set: bool
    can_lower: bool = False
    is_revived: bool = False
    can_wait: bool = False


@dataclass(slots=True)
class Settlement:
    """The result for one budget.

    Attributes:
        periods: What to store.
        sent: The periods whose last change must be sent.
        unsigned: The lost amounts that no key can sign.
        uncertain: The amounts that stay or are sent, although a wider one may be newer.
    """

    periods: dict[str, tuple[Change, ...]]
    sent: list[str] = field(default_factory=list)
    unsigned: dict[str, int | None] = field(default_factory=dict)
    uncertain: dict[str, int | None] = field(default_factory=dict)


def settle(
    periods: Periods, rows: Limits, restores: Restores, powers: Powers, *, is_moved: bool = False
) -> Settlement:
    """Compares a budget with the limits of a key that is on the ledger. `is_moved` if the changes
    were confirmed for another key.
    """
    result = Settlement({})
    for period in WINDOWS:
        changes = periods.get(period, ())
        lost = [each for each in changes if is_moved or not restores.has_kept(each.cursor)]
        history = _History(period, changes, lost, rows.get(period))
        if new := _settle_period(history, restores, powers, result):
            result.periods[period] = new[-limits.MAX_REMEMBERED_CHANGES :]
    return result


@dataclass(frozen=True, slots=True)
class _History:
    """A period's stored changes, those of them that the ledger lacks, and the ledger's limit."""

    period: str
    changes: tuple[Change, ...]
    lost: list[Change]
    row: LimitRow | None


def _settle_period(
    history: _History, restores: Restores, powers: Powers, result: Settlement
) -> tuple[Change, ...]:
    """Returns the changes to store for one period, and notes in `result` what to send or report."""
    changes, lost, row = history.changes, history.lost, history.row
    kept = tuple(each for each in changes if each not in lost)
    in_force = amount_of(row)
    zone = row.zone.hex() if row else ""
    # The ledger's value. Like every new change, it is PENDING until the rows are confirmed.
    adopted = Change(in_force, kept[-1].amount if kept else None, zone, restores.restored_at)
    if not changes:
        return (adopted,) if row else ()
    last = changes[-1]
    if last not in lost:  # the ledger wins (rule 2)
        return _seen(changes, adopted) if last.amount == in_force else (*changes, adopted)
    if _is_in_force(last, row, powers):
        return (*kept, adopted._replace(replaces=lost[0].replaces))
    if powers.can_wait and _can_postpone(restores) and is_wider_than(in_force, last.amount):
        return _postponed(changes)
    if not _may_send(history, restores, powers, result):
        return (*kept, adopted)
    result.sent.append(history.period)
    return (*kept, Change(last.amount, in_force, last.zone or zone, restores.restored_at))


def _is_in_force(change: Change, row: LimitRow | None, powers: Powers) -> bool:
    """Whether the ledger has all of an unconfirmed change that the available keys could send."""
    if change.amount != amount_of(row):
        return False
    if not powers.can_set:  # only the OWNER key changes a zone, or starts to count a period
        return True
    return row is not None and change.zone in {"", row.zone.hex()}


def _seen(changes: tuple[Change, ...], adopted: Change) -> tuple[Change, ...]:
    """Notes that the ledger has the last change, which is therefore the latest."""
    *earlier, last = (
        each._replace(cursor=PENDING) if _is_approximate(each) else each for each in changes
    )
    return (*earlier, last._replace(zone=adopted.zone, restored_at=adopted.restored_at))


def _is_approximate(change: Change) -> bool:
    return change.cursor != PENDING and Cursor(change.cursor).next_sequence == LATEST


def _may_send(history: _History, restores: Restores, powers: Powers, result: Settlement) -> bool:
    """Decides whether to send the last of the lost changes, and notes any problem."""
    period, lost, in_force = history.period, history.lost, amount_of(history.row)
    last = lost[-1]
    is_wider = is_wider_than(last.amount, in_force)
    is_expected = in_force == last.amount or any(each.replaces == in_force for each in lost)
    if not _can_sign(last, powers, is_wider=is_wider, is_expected=is_expected):
        result.unsigned[period] = last.amount
        return False
    if is_wider and not (is_expected and last.restored_at == restores.restored_at):
        result.uncertain[period] = in_force
        return False
    if not is_expected:
        result.uncertain[period] = last.amount
    return True


def _can_sign(change: Change, powers: Powers, *, is_wider: bool, is_expected: bool) -> bool:
    """Whether a key may send a lost change. `is_expected` if nobody has changed the limit since."""
    if powers.can_set:
        return True
    if is_wider or not powers.can_lower:
        return False
    if powers.is_revived:
        return True
    # An amount from an audit log may be older than a change that the team's owner has signed.
    return is_expected and not _is_approximate(change)


def request(
    result: Settlement, budget: Budget, rows: Limits, zone: str, restores: Restores
) -> None:
    """Adds what somebody has just authorized, which takes the place of any lost change."""
    for period, amount in budget.items():
        changes = result.periods.get(period, ())
        new = Change(
            amount,
            amount_of(rows.get(period)),
            zone or (changes[-1].zone if changes else ""),
            restores.restored_at,
        )
        if period in result.sent:
            changes = changes[:-1]
        else:
            result.sent.append(period)
        result.periods[period] = (*changes, new)[-limits.MAX_REMEMBERED_CHANGES :]
        result.uncertain.pop(period, None)


def for_new_key(periods: Periods, restores: Restores) -> Settlement:
    """Sends a whole budget, for a key that has no limits yet."""
    new = {
        period: (Change(changes[-1].amount, None, changes[-1].zone, restores.restored_at),)
        for period, changes in periods.items()
    }
    return Settlement({**new}, sent=[*new])


def with_logged(
    wanted: Wanted, read: Callable[[Mapping[str, str]], Budget], rows: Limits, restores: Restores
) -> Wanted:
    """Converts the changes from an audit log. `read` parses a budget's decimals.

    An export must not widen anything. It is compared with the stored amount if that would be sent,
    and otherwise, by `settle`, with the ledger's limit in `rows`.
    """
    periods = dict(wanted.periods)
    for period, logged in wanted.logged.items():
        try:
            amounts = [read({period: text})[period] for text in logged.amounts]
        except Rejected:  # the log is altered, or is of another unit
            wanted = replace(wanted, restored_at=NEVER_KNOWN)
            continue
        if period in periods:
            stored = periods[period][-1]
            ledger_wins = period in rows and restores.has_kept(stored.cursor)
            if not ledger_wins and is_wider_than(amounts[-1], stored.amount):
                continue
        periods[period] = tuple(
            Change(amount, replaces, "", logged.restored_at, logged.cursor)
            for replaces, amount in zip([None, *amounts], amounts, strict=False)
        )[-limits.MAX_REMEMBERED_CHANGES :]
    return replace(wanted, periods=periods, logged={})


def limits_of(wanted: Wanted) -> Budget:
    """Returns the stored amounts of the periods that have a limit."""
    return {period: amount for period, amount in wanted.amounts.items() if amount is not None}


def unsent(wanted: Wanted) -> Budget:
    """Returns the stored amounts that the ledger has not confirmed."""
    latest = {period: changes[-1] for period, changes in wanted.periods.items()}
    return {period: last.amount for period, last in latest.items() if last.cursor == PENDING}


def postponed(wanted: Wanted) -> Wanted:
    """Gives pending changes a position that any restore discards, since the plan sends none."""
    marked = {period: _postponed(changes) for period, changes in wanted.periods.items()}
    return replace(wanted, periods=marked)


def reductions_postponed(wanted: Wanted, restores: Restores) -> Wanted:
    """Postpones the periods whose last change lowers the limit, if that keeps them for later."""
    if not _can_postpone(restores):
        return wanted
    reductions = {
        period: _postponed(changes)
        for period, changes in wanted.periods.items()
        if is_wider_than(changes[-1].replaces, changes[-1].amount)
    }
    return replace(wanted, periods={**wanted.periods, **reductions})


def _can_postpone(restores: Restores) -> bool:
    """Whether a later plan sends a postponed change. Before any restore, it counts as confirmed."""
    return not restores.has_kept(Cursor.at(LATEST))


def _postponed(changes: tuple[Change, ...]) -> tuple[Change, ...]:
    return tuple(
        each._replace(cursor=Cursor.at(LATEST)) if each.cursor == PENDING else each
        for each in changes
    )


def amount_of(row: LimitRow | None) -> int | None:
    return row.amount if row and row.amount < UNLIMITED else None


def is_wider_than(amount: int | None, other: int | None) -> bool:
    return other is not None and (amount is None or amount > other)
