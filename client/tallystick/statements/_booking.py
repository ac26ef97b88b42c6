"""Converts an account's history entries to the projection's rows, and writes them in batches."""

import heapq
import sqlite3
import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import Any, Final

from tallystick import limits
from tallystick.reading.history import HistoryRecord
from tallystick.reading.posting import (
    CHARGES,
    ESTIMATES,
    GIVES_BACK,
    Authority,
    Origin,
    Posting,
    Side,
    postings_of,
)
from tallystick.statements import _sums
from tallystick.statements._sums import EntryKind, Values
from tallystick.statements._tables import Tables
from tallystick.statements.usage import Counted, Usage, is_using, usage_of
from tallystick_ledger.ids import NO_ID, AccountId, NameId
from tallystick_ledger.records import CaptureSource, Flags, Kind, Meter, Reserve
from tallystick_ledger.results import Cause

_AMOUNT_BYTES: Final = 16
_HOLD: Final = slice(8, 24)  # the hold ID in a CAPTURE
_COUNTED: Final = struct.Struct(">16sQ")  # meter, quantity
_NAMES_PAYER: Final = frozenset({Kind.RESERVE, Kind.METER})
_OPPOSITE: Final = {Side.DEBIT: Side.CREDIT, Side.CREDIT: Side.DEBIT}
_UNKNOWN: Final = ("", b"", b"", False)
_SIDE: Final = 4  # columns of `charge`
_KIND: Final = 5
_ATTRIBUTION: Final = slice(7, 10)
_INSERTS: Final = {
    "posting": f"INSERT INTO posting VALUES ({', '.join('?' * 22)})",  # noqa: S608 - constants
    "usage": "INSERT INTO usage VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
    "origin": "INSERT OR REPLACE INTO origin VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
    "sponsored": "INSERT OR IGNORE INTO sponsored VALUES (?, ?, ?, ?)",
    "charge": _sums.INSERT,
}
_SLIM_INSERTS: Final = (
    _INSERTS
    | {
        "origin": _INSERTS["origin"][:-1]  # noqa: S608 - constants
        + ", coalesce((SELECT until_ns FROM origin WHERE account = ?1 AND origin = ?2), 0))",
        "charge": f"{_sums.INSERT[:-1]}, ?)",
    }
)
# For the fast paths, from format.md section 6.
_RESERVE: Final = struct.Struct("<8x16s16s16s16s")  # payer, payee, maximum, reference
_TERMS: Final = struct.Struct("<24x16s152x16s")  # model and end user, in the CONT records
_CAPTURE: Final = struct.Struct("<2xH2xH16s48x8s")  # flags, source, hold, time of the usage
_USAGE: Final = struct.Struct("<16s16sH6x")  # tier, region, number of lines
_USAGE_LINE: Final = struct.Struct("<16sQ")
_FINAL: Final = int(Flags.FINAL)
_SOURCES: Final = {int(each): each.name for each in CaptureSource}
_USUAL_CAUSES: Final = ([Cause.CAPTURE, Cause.RELEASE], [Cause.CAPTURE])
_NOT_COUNTED: Final = (None, Counted())
_BY_PAYER: Final = str(Authority.PAYER)
_BY_PAYEE: Final = str(Authority.PAYEE)
_Change = tuple[Side, int, int, int]  # the factors for pending and posted, and the amount
_Line = tuple[Side, EntryKind, bytes, bytes]  # with the counterparty and the model


@dataclass(slots=True)
class _KnownHold:
    """What is known of a hold or channel, or of a METER."""

    origin: Origin | None = None
    payer: bytes = b""
    end_user: bytes = b""
    counted: Counted | None = None


class Batch:
    """The rows that some history entries add to an account. Use it within one transaction."""

    def __init__(self, db: sqlite3.Connection, account: AccountId) -> None:
        self._db = db
        self._account = account
        self._tables = Tables(db, account)
        self._meters = {meter: at for at, meter in enumerate(self._tables.meters)}
        self._charged: dict[int, bytes] = {}  # the hold or mandate of each charge, by sequence
        self._holds: dict[bytes, _KnownHold] = {}
        self._changed: dict[bytes, _KnownHold] = {}
        self._rows: dict[str, list[tuple[Any, ...]]] = {table: [] for table in _INSERTS}

    def add(self, entry: HistoryRecord) -> list[_Change]:
        """Adds the next entry, and returns its changes to the balances."""
        changes = None
        if entry.conts and entry.ok and entry.kind is Kind.RESERVE:
            changes = self._reserve_fast_path(entry)
        elif entry.conts and entry.ok and entry.kind is Kind.CAPTURE:
            changes = self._capture_fast_path(entry)
        return changes or [(p.side, p.pending, p.posted, p.amount) for p in self._add(entry)]

    def _reserve_fast_path(self, entry: HistoryRecord) -> list[_Change] | None:
        """Adds a priced hold without grants. The ledger executed it, so it needs no validation."""
        payer, payee, maximum, reference = _RESERVE.unpack_from(entry.data)
        if entry.effects or not entry.made or self._account not in (payer, payee):
            return None
        side, other = (Side.DEBIT, payee) if payer == self._account else (Side.CREDIT, payer)
        model, end_user = _TERMS.unpack_from(entry.conts)
        hold = _KnownHold(Origin(side, other, model), payer, end_user)
        self._holds[entry.made] = self._changed[entry.made] = hold
        self._rows["posting"].append((
            self._account, entry.timestamp_ns, 0, entry.sequence, bytes(8), "RESERVE", str(side),
            1, 0, maximum[::-1], _BY_PAYER, other, entry.made, "", "", b"", b"", b"",
            entry.envelope_id, entry.signer, reference[::-1], 0,
        ))  # fmt: skip
        return [(side, 1, 0, int.from_bytes(maximum, "little"))]

    def _capture_fast_path(self, entry: HistoryRecord) -> list[_Change] | None:
        """Adds the only capture of a priced hold, if the payer alone paid it within the hold."""
        flags, source, key, occurred = _CAPTURE.unpack_from(entry.data)
        hold, effects, account = self._hold(key), entry.effects, self._account
        known, causes = hold.origin, [each.cause for each in effects]
        if not flags & _FINAL or known is None or known.has_expired or causes not in _USUAL_CAUSES:
            return None
        if hold.counted not in _NOT_COUNTED or known.counterparty != hold.payer != account:
            return None
        if any(e.origin != key or e.beyond or e.grant != NO_ID for e in effects):
            return None
        content = b"".join(
            [entry.conts[at + 8 : at + 112] for at in range(0, len(entry.conts), 128)]
        )
        tier, region, count = _USAGE.unpack_from(content)
        lines = tuple(_USAGE_LINE.iter_unpack(content[_USAGE.size :][: count * _USAGE_LINE.size]))
        hold.counted, self._changed[key] = Counted(lines, is_over=True), hold
        at_ns, side, model, source = (
            entry.timestamp_ns,
            str(known.side),
            known.model,
            _SOURCES[source],
        )
        changes = []
        for part, effect in enumerate(effects):
            cause, posted = ("RELEASE", 0) if part else ("CAPTURE", 1)
            changes.append((known.side, -1, posted, int(effect.amount)))
            self._rows["posting"].append((
                account, at_ns, part, entry.sequence, occurred[::-1], cause, side, -1, posted,
                effect.amount.to_bytes(_AMOUNT_BYTES, "big"), _BY_PAYEE, known.counterparty, key,
                "captured" if effect is effects[-1] else "", source, _or_empty(effect.card), b"",
                model if posted else b"", entry.envelope_id, entry.signer, NO_ID, 0,
            ))  # fmt: skip
        served = side, key, model, _or_empty(tier), _or_empty(region)
        self._rows["usage"] += [
            (account, at_ns, meter, entry.sequence, 0, *served, used.to_bytes(_AMOUNT_BYTES, "big"))
            for meter, used in lines
        ]
        amount, is_estimate = effects[0].amount, int(source in ESTIMATES)
        values: Values = [1, amount, 0, is_estimate, amount if is_estimate else 0]
        self._set_quantities(values, lines)
        self._charged[entry.sequence] = key
        ids = known.counterparty, hold.payer, model, _or_empty(hold.end_user)
        self._rows["charge"] += [
            (account, entry.sequence, line, at_ns, side, int(EntryKind.CHARGE), *ids, 0, *row)
            for line, row in enumerate(_sums.split(values))
        ]
        return changes

    def _add(self, entry: HistoryRecord) -> Sequence[Posting]:
        named = bytes(entry.data[_HOLD])
        origins = {
            key: known
            for key in (named, *(effect.origin for effect in entry.effects))
            if (known := self._hold(key).origin) is not None
        }
        step = postings_of(entry, self._account, origins)
        for key, known in step.learned.items():
            self._hold_for_update(key).origin = known
        self._rows["posting"] += [_posting_row(self._account, each) for each in step.postings]
        record = entry.record if entry.ok and entry.kind in _NAMES_PAYER else None
        metered = None
        if isinstance(record, Meter):
            metered = _KnownHold(None, record.payer_account, record.end_user)
        elif isinstance(record, Reserve):
            hold = self._hold_for_update(entry.made)
            hold.payer = record.payer_account
            hold.end_user = record.terms.end_user if record.terms else b""
        usages: Sequence[Usage] = ()
        if is_using(entry) and not self._is_late_replay(entry, named):
            hold = self._hold(named)
            used = usage_of(entry, step.postings, hold.origin, hold.counted)
            usages = used.usages
            self._rows["usage"] += [_usage_row(self._account, each) for each in usages]
            if used.counted is not None:
                self._hold_for_update(named).counted = used.counted
        self._add_sums(step.postings, usages, metered)
        return step.postings

    def _is_late_replay(self, entry: HistoryRecord, hold: bytes) -> bool:
        """Whether an entry repeats the last capture of a hold that a slim file has deleted."""
        return (
            self._tables.zone is not None
            and entry.kind is Kind.CAPTURE
            and self._hold(hold) == _KnownHold()
            and all(effect.origin != hold for effect in entry.effects)
        )

    def migrate(self, postings: Iterable[Posting], usages: Iterable[Usage]) -> None:
        """Writes the sums of postings and usage that were stored without them."""
        sequence = attrgetter("sequence")
        merged: Iterable[Posting | Usage] = heapq.merge(postings, usages, key=sequence)
        for _, group in groupby(merged, sequence):
            rows = list(group)
            posted = [each for each in rows if isinstance(each, Posting)]
            self._add_sums(posted, [each for each in rows if isinstance(each, Usage)], None)
            if len(self._rows["charge"]) >= limits.MAX_PAGE_RECORDS:
                self.write()
        self.write()

    def undo(self, postings: Iterable[Posting], usages: Iterable[Usage]) -> None:
        """Returns holds to their state before the account's last postings and usage."""
        for posting in (each for each in postings if each.end_state):
            hold = self._hold_for_update(posting.origin)
            if hold.origin and posting.cause == Cause.EXPIRY.name:
                hold.origin = replace(hold.origin, has_expired=False)
            hold.counted = hold.counted and Counted(hold.counted.lines)
        for usage in usages:
            if (counted := self._hold(usage.origin).counted) and counted.lines:
                lines, meter = dict(counted.lines), NameId(usage.meter)
                lines[meter] = lines.get(meter, 0) - usage.quantity
                self._hold_for_update(usage.origin).counted = replace(
                    counted, lines=(*lines.items(),)
                )
        self.write()

    def write(self) -> None:
        for key, hold in self._changed.items():
            self._rows["origin"].append((self._account, key, *_hold_row(hold)))
        inserts = _INSERTS
        if self._tables.zone:
            inserts, self._rows["charge"] = _SLIM_INSERTS, [*map(self._slim, self._rows["charge"])]
        for table, rows in self._rows.items():
            # `sqlite3` looks for an adapter for each `bytes`, but not for a `bytearray`.
            columns = [
                map(bytearray, each) if isinstance(each[0], bytes) else each
                for each in zip(*rows, strict=True)
            ]
            self._db.executemany(inserts[table], zip(*columns, strict=True))
        if charges := self._rows["charge"]:
            _sums.roll_up(self._tables, from_ns=charges[0][3])
            self._db.execute(
                "UPDATE account SET meters = ? WHERE account = ?",
                (b"".join(self._meters), self._account),
            )
        self._holds, self._changed, self._rows = {}, {}, {table: [] for table in _INSERTS}
        self._charged = {}

    def _slim(self, row: tuple[Any, ...]) -> tuple[Any, ...]:
        """Returns a row of `charge` as a slim file stores it, with the hold on the first line."""
        ids = (self._tables.encode(each, add=True) for each in row[_SIDE : _ATTRIBUTION.stop])
        hold = b"" if row[2] else self._charged.get(row[1], b"")
        return self._tables.key, *row[1:_SIDE], *ids, *row[_ATTRIBUTION.stop :], hold

    def _hold(self, key: bytes) -> _KnownHold:
        if key not in self._holds:
            query = "SELECT * FROM origin WHERE account = ? AND origin = ?"
            row = self._db.execute(query, (self._account, key)).fetchone()
            self._holds[key] = _KnownHold() if row is None else _hold_from_row(row)
        return self._holds[key]

    def _hold_for_update(self, key: bytes) -> _KnownHold:
        hold = self._changed[key] = self._hold(key)
        return hold

    def _add_sums(
        self, postings: Sequence[Posting], usages: Sequence[Usage], metered: _KnownHold | None
    ) -> None:
        """Adds one record's rows to `charge` and `sponsored`."""
        for paid in postings:
            if paid.grant and paid.side is Side.CREDIT:
                self._rows["sponsored"] += [
                    (self._account, paid.counterparty, own.counterparty, own.sequence)
                    for own in postings
                    if own.cause == paid.cause and not own.grant
                ]
        paying = [each for each in postings if each.posted]
        if not paying and not usages:
            return
        lines = _posted_totals(paying)
        first = next((each for each in paying if each.cause in CHARGES), None) or (
            usages[0] if usages else paying[0]
        )
        if usages or any(each.cause in CHARGES for each in paying):
            self._charged[first.sequence] = first.origin
        hold = metered or self._hold(first.origin)
        other = hold.origin.counterparty if hold.origin else b""
        if usages:
            self._add_usage(lines, postings, usages, other)
        tag = _or_empty(hold.end_user)
        cited = max((each.cited for each in paying), default=0)
        rows, start = self._rows["charge"], len(self._rows["charge"])
        for (side, kind, counterparty, model), values in lines.items():
            found: tuple[bytes | int, ...]
            found = hold.payer or other or _own_payer(paying) or counterparty, model, tag, 0
            if kind is EntryKind.TRANSFER:
                found = counterparty, model, b"", 0
            elif kind is EntryKind.CORRECTION:
                found = *(self._cited_payment(cited) or (counterparty, model, b"")), cited
            customer = found[0] if side is Side.CREDIT else self._account
            key = first.timestamp_ns, str(side), int(kind), counterparty, customer, *found[1:]
            for row in _sums.split(values):
                rows.append((self._account, first.sequence, len(rows) - start, *key, *row))

    def _add_usage(
        self,
        lines: dict[_Line, Values],
        postings: Sequence[Posting],
        usages: Sequence[Usage],
        other: bytes,
    ) -> None:
        usage = usages[0]  # they differ only in meter and quantity
        counterparty = other if usage.part is None else postings[usage.part].counterparty
        values = lines.get((usage.side, EntryKind.CHARGE, counterparty, usage.model))
        if values is None:
            is_free = not any(kind is EntryKind.CHARGE for _, kind, _, _ in lines)
            key = usage.side, EntryKind.USAGE, counterparty, usage.model
            values = lines[key] = [0] * _sums.FIELD_COUNT
            values[_sums.CHARGES] = int(is_free and usage.part is None)
        self._set_quantities(values, sorted((each.meter, each.quantity) for each in usages))

    def _set_quantities(self, values: Values, quantities: Iterable[tuple[bytes, int]]) -> None:
        for meter, quantity in quantities:
            at = _sums.FIELD_COUNT + self._meters.setdefault(meter, len(self._meters))
            values += [None] * (at + 1 - len(values))
            values[at] = quantity

    def _cited_payment(self, sequence: int) -> tuple[bytes, ...]:
        """Returns the customer, model and end user of the payment that a correction cites."""
        query = "SELECT * FROM charge WHERE account = ? AND sequence = ?"
        rows = [row for row in self._rows["charge"] if row[1] == sequence]
        rows += [
            (*row[: _ATTRIBUTION.start], *map(self._tables.decode, row[_ATTRIBUTION]))
            for row in self._db.execute(query, (self._tables.key, sequence))
        ]
        return min(rows, key=itemgetter(_KIND))[_ATTRIBUTION] if rows else ()


def _posted_totals(postings: Sequence[Posting]) -> dict[_Line, Any]:
    """Totals the amounts that one record posted, by the rules of `invoice.sums_of`."""
    lines: dict[_Line, list[int]] = {}
    charges = []
    for each in postings:
        side, kind, field = each.side, EntryKind.TRANSFER, _sums.CHARGED
        if each.cause in CHARGES:
            kind = EntryKind.CHARGE
        elif each.cause in GIVES_BACK:
            side, kind, field = _OPPOSITE[side], EntryKind.CORRECTION, _sums.GIVEN_BACK
        key = side, kind, each.counterparty, each.model
        values = lines.setdefault(key, [0] * _sums.FIELD_COUNT)
        values[field] += each.amount
        if kind is EntryKind.CHARGE:
            charges.append((each, values))
            values[_sums.ESTIMATED] += each.amount if each.source in ESTIMATES else 0
    if charges:  # count one charge, even if several sources paid it
        each, values = min(charges, key=lambda charge: bool(charge[0].grant))
        values[_sums.CHARGES], values[_sums.ESTIMATES] = 1, int(each.source in ESTIMATES)
    return lines


def _or_empty(name: bytes) -> bytes:
    return b"" if name == NO_ID else name


def _own_payer(postings: Sequence[Posting]) -> bytes:
    return next((each.counterparty for each in postings if not each.grant), b"")


def _hold_from_row(row: tuple[Any, ...]) -> _KnownHold:
    _, _, side, counterparty, model, has_expired, payer, end_user, lines, is_over, *_ = row
    origin = Origin(Side(side), counterparty, model, bool(has_expired)) if side else None
    counted = Counted(tuple(_COUNTED.iter_unpack(lines)), bool(is_over))
    return _KnownHold(origin, payer, end_user, counted)


def _hold_row(hold: _KnownHold) -> tuple[object, ...]:
    known, counted = hold.origin, hold.counted or Counted()
    origin = known and (known.side, known.counterparty, known.model, known.has_expired)
    lines = b"".join([_COUNTED.pack(*line) for line in counted.lines])
    return *(origin or _UNKNOWN), hold.payer, hold.end_user, lines, counted.is_over


def _posting_row(account: AccountId, posting: Posting) -> tuple[object, ...]:
    return (
        account,
        posting.timestamp_ns,
        posting.part,
        posting.sequence,
        posting.occurred_at_ns.to_bytes(8, "big"),
        posting.cause,
        posting.side,
        posting.pending,
        posting.posted,
        posting.amount.to_bytes(_AMOUNT_BYTES, "big"),
        posting.authority,
        posting.counterparty,
        posting.origin,
        posting.end_state,
        posting.source,
        posting.card,
        posting.grant,
        posting.model,
        posting.envelope_id,
        posting.signer,
        posting.reference.to_bytes(_AMOUNT_BYTES, "big"),
        posting.cited,
    )


def _usage_row(account: AccountId, usage: Usage) -> tuple[object, ...]:
    return (
        account,
        usage.timestamp_ns,
        usage.meter,
        usage.sequence,
        usage.part,
        usage.side,
        usage.origin,
        usage.model,
        usage.tier,
        usage.region,
        usage.quantity.to_bytes(_AMOUNT_BYTES, "big", signed=True),
    )
