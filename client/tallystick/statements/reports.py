"""Queries on the projection's sums and charges, for bills and dashboards.

    sales = Selection([shop], *month_of(now_ns, zone))
    by_day = sums(projection, sales, Dimension.DAY, Dimension.MODEL, zone=zone)
    newest = charges(projection, replace(sales, customers=[acme]))

A correction has the customer, model and end user of the charge that it cites, and the time at which
it was booked. The queries only read the file, and check no key: the caller decides who sees what.
"""

import sqlite3
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, date, timedelta, tzinfo
from enum import StrEnum
from itertools import groupby, islice
from operator import itemgetter
from typing import Any, Final, NamedTuple

from tallystick import limits
from tallystick.errors import InvalidArgument
from tallystick.statements import _sums
from tallystick.statements._sums import EntryKind
from tallystick.statements.invoice import Sum
from tallystick.statements.posting import Side
from tallystick.statements.sqlite_projection import Followed, Projection
from tallystick.texts.timestamps import LAST_NS, in_zone, start_of
from tallystick_ledger.ids import AccountId, UnitId

__all__ = [
    "Charge",
    "Check",
    "Dimension",
    "EntryKind",
    "Group",
    "Selection",
    "charge",
    "charges",
    "check",
    "invoice_sums",
    "sums",
]

_BILLED: Final = (EntryKind.CHARGE, EntryKind.CORRECTION, EntryKind.USAGE)


class Dimension(StrEnum):
    """What sums can be grouped by. Every `Sum` also has its quantities by meter."""

    DAY = "day"
    CUSTOMER = "customer"
    PROVIDER = "provider"
    MODEL = "model"
    END_USER = "end_user"
    COUNTERPARTY = "counterparty"
    KIND = "kind"


@dataclass(frozen=True, slots=True)
class Selection:
    """The records that a query covers. A filter of None matches all, and an empty one nothing.

    Attributes:
        accounts: The accounts to read. Those that the projection does not track are skipped.
        from_ns: The inclusive start time.
        to_ns: The exclusive end time.
        side: CREDIT for the accounts' sales, or DEBIT for their purchases.
        customers: Payer accounts. A sale belongs to its customer even if a grant paid.
        providers: Payee accounts.
        models: Name IDs of models. `b""` matches charges without one.
        end_users: The `end_user` tags of holds and METERs. `b""` matches charges without one.
        counterparties: The accounts that the money came from or went to, such as a grant's.
        kinds: The kinds of entries. By default, all but transfers.
    """

    accounts: Collection[AccountId]
    from_ns: int = 0
    to_ns: int = LAST_NS
    side: Side = Side.CREDIT
    customers: Collection[bytes] | None = None
    providers: Collection[bytes] | None = None
    models: Collection[bytes] | None = None
    end_users: Collection[bytes] | None = None
    counterparties: Collection[bytes] | None = None
    kinds: Collection[EntryKind] = _BILLED


class Group(NamedTuple):
    """The key of a sum. Units are never added up. Dimensions that were not requested are None."""

    unit: UnitId
    day: date | None = None
    customer: bytes | None = None
    provider: bytes | None = None
    model: bytes | None = None
    end_user: bytes | None = None
    counterparty: bytes | None = None
    kind: int | None = None


@dataclass(frozen=True, slots=True)
class Charge:
    """One charge or correction, with its amounts and usage in `total`.

    `cited` is the sequence number of the charge that a correction refers to, or 0.
    """

    sequence: int
    timestamp_ns: int
    kind: EntryKind
    unit: UnitId
    customer: bytes
    provider: bytes
    model: bytes
    end_user: bytes
    cited: int
    total: Sum
    corrections: tuple["Charge", ...] = ()


@dataclass(frozen=True, slots=True)
class Check:
    """Whether an account's sums agree with its balance on the ledger.

    `log_time_ns` is when the balances were last compared, or 0 if never. The projection contains
    everything before that time.
    """

    agrees: bool
    log_time_ns: int


def sums(
    projection: Projection, selection: Selection, *by: Dimension, zone: tzinfo = UTC
) -> dict[Group, Sum]:
    """Returns the sums for each combination of the dimensions `by`, with days defined by `zone`.

    Groups are in the order of their accounts, and then of their first records.
    """
    keys = [_column(each, selection) if each in by else "NULL" for each in list(Dimension)[1:]]
    where, values = _conditions(selection)
    grouping = ", ".join([*(each for each in keys if each != "NULL"), "first_value", "shift"])
    columns = f"min(sequence), {', '.join(keys)}, first_value, shift, {_sums.SUMS}"
    table = _table(selection, by)
    found: dict[Group, Sum] = {}
    with projection.snapshot() as db:
        for state in _tracked(projection, selection):
            meters = _sums.meters_of(db, state.account)
            for day, *period in _periods(
                db, state, selection, zone if Dimension.DAY in by else None
            ):
                rows: list[tuple[Any, ...]] = []
                for source, *span in _sums.cover(db, table, state.account, *period):
                    index = "INDEXED BY charge_by_time" if source == "charge" else ""
                    rows += db.execute(
                        f"SELECT {columns} FROM {source} {index} "  # noqa: S608
                        f"WHERE account = ? AND start_ns >= ? AND start_ns < ? AND {where} "
                        f"GROUP BY {grouping}",
                        (state.account, *span, *values),
                    )
                for row in sorted(rows, key=itemgetter(0)):
                    group = Group(state.unit, day, *row[1:7])
                    if group not in found:
                        found[group] = Sum()
                    _sums.add_row(found[group], row[7:], meters)
    return found


def invoice_sums(
    projection: Projection, selection: Selection, zone: tzinfo | None, *, by_model: bool = True
) -> dict[tuple[date, Side, bytes, bytes], Sum]:
    """Returns sums in the form of `invoice.sums_of`, which lists corrections without a model.

    Without a `zone`, all days are added up under `date.min`.
    """
    by = [Dimension.COUNTERPARTY, Dimension.KIND]
    by += [Dimension.MODEL] * by_model + [Dimension.DAY] * (zone is not None)
    groups = sums(projection, selection, *by, zone=zone or UTC).items()
    found: dict[tuple[date, Side, bytes, bytes], Sum] = {}
    for group, total in sorted(groups, key=lambda item: item[0].kind == EntryKind.USAGE):
        model = None if group.kind == EntryKind.CORRECTION else group.model
        key = group.day or date.min, selection.side, group.counterparty or b"", model or b""
        if found.setdefault(key, total) is not total:
            found[key].add(total)
    return found


def charges(
    projection: Projection, selection: Selection, *, before: int | None = None, limit: int = 50
) -> list[Charge]:
    """Returns a page of charges and corrections, newest first.

    For the next page, pass the last one's `sequence` as `before`.

    Raises:
        InvalidArgument: `limit` is not from 1 to 1,000.
    """
    if not 1 <= limit <= limits.MAX_PAGE_RECORDS:
        raise InvalidArgument(
            f"Invalid limit: {limit}. Expected a number from 1 to {limits.MAX_PAGE_RECORDS}."
        )
    return _read(projection, selection, range(LAST_NS if before is None else before), limit)


def charge(projection: Projection, selection: Selection, sequence: int) -> Charge | None:
    """Returns a charge with all its corrections, oldest first, or None if it is not selected."""
    with projection.snapshot():
        found = _read(projection, selection, range(sequence, sequence + 1), 1)
        if not found:
            return None
        related = Selection(selection.accounts, side=selection.side)
        corrections = _read(projection, related, range(sequence, LAST_NS), None, cited=sequence)
    return replace(found[0], corrections=tuple(reversed(corrections)))


def check(projection: Projection, account: AccountId) -> Check:
    """Checks that an account's sums add up to its posted debits and credits, and that the last
    `compare` found the same balances on the ledger.
    """
    with projection.snapshot() as db:
        state = projection.followed(account)
        if state is None:
            return Check(agrees=False, log_time_ns=0)
        query = "SELECT agrees, checked_ns FROM account WHERE account = ?"
        agrees, checked_ns = db.execute(query, (account,)).fetchone()
        everything = Selection([account], kinds=list(EntryKind))
        sold, bought = (
            sums(projection, replace(everything, side=side)).get(Group(state.unit), Sum())
            for side in (Side.CREDIT, Side.DEBIT)
        )
    posted = sold.charged + bought.given_back, bought.charged + sold.given_back
    adds_up = posted == (state.columns.credits_posted, state.columns.debits_posted)
    return Check(bool(agrees) and adds_up, checked_ns)


def _tracked(projection: Projection, selection: Selection) -> list[Followed]:
    states = map(projection.followed, dict.fromkeys(selection.accounts))
    return [each for each in states if each is not None]


def _clamped(number: int) -> int:
    return max(0, min(number, LAST_NS))


def _column(dimension: Dimension, selection: Selection) -> str:
    is_sale = selection.side is Side.CREDIT
    if dimension is Dimension.PROVIDER:
        return "account" if is_sale else "counterparty"
    return dimension.value


def _filters(selection: Selection) -> dict[Dimension, Collection[object]]:
    filters: dict[Dimension, Collection[object] | None] = {
        Dimension.CUSTOMER: selection.customers,
        Dimension.PROVIDER: selection.providers,
        Dimension.MODEL: selection.models,
        Dimension.END_USER: selection.end_users,
        Dimension.COUNTERPARTY: selection.counterparties,
        Dimension.KIND: selection.kinds,
    }
    return {dimension: each for dimension, each in filters.items() if each is not None}


def _conditions(selection: Selection) -> tuple[str, list[object]]:
    where = "side = ?"
    values: list[object] = [selection.side]
    for dimension, wanted in _filters(selection).items():
        where += f" AND {_column(dimension, selection)} IN ({', '.join('?' * len(wanted))})"
        values += wanted
    return where, values


def _table(selection: Selection, by: Collection[Dimension]) -> str:
    """Returns the table of sums that answers a query with the fewest rows."""
    if selection.customers is not None:
        return "customer_quarter"
    needed = {_column(each, selection) for each in (*by, *_filters(selection))}
    return "quarter" if needed <= {"account", "day", "kind", "model"} else "month"


def _periods(
    db: sqlite3.Connection, state: Followed, selection: Selection, zone: tzinfo | None
) -> Iterator[tuple[date | None, int, int]]:
    """Yields the selected period, split into the days with records if there is a zone."""
    from_ns, to_ns = _clamped(selection.from_ns), _clamped(selection.to_ns)
    if zone is None:
        yield None, from_ns, to_ns
        return
    while (next_ns := _sums.next_charge_ns(db, state.account, from_ns)) < to_ns:
        day = in_zone(next_ns, zone).date()
        end = max(start_of(day + timedelta(days=1), zone), next_ns + 1)
        yield day, max(from_ns, next_ns - next_ns % _sums.QUARTER_NS), min(end, to_ns)
        from_ns = end


def _read(
    projection: Projection, selection: Selection, numbers: range, limit: int | None, cited: int = 0
) -> list[Charge]:
    """Returns the newest selected charges among `numbers`, or those that cite a charge."""
    where, values = _conditions(selection)
    index = "INDEXED BY charge_by_customer" if len(selection.customers or ()) == 1 else ""
    if cited:
        index, where = "INDEXED BY charge_by_cited", f"{where} AND cited != 0 AND cited = {cited:d}"
    found: list[Charge] = []
    with projection.snapshot() as db:
        for state in _tracked(projection, selection):
            meters = _sums.meters_of(db, state.account)
            first = _sums.next_sequence(db, state.account, _clamped(selection.from_ns))
            end = _sums.next_sequence(db, state.account, _clamped(selection.to_ns))
            bounds = max(first, _clamped(numbers.start)), min(end, _clamped(numbers.stop))
            rows = db.execute(
                "SELECT sequence, start_ns, kind, customer, "  # noqa: S608 - constants
                f"{_column(Dimension.PROVIDER, selection)}, model, end_user, cited, "
                f"first_value, shift, {_sums.VALUES} FROM charge {index} "
                "WHERE account = ? AND sequence >= ? AND sequence < ? "
                f"AND {where} ORDER BY sequence DESC, line DESC",
                (state.account, *bounds, *values),
            )
            for _, lines in islice(groupby(rows, itemgetter(0)), limit):
                found.append(_charge_of(list(lines), state.unit, meters))
            rows.close()
    # A page ends between records: a grant's account and its grantee's can share one.
    newest = set(sorted({each.sequence for each in found}, reverse=True)[:limit])
    return sorted((each for each in found if each.sequence in newest), key=lambda c: -c.sequence)


def _charge_of(rows: list[tuple[Any, ...]], unit: UnitId, meters: list[bytes]) -> Charge:
    total = Sum()
    for row in rows:
        _sums.add_row(total, row[8:], meters)
    sequence, timestamp_ns, kind, customer, provider, model, end_user, cited = rows[-1][:8]
    ids = customer, provider, model, end_user
    return Charge(sequence, timestamp_ns, EntryKind(kind), unit, *ids, cited, total)
