"""Computes invoices and bills from single postings, as a reference for the cache's sums."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from datetime import UTC, date, tzinfo
from itertools import groupby
from operator import itemgetter
from pathlib import Path

from tallystick.reading.posting import CHARGES, ESTIMATES, GIVES_BACK, Posting, Side
from tallystick.statements._figures import Group, Payers, Sum
from tallystick.statements.bills import Bill, _bill_of_sales
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.exports.csv_files import Reader
from tallystick.statements.exports.export_rows import Exported, Names, _without_returned_transfers
from tallystick.statements.exports.invoice import write_lines
from tallystick.statements.reports import Dimension, Selection, _billed_sums, _line_of
from tallystick.statements.usage import Usage
from tallystick.texts.timestamps import in_zone
from tallystick_ledger.ids import UnitId

_Key = tuple[date, Side, bytes, bytes]
_Unit = tuple[str, int]
_Sums = Iterable[tuple[Exported, Mapping[_Key, Sum]]]


def sums_of(of: Exported, zone: tzinfo) -> dict[_Key, Sum]:
    """Totals an account's charges and usage by day, side (debit or credit), counterparty and
    model.
    """
    found: dict[_Key, Sum] = {}
    opposite: dict[tuple[int, int], bytes] = {}
    sequences: set[int] = set()  # of the charges that are counted
    for sequence, of_record in groupby(
        _without_returned_transfers(of), lambda posting: posting.sequence
    ):
        charged: list[tuple[bool, Sum]] = []
        is_estimate = False
        for posting in of_record:
            opposite[posting.sequence, posting.part] = posting.counterparty
            is_back = posting.cause in GIVES_BACK
            if not is_back and posting.cause not in CHARGES:
                continue
            key = _group_key(posting, posting.counterparty, zone, is_back=is_back)
            each = found.setdefault(key, Sum())
            if is_back:
                each.given_back += posting.amount
            else:
                each.charged += posting.amount
                charged.append((bool(posting.grant), each))
                if posting.source in ESTIMATES:
                    each.estimated += posting.amount
                    is_estimate = True
        if charged:  # count one charge, even if several sources paid it
            counted = min(charged, key=itemgetter(0))[1]
            sequences.add(sequence)
            counted.charges += 1
            counted.estimates += is_estimate
    for usage in of.usages:
        counterparty = _find_counterparty(of, usage, opposite)
        each = found.setdefault(_group_key(usage, counterparty, zone), Sum())
        each.charges += usage.part is None and usage.sequence not in sequences  # a free call
        sequences.add(usage.sequence)
        each.used[usage.meter] = each.used.get(usage.meter, 0) + usage.quantity
    return found


def _group_key(
    entry: Posting | Usage, counterparty: bytes, zone: tzinfo, *, is_back: bool = False
) -> _Key:
    # A refund is listed under the side of the original charge.
    side = entry.side
    if is_back:
        side = Side.CREDIT if side is Side.DEBIT else Side.DEBIT
    return in_zone(entry.timestamp_ns, zone).date(), side, counterparty, entry.model


def _find_counterparty(of: Exported, usage: Usage, known: dict[tuple[int, int], bytes]) -> bytes:
    """Returns the counterparty of the charge that billed a usage entry or, failing that, the
    counterparty of its hold.
    """
    if usage.part is not None and (usage.sequence, usage.part) in known:
        return known[usage.sequence, usage.part]
    return of.counterparty(usage.origin) if of.counterparty is not None else b""


def invoice_sums(
    projection: Projection, selection: Selection, zone: tzinfo | None, *, by_model: bool = True
) -> dict[_Key, Sum]:
    """Returns the cache's sums in the form of `sums_of`, where corrections have no model.

    Without a `zone`, all days are added up under `date.min`.
    """
    by = [Dimension.MODEL] if by_model else []
    if zone is not None:
        by.append(Dimension.DAY)
    found = defaultdict[_Key, Sum](Sum)
    for group, total in _billed_sums(projection, selection, *by, zone=zone or UTC).items():
        found[_line_of(group, selection.side)].add(total)
    return dict(found)


def write_invoice(
    path: Path, exported: Iterable[Exported], names: Names, zone=UTC, reader=Reader.SPREADSHEET
) -> int:
    made = [(of, sums_of(of, zone)) for of in exported]
    used = {meter for _, sums in made for each in sums.values() for meter in each.used}
    lines = ((of, key, sums[key], "") for of, sums in made for key in sorted(sums))
    return write_lines(path, lines, used, names, zone, reader)


def bills_of(
    exported: Iterable[Exported],
    zone: tzinfo,
    payers: Mapping[bytes, bytes],
    own_grants: Collection[bytes],
) -> dict[tuple[bytes, _Unit], Bill]:
    """Returns a seller's bills, by customer account and unit, with days defined by `zone`.

    `exported` are the seller's accounts, and `own_grants` those of its own grants. `payers` maps
    each grant's account to the account whose usage it paid for. A refund to the sponsor of an ended
    grant is listed under the sponsor: `reports.sums` has each charge's own customer.
    """
    return bills_from(((of, sums_of(of, zone)) for of in exported), payers, own_grants)


def bills_from(
    sums: _Sums, payers: Mapping[bytes, bytes], own_grants: Collection[bytes]
) -> dict[tuple[bytes, _Unit], Bill]:
    """Returns the same as `bills_of`, from each account's sums, which it modifies."""
    sales = defaultdict[tuple[bytes, _Unit], list[tuple[Group, Sum]]](list)
    for of, own in sums:
        for (_, side, source, model), made in own.items():
            if side is not Side.CREDIT:
                continue  # skip the seller's own purchases
            # A grant is never the customer of its share, even if `payers` lacks it.
            customer = payers.get(source, None if source in own_grants else source)
            group = Group(UnitId(b""), customer=customer, model=model, counterparty=source)
            sales[customer or source, (of.unit, of.exponent)].append((group, made))
    known = Payers(own_accounts={None: own_grants})
    return {key: _bill_of_sales(lines, known) for key, lines in sales.items()}


def purchases_of(exported: Iterable[Exported], zone: tzinfo) -> dict[tuple[bytes, _Unit], Bill]:
    """Returns a buyer's purchases, grouped by the buyer's account and unit."""
    bills = defaultdict(Bill)
    for of in exported:
        for (_, side, _, model), made in sums_of(of, zone).items():
            if side is Side.DEBIT:
                bills[of.account, (of.unit, of.exponent)].models.setdefault(model, Sum()).add(made)
    return dict(bills)
