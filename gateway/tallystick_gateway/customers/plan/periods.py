"""Decides, for each period of a budget, between the stored change and the ledger's limit."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from tallystick import Cursor, LimitRow
from tallystick_gateway import limits
from tallystick_gateway.billing.payer import UNLIMITED
from tallystick_gateway.customers.budgets import WINDOWS, Budget, Limits
from tallystick_gateway.customers.plan.inputs import Restores
from tallystick_gateway.errors import Rejected
from tallystick_gateway.store.wanted import LATEST, NEVER_KNOWN, PENDING, Change, Periods, Wanted


@dataclass(frozen=True, slots=True)
class Powers:
    """What the available keys can sign. A SPEND key can only lower its own limits.

    `is_revived` if the plan itself lets the member pay under these limits again.
    """

    can_set: bool
    can_lower: bool = False
    is_revived: bool = False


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
        row, changes = rows.get(period), periods.get(period, ())
        in_force, zone = amount_of(row), row.zone.hex() if row else ""
        lost = [each for each in changes if is_moved or not restores.has_kept(each.cursor)]
        kept = tuple(each for each in changes if each not in lost)
        adopted = Change(in_force, kept[-1].amount if kept else None, zone, restores.restored_at)
        new: tuple[Change, ...]
        if not changes:
            new = (adopted,) if row else ()
        elif changes[-1] not in lost:
            new = (*changes, adopted) if changes[-1].amount != in_force else _seen(changes, adopted)
        elif (last := changes[-1]).amount == in_force and (
            (row and last.zone in {"", zone}) or not powers.can_set
        ):
            new = (*kept, adopted._replace(replaces=lost[0].replaces))
        elif _may_send(period, lost, in_force, restores, powers, result):
            result.sent.append(period)
            new = (*kept, Change(last.amount, in_force, last.zone or zone, restores.restored_at))
        else:
            new = (*kept, adopted)
        if new:
            result.periods[period] = new[-limits.MAX_REMEMBERED_CHANGES :]
    return result


def _seen(changes: tuple[Change, ...], adopted: Change) -> tuple[Change, ...]:
    """Notes that the ledger has the last change, which is therefore the latest."""
    *earlier, last = (
        each._replace(cursor=PENDING) if _is_approximate(each) else each for each in changes
    )
    return (*earlier, last._replace(zone=adopted.zone, restored_at=adopted.restored_at))


def _is_approximate(change: Change) -> bool:
    return change.cursor != PENDING and Cursor(change.cursor).next_sequence == LATEST


def _may_send(
    period: str,
    lost: list[Change],
    in_force: int | None,
    restores: Restores,
    powers: Powers,
    result: Settlement,
) -> bool:
    """Decides whether to send the last of the lost changes, and notes any problem."""
    last = lost[-1]
    is_wider = is_wider_than(last.amount, in_force)
    is_expected = in_force == last.amount or any(each.replaces == in_force for each in lost)
    # An amount from an audit log may be older than a change that the team's owner has signed.
    is_latest = is_expected and not _is_approximate(last)
    can_lower = powers.can_lower and (is_latest or powers.is_revived)
    if not (powers.can_set or (can_lower and not is_wider)):
        result.unsigned[period] = last.amount
        return False
    if is_wider and not (is_expected and last.restored_at == restores.restored_at):
        result.uncertain[period] = in_force
        return False
    if not is_expected:
        result.uncertain[period] = last.amount
    return True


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


def amount_of(row: LimitRow | None) -> int | None:
    return row.amount if row and row.amount < UNLIMITED else None


def is_wider_than(amount: int | None, other: int | None) -> bool:
    return other is not None and (amount is None or amount > other)
