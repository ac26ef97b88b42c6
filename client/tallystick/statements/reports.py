"""Queries on the projection's sums and charges, for bills and dashboards.

    sales = Selection([shop], *month_of(now_ns, zone))
    by_day = sums(projection, sales, Dimension.DAY, Dimension.MODEL, zone=zone)
    newest = charges(projection, replace(sales, customers=[acme]))

A correction has the customer, model and end user of the charge that it cites, and the time at which
it was booked. The queries only read the file, and check no key: the caller decides who sees what.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, date, timedelta, tzinfo
from enum import StrEnum
from itertools import groupby, islice, product
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import Any, Final

from tallystick import limits
from tallystick.errors import InvalidArgument
from tallystick.reading.posting import Side
from tallystick.statements._figures import Group, Payer, Payers, Sum, classify_payer
from tallystick.statements.cache import _sums
from tallystick.statements.cache._sums import EntryKind
from tallystick.statements.cache._tables import Tables, not_kept
from tallystick.statements.cache._third_parties import ThirdParties, read_third_parties
from tallystick.statements.cache.sqlite_projection import Followed, Projection
from tallystick.statements.exports.csv_files import Reader
from tallystick.statements.exports.export_rows import Exported, Names
from tallystick.statements.exports.invoice import write_lines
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
    "largest",
    "net_amounts",
    "sums",
    "write_invoice_of",
]

_SOURCES_PER_QUERY: Final = 8  # SQLite limits the terms and the parameters of a statement
_BILLED: Final = (EntryKind.CHARGE, EntryKind.CORRECTION, EntryKind.USAGE)
_Line = tuple[date, Side, bytes, bytes]


class Dimension(StrEnum):
    """What sums can be grouped by. Every `Sum` also has its quantities by meter."""

    DAY = "day"
    CUSTOMER = "customer"
    PROVIDER = "provider"
    MODEL = "model"
    END_USER = "end_user"
    COUNTERPARTY = "counterparty"
    KIND = "kind"


# The field of `Selection` for each dimension whose values are IDs.
_FILTERS: Final = {
    Dimension.CUSTOMER: "customers",
    Dimension.END_USER: "end_users",
    Dimension.MODEL: "models",
    Dimension.COUNTERPARTY: "counterparties",
    Dimension.PROVIDER: "providers",
}
_SPARE: Final = 10  # candidates beyond the limit, because they are chosen in floating point
_MAX_UNION: Final = 100  # SQLite allows 500 terms
_INDEXED: Final = (Dimension.CUSTOMER, Dimension.MODEL, Dimension.KIND)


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


@dataclass(frozen=True, slots=True)
class _NarrowedSelection(Selection):
    """Has a further SQL `condition`, on the columns `account`, `customer` and `counterparty`."""

    condition: str = "true"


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
    grouping = ", ".join([*(each for each in keys if each != "NULL"), "first_value", "shift"])
    stored = ", ".join(["sequence", *dict.fromkeys(keys), "first_value", "shift", _sums.VALUES])
    columns = f"{', '.join(keys)}, first_value, shift, {_sums.SUMS}"
    found: dict[Group, Sum] = {}
    with projection.snapshot() as db:
        for state in _tracked_accounts(projection, selection):
            tables = Tables(db, state.account)
            order = "min(sequence)"
            if tables.zone and "counterparty" in keys:  # one record's payers, as in a full file
                order += ", (SELECT value FROM id WHERE number = counterparty)"
            for day, *period in _periods(tables, selection, zone if Dimension.DAY in by else None):
                sources = _source_clauses(tables, selection, by, period)
                while some := [*islice(sources, _SOURCES_PER_QUERY)]:
                    union = " UNION ALL ".join(f"SELECT {stored} {each}" for each, _ in some)
                    for row in db.execute(
                        f"SELECT {columns} FROM ({union}) GROUP BY {grouping} "  # noqa: S608
                        f"ORDER BY {order}",
                        [value for _, values in some for value in values],
                    ):
                        group = Group._make((state.unit, day, *map(tables.decode, row[:5]), row[5]))
                        found[group] = _sums.add_row(found.get(group), row[6:], tables.meters)
    return found


def net_amounts(
    projection: Projection, selection: Selection, by: Dimension
) -> dict[tuple[UnitId, bytes], int]:
    """Returns the amount charged minus refunds, by unit and by the IDs of one dimension.

    For many groups, this is several times faster than `sums`.

    Raises:
        InvalidArgument: The dimension is DAY or KIND.
    """
    column, net = _id_column(by, selection), f"v{_sums.CHARGED} - v{_sums.GIVEN_BACK}"
    found: dict[tuple[UnitId, bytes], int] = {}
    with projection.snapshot() as db:
        for state in _tracked_accounts(projection, selection):
            period = _clamp(selection.from_ns), _clamp(selection.to_ns)
            tables = Tables(db, state.account)
            for source, values in _source_clauses(tables, selection, [by], period):
                for each, shift, amount in db.execute(
                    f"SELECT {column}, shift, sum({net}) {source} AND first_value = 0 "
                    f"GROUP BY {column}, shift",
                    values,
                ):
                    key = state.unit, tables.decode(each)
                    found[key] = found.get(key, 0) + (amount << shift)
    return found


def largest(
    projection: Projection, selection: Selection, by: Dimension | Sequence[Dimension], limit: int
) -> dict[Group, Sum]:
    """Returns the sums of the `limit` IDs with the largest net amounts, largest first.

    Of several dimensions, the first is ranked, and the others split its sums. The sums and their
    order are exact, but of many amounts that agree to 15 digits, any may make the list.

    Raises:
        InvalidArgument: The ranked dimension is DAY or KIND.
    """
    ranked, *others = [by] if isinstance(by, Dimension) else by
    with projection.snapshot() as db:
        top = _candidates(
            db, _tracked_accounts(projection, selection), selection, ranked, limit + _SPARE
        )
        only: dict[str, Any] = {_FILTERS[ranked]: [each for _, each in top]}
        found = sums(projection, replace(selection, **only), ranked, *others)
    parts: dict[tuple[UnitId, bytes], dict[Group, Sum]] = {key: {} for key in top}
    for group, total in found.items():
        parts.get((group.unit, getattr(group, ranked)), {})[group] = total
    ordered = sorted(
        parts.values(), key=lambda x: sum(y.given_back - y.charged for y in x.values())
    )
    return {group: total for each in ordered[: max(0, limit)] for group, total in each.items()}


def _candidates(
    db: sqlite3.Connection, states: list[Followed], selection: Selection, by: Dimension, limit: int
) -> list[tuple[UnitId, bytes]]:
    """Ranks in one query, because fetching every ID's amount would take three times as long."""
    net = f"(v{_sums.CHARGED} - v{_sums.GIVEN_BACK}) * {_sums.APPROXIMATE_WEIGHT}"
    column, period = (
        _id_column(by, selection),
        (*map(_clamp, (selection.from_ns, selection.to_ns)),),
    )
    queries, values = [], []
    for state in states:
        tables = Tables(db, state.account)
        for source, own in _source_clauses(tables, selection, [by], period):
            queries.append(
                f"SELECT ? AS unit, {column} AS id, {net} AS net {source} AND first_value = 0"
            )
            values += [state.unit, *own]
    unions = [
        f"SELECT * FROM ({' UNION ALL '.join(queries[at : at + _MAX_UNION])})"  # noqa: S608
        for at in range(0, len(queries), _MAX_UNION)
    ]
    query = f"SELECT unit, id FROM ({' UNION ALL '.join(unions)}) GROUP BY id, unit "  # noqa: S608
    order = "ORDER BY total(net) DESC LIMIT ?"
    rows = db.execute(query + order, (*values, max(0, limit))).fetchall() if queries else []
    return [(unit, tables.decode(each)) for unit, each in rows]


def _id_column(by: Dimension, selection: Selection) -> str:
    if by not in _FILTERS:
        raise InvalidArgument(f"Invalid dimension: {by}. Expected one of {', '.join(_FILTERS)}.")
    return _column(by, selection)


def write_invoice_of(
    projection: Projection,
    path: Path,
    accounts: Sequence[Exported],
    names: Names,
    from_ns: int,
    to_ns: int,
    zone: tzinfo,
    *,
    reader: Reader = Reader.SPREADSHEET,
    own_accounts: Mapping[bytes | None, Collection[bytes]] | None = None,
) -> int:
    """Writes the invoice CSV of the accounts' sales and purchases, and returns its row count.

    The postings and usage of `accounts` are not read, and may be empty. A share is labeled as a
    discount if it comes from the seller's `own_accounts`, which maps each account to those of its
    owner's grants and their pools. By default, these are the `accounts` with the same owner.
    """
    owned = defaultdict[bytes, set[bytes]](set)
    for of in accounts:
        owned[of.owner].add(of.account)
    own_accounts = own_accounts or {of.account: owned[of.owner] for of in accounts}

    def lines(of: Exported) -> Iterator[tuple[Exported, _Line, Sum, str]]:
        """Yields an account's invoice lines by day, each with its `_share_label` or ""."""
        tables, period = Tables(db, of.account), Selection([of.account], from_ns, to_ns)
        others = read_third_parties(tables, from_ns, to_ns)
        payers = Payers(others.claim_payers, own_accounts=own_accounts)
        # One day at a time, so that memory does not grow with the period.
        for (_, start, end), side in product(_periods(tables, period, zone), sorted(Side)):
            day = Selection([of.account], start, end, side)
            found = _billed_sums(projection, day, Dimension.MODEL, Dimension.DAY, zone=zone)
            for group in sorted(found, key=attrgetter("counterparty", "model", "customer")):
                label = _share_label(group, payers, others, names) if side is Side.CREDIT else ""
                yield of, _line_of(group, side), found[group], label

    with projection.snapshot() as db:
        both = [Selection([of.account for of in accounts], from_ns, to_ns, side) for side in Side]
        meters = {
            x for each in both for total in sums(projection, each).values() for x in total.used
        }
        rows = (line for of in accounts if projection.followed(of.account) for line in lines(of))
        return write_lines(path, rows, meters, names, zone, reader)


def _share_label(group: Group, payers: Payers, others: ThirdParties, names: Names) -> str:
    """Returns a label that names the customer for whom a grant paid this row.

    Returns "" if the customer paid or has no name. The row then keeps its counterparty's name.
    """
    payer = classify_payer(group, payers)
    customer = "" if payer is Payer.CUSTOMER else names.account(group.customer or b"")
    if not customer:
        return ""
    if payer is Payer.SELLER:
        return f"discount for {customer}"
    is_grant = group.counterparty in others.grants  # or else the pool of an ended one
    return f"grant for {customer}" if is_grant else f"sponsor of {customer}"


def _line_of(group: Group, side: Side) -> _Line:
    return group.day or date.min, side, group.counterparty or b"", group.model or b""


def _billed_sums(
    projection: Projection, selection: Selection, *by: Dimension, zone: tzinfo = UTC
) -> dict[Group, Sum]:
    """Returns sums by customer, provider, counterparty and `by`, as bills and invoices list them.

    The sums are read by kind only to apply two rules, and the kinds are then merged: corrections
    have no model, and lines with nothing but unpaid usage (the kind USAGE) come last.
    """
    parties = Dimension.CUSTOMER, Dimension.PROVIDER, Dimension.COUNTERPARTY
    groups = sums(projection, selection, *parties, Dimension.KIND, *by, zone=zone).items()
    found: dict[Group, Sum] = {}
    for group, total in sorted(groups, key=lambda item: item[0].kind == EntryKind.USAGE):
        model = b"" if group.kind == EntryKind.CORRECTION else group.model or b""
        line = group._replace(model=model, kind=None)
        if found.setdefault(line, total) is not total:
            found[line].add(total)
    return found


def charges(
    projection: Projection, selection: Selection, *, before: int | None = None, limit: int = 50
) -> list[Charge]:
    """Returns a page of charges and corrections, newest first.

    For the next page, pass the last one's `sequence` as `before`.

    Raises:
        InvalidArgument: `limit` is not from 1 to 1,000.
        ConfigurationError: The file is a console's, which may have deleted charges of this page.
    """
    if not 1 <= limit <= limits.MAX_PAGE_RECORDS:
        raise InvalidArgument(
            f"Invalid limit: {limit}. Expected a number from 1 to {limits.MAX_PAGE_RECORDS}."
        )
    with projection.snapshot():
        found = _read(projection, selection, range(LAST_NS if before is None else before), limit)
        _require_kept(projection, selection, found[-1].sequence if len(found) == limit else 0)
    return found


def charge(projection: Projection, selection: Selection, sequence: int) -> Charge | None:
    """Returns a charge with all its corrections, oldest first, or None if it is not selected."""
    with projection.snapshot():
        found = _read(projection, selection, range(sequence, sequence + 1), 1)
        if not found:
            _require_kept(projection, selection, sequence)
            return None
        # After a restore, another provider's lost charge and corrections can have the same number.
        newest = max(found, key=lambda each: each.timestamp_ns)
        related = Selection(selection.accounts, side=selection.side, providers=[newest.provider])
        corrections = _read(projection, related, range(sequence, LAST_NS), None, cited=sequence)
    return replace(newest, corrections=tuple(reversed(corrections)))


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


def _trimmed(
    projection: Projection, selection: Selection, sequence: int
) -> dict[AccountId, Tables]:
    """Returns the accounts that have deleted selected charges from `sequence` on, or may have."""
    with projection.snapshot() as db:
        states = _tracked_accounts(projection, selection)
        return {
            state.account: tables
            for state in states
            if (tables := Tables(db, state.account)).charges_from_ns > max(0, selection.from_ns)
            and tables.trimmed_sequence >= sequence
        }


def _require_kept(projection: Projection, selection: Selection, sequence: int) -> None:
    if trimmed := _trimmed(projection, selection, sequence):
        raise not_kept("charges", max(each.charges_from_ns for each in trimmed.values()))


def _tracked_accounts(projection: Projection, selection: Selection) -> list[Followed]:
    payees = selection.providers if selection.side is Side.CREDIT else None
    accounts = [each for each in selection.accounts if payees is None or each in payees]
    states = map(projection.followed, dict.fromkeys(accounts))
    return [each for each in states if each is not None]


def _clamp(number: int) -> int:
    return max(0, min(number, LAST_NS))


def _column(dimension: Dimension, selection: Selection) -> str:
    is_sale = selection.side is Side.CREDIT
    if dimension is Dimension.PROVIDER:
        return "account" if is_sale else "counterparty"
    return dimension.value


def _filters(selection: Selection) -> dict[Dimension, Collection[object]]:
    filters = {each: getattr(selection, name) for each, name in _FILTERS.items()}
    filters[Dimension.KIND] = selection.kinds
    if selection.side is Side.CREDIT:
        del filters[Dimension.PROVIDER]  # `_tracked` applies it
    return {dimension: each for dimension, each in filters.items() if each is not None}


def _conditions(
    tables: Tables, selection: Selection, but: Dimension | None = None
) -> tuple[str, list[object]]:
    where = "side = ?"
    values: list[object] = [selection.side]
    for dimension, wanted in _filters(selection).items():
        if dimension is not but:
            where += f" AND {_column(dimension, selection)} IN ({', '.join('?' * len(wanted))})"
            values += wanted
    if isinstance(selection, _NarrowedSelection):
        where += f" AND {selection.condition}"
    return where, [*map(tables.encode, values)]


def _summary_tables(tables: Tables, selection: Selection, by: Collection[Dimension]) -> list[str]:
    """Returns the tables of sums that can answer a query, the one with the fewest rows first."""
    needed = {_column(each, selection) for each in (*by, *_filters(selection))}
    needed -= {"account", "day", "kind"}
    if isinstance(selection, _NarrowedSelection):
        needed |= {"customer", "counterparty"}
    if needed <= {"model"}:
        by_time = ["daily_model"] if tables.zone else ["hour", "quarter"]
        return by_time if needed else ["total", *by_time]
    monthly = "customer_month" if needed <= {"customer", "counterparty"} else "month"
    if tables.zone:
        return [monthly, "daily"]
    return [monthly] if selection.customers is None else [monthly, "customer_quarter"]


def _source_clauses(
    tables: Tables, selection: Selection, by: Collection[Dimension], period: Sequence[int]
) -> Iterator[tuple[str, list[object]]]:
    """Yields the clauses of `_sums.sources`, with the selection's conditions."""
    where, values = _conditions(tables, selection)
    for source, span in _sums.sources(tables, _summary_tables(tables, selection, by), *period):
        yield f"{source} AND {where}", [*span, *values]


def _periods(
    tables: Tables, selection: Selection, zone: tzinfo | None
) -> Iterator[tuple[date | None, int, int]]:
    """Yields the selected period, split into the days with records if there is a zone."""
    from_ns, to_ns = _clamp(selection.from_ns), _clamp(selection.to_ns)
    if zone is None:
        yield None, from_ns, to_ns
        return
    while (next_ns := _sums.next_summed_ns(tables, from_ns)) < to_ns:
        day = in_zone(next_ns, zone).date()
        end = max(start_of(day + timedelta(days=1), zone), next_ns + 1)
        yield day, max(from_ns, start_of(day, zone)), min(end, to_ns)
        from_ns = end


def _read(
    projection: Projection, selection: Selection, numbers: range, limit: int | None, cited: int = 0
) -> list[Charge]:
    """Returns the newest selected charges among `numbers`, or those that cite a charge."""
    found: list[Charge] = []
    with projection.snapshot() as db:
        states = _tracked_accounts(projection, selection)
        parts = [Tables(db, each.account) for each in states]
        matches = [_matching_sequences(x, selection, numbers, limit, cited) for x in parts]
        # A page ends between records: a grant's account and its grantee's can share one.
        newest = set(sorted(set().union(*matches), reverse=True)[:limit])
        for state, tables, own in zip(states, parts, matches, strict=True):
            where, values = _conditions(tables, selection)
            rows = db.execute(
                "SELECT sequence, start_ns, kind, customer, "  # noqa: S608 - constants
                f"{_column(Dimension.PROVIDER, selection)}, model, end_user, cited, "
                f"first_value, shift, {_sums.VALUES} FROM charge INDEXED BY {_sums.PRIMARY_KEY} "
                f"WHERE account = ? AND sequence IN ({', '.join(map(str, own & newest))}) "
                f"AND {where} ORDER BY sequence DESC, line DESC",
                (tables.key, *values),
            )
            for _, lines in groupby(rows, itemgetter(0)):
                found.append(_charge_from_rows(list(lines), state.unit, tables))
    return sorted(found, key=lambda each: -each.sequence)


def _matching_sequences(
    tables: Tables, selection: Selection, numbers: range, limit: int | None, cited: int
) -> set[int]:
    """Returns sequence numbers of an account's selected charges, including the newest `limit`.

    Each value of the most selective filter is one range of an index, in order of sequence.
    """
    filters = _filters(selection)
    if tables.is_for_bills:
        filters.pop(Dimension.CUSTOMER, None)
    elif selection.customers is None and selection.end_users is not None:
        filters[Dimension.CUSTOMER] = _sums.list_customers(tables, selection.end_users)
    dimension = next(each for each in _INDEXED if each in filters)
    column, wanted = dimension.value, filters[dimension]
    where, values = _conditions(tables, selection, but=None if cited else dimension)
    if cited:
        column, wanted, where = "cited", [cited], f"{where} AND cited != 0"
    query = (
        f"SELECT DISTINCT sequence FROM charge INDEXED BY charge_by_{column} "  # noqa: S608
        f"WHERE account = ? AND {column} = ? AND sequence >= ? AND sequence < ? AND {where} "
        "ORDER BY sequence DESC LIMIT ?"
    )
    found = set[int]()
    for bounds in _ranges_to_search(tables, selection, numbers):
        for each in map(tables.encode, wanted):
            given = tables.key, each, *bounds, *values, limit or -1
            found.update(sequence for (sequence,) in tables.db.execute(query, given))
        if limit and len(found) >= limit:
            break
    return found


def _ranges_to_search(
    tables: Tables, selection: Selection, numbers: range
) -> Iterator[tuple[int, int]]:
    """Yields the parts of `numbers` that can have selected charges, newest first.

    Each part is a first sequence number and an exclusive end. Usually, the selected period is one
    part. But the file for bills has no index by customer, so a search for customers is split into
    days, and skips each day whose sums have no match.
    """
    # Without a zone, `_periods` yields the whole period once, with None as its day.
    zone = tables.zone if tables.is_for_bills and selection.customers is not None else None
    for day, *period in reversed([*_periods(tables, selection, zone)]):
        first, end = (_sums.next_sequence(tables, each) for each in period)
        first, end = max(first, _clamp(numbers.start)), min(end, _clamp(numbers.stop))
        matches = (
            tables.db.execute(f"SELECT 1 {source} LIMIT 1", values).fetchone()
            for source, values in _source_clauses(tables, selection, (), period)
        )
        if first < end and (day is None or any(matches)):
            yield first, end


def _charge_from_rows(rows: list[tuple[Any, ...]], unit: UnitId, tables: Tables) -> Charge:
    total = _sums.add_row(None, rows[0][8:], tables.meters)
    for row in rows[1:]:
        _sums.add_row(total, row[8:], tables.meters)
    sequence, timestamp_ns, kind, *stored, cited = rows[-1][:8]
    customer, provider, model, end_user = map(tables.decode, stored)
    ids = customer, provider, model, end_user
    return Charge(sequence, timestamp_ns, EntryKind(kind), unit, *ids, cited, total)
