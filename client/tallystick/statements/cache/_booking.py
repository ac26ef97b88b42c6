"""Converts an account's history entries to the projection's rows, and writes them in batches.

Nearly all entries of a busy account belong to a *call*: a priced hold and its only capture, or a
METER, without grants. The fast path books calls from their bytes. The ledger executed them, so it
checks only their shape. All other entries are decoded, and take the general path.
"""

import heapq
import sqlite3
import struct
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import Any, Final

from tallystick import limits
from tallystick.reading.history import AnyRecord, HistoryRecord, RawRecord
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
from tallystick.statements.cache import _sums
from tallystick.statements.cache._sums import EntryKind, Values
from tallystick.statements.cache._tables import Tables
from tallystick.statements.usage import Counted, Usage, is_using, usage_of
from tallystick_ledger.ids import NO_ID, AccountId, NameId
from tallystick_ledger.limits import EFFECT_BYTES, RECORD_BYTES
from tallystick_ledger.records import CaptureSource, Flags, Kind, Meter, Reserve
from tallystick_ledger.results import Cause

_AMOUNT_BYTES: Final = 16
_HOLD: Final = slice(8, 24)  # the hold ID in a CAPTURE
_COUNTED: Final = struct.Struct(">16sQ")  # meter, quantity
_NAMES_PAYER: Final = frozenset({Kind.RESERVE, Kind.METER})
_FROM_PAYER: Final = frozenset({"RESERVE", "PIN", "CAPTURE"})
_OPPOSITE: Final = {Side.DEBIT: Side.CREDIT, Side.CREDIT: Side.DEBIT}
_UNKNOWN: Final = ("", b"", b"", False)
_SEQUENCE: Final = itemgetter(1)  # columns of `charge`
_START_NS: Final = 3
_SIDE: Final = 4
_KIND: Final = 5
_COUNTERPARTY: Final = 6
_ATTRIBUTION: Final = slice(7, 10)
_INSERTS: Final = {
    "posting": f"INSERT INTO posting VALUES ({', '.join('?' * 22)})",  # noqa: S608 - constants
    "usage": "INSERT INTO usage VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
    "origin": "INSERT INTO origin (account, origin, side, counterparty, model, has_expired, payer, "
    "end_user, lines, is_over) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?) "
    "ON CONFLICT (account, origin) DO UPDATE SET side = excluded.side, "
    "counterparty = excluded.counterparty, model = excluded.model, "
    "has_expired = excluded.has_expired, payer = excluded.payer, end_user = excluded.end_user, "
    "lines = excluded.lines, is_over = excluded.is_over",
}
# For the fast path, from format.md section 6.
_RESERVE_KIND: Final = Kind.RESERVE.to_bytes(2, "little")
_CAPTURE_KIND: Final = Kind.CAPTURE.to_bytes(2, "little")
_METER_KIND: Final = Kind.METER.to_bytes(2, "little")
_RESERVE: Final = struct.Struct("<8x16s16s16s16s")  # payer, payee, maximum, reference
_TERMS: Final = struct.Struct("<24x16s152x16s")  # model and end user, in the CONT records
_CAPTURE: Final = struct.Struct("<2xH2xH16s48x8s")  # flags, source, hold, time of the usage
_METER: Final = struct.Struct("<6xBx16s16s16x16s8s")  # source, payer, payee, reference, time of use
_METER_TERMS: Final = struct.Struct("<24x16s16s16s")  # model, mandate, end user, in the first CONT
_METER_USAGE_OFFSET: Final = 64
_EFFECT: Final = struct.Struct("<I36x16s16s16s40s")  # cause, amount, hold, card, the rest
_WITHIN_OWN_HOLD: Final = bytes(40)  # the rest of an effect without a grant or debt
_CONT_PAYLOAD: Final = slice(8, 112)
_USAGE: Final = struct.Struct("<16s16sH6x")  # tier, region, number of lines
_USAGE_LINE: Final = struct.Struct("<16sQ")
_FINAL: Final = int(Flags.FINAL)
_SOURCES: Final = {int(each): each.name for each in CaptureSource}
_CAPTURED: Final = int(Cause.CAPTURE)
_METERED: Final = int(Cause.METER)
_RELEASED: Final = int(Cause.RELEASE)
_NOT_COUNTED: Final = (None, Counted())
_BY_PAYER: Final = str(Authority.PAYER)
_BY_PAYEE: Final = str(Authority.PAYEE)
_DEBIT: Final = Side.DEBIT
_CREDIT: Final = Side.CREDIT
_Change = tuple[Side, int, int]  # with what is added to the pending and the posted balance
_Call = tuple[Side, AccountId, bytes, bytes, bytes]  # with counterparty, payer, model and end user
_Served = tuple[bytes, bytes, tuple[tuple[NameId, int], ...]]  # tier, region and quantities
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
        self._holds: dict[bytes, _KnownHold] = {}
        self._changed: dict[bytes, _KnownHold] = {}
        self._new_calls: dict[bytes, _Call] = {}  # open holds that only the fast path has seen
        self._stored_ids: dict[_Call, tuple[object, ...]] = {}
        self._rows: dict[str, list[tuple[Any, ...]]] = {table: [] for table in _INSERTS}
        self._charges: list[tuple[Any, ...]] = []  # for `_sums.insert_statement`, by sequence

    def add(self, entry: AnyRecord, *, needs_postings: bool = True) -> Sequence[_Change]:
        """Adds the next entry, and returns its changes to the balances.

        Without `needs_postings`, a call leaves only its charge: no postings, usage or ended hold.
        """
        if change := self._call_fast_path(entry, needs_postings):
            return (change,)
        postings = self._add(entry.decode() if isinstance(entry, RawRecord) else entry)
        return [(x.side, x.pending * x.amount, x.posted * x.amount) for x in postings]

    def _call_fast_path(self, entry: AnyRecord, needs_postings: bool) -> _Change | None:
        """Adds the hold, capture or METER of a call. Returns None for any other entry."""
        if entry.code or not entry.conts:
            return None
        kind = entry.data[:2]
        if kind == _RESERVE_KIND:
            return self._open_call(entry, needs_postings)
        if kind == _METER_KIND:
            return self._meter_call(entry, needs_postings)
        return self._charge_call(entry, needs_postings) if kind == _CAPTURE_KIND else None

    def _open_call(self, entry: AnyRecord, needs_postings: bool) -> _Change | None:
        payer, payee, maximum, reference = _RESERVE.unpack_from(entry.data)
        key, account = entry.made, self._account
        if entry.effects or not key or key in self._holds or account not in (payer, payee):
            return None
        if len(entry.conts) < _TERMS.size:
            return None
        side, other = (_DEBIT, payee) if payer == account else (_CREDIT, payer)
        model, end_user = _TERMS.unpack_from(entry.conts)
        self._new_calls[key] = side, other, payer, model, end_user
        if needs_postings:
            self._rows["posting"].append((
                account, entry.timestamp_ns, 0, entry.sequence, bytes(8), "RESERVE", str(side),
                1, 0, maximum[::-1], _BY_PAYER, other, key, "", "", b"", b"", b"",
                entry.envelope_id, entry.signer, reference[::-1], 0,
            ))  # fmt: skip
        return side, int.from_bytes(maximum, "little"), 0

    def _charge_call(self, entry: AnyRecord, needs_postings: bool) -> _Change | None:
        flags, source, key, _ = _CAPTURE.unpack_from(entry.data)
        effects = _encoded_effects(entry)
        if not flags & _FINAL or not (amounts := _captured_and_released(effects, key)):
            return None
        if not (call := self._new_calls.get(key) or self._known_call(key)):
            return None
        if source not in _SOURCES or not (usage := _served_usage(entry.conts)):
            return None
        _, _, lines = usage
        if needs_postings:
            self._add_capture_postings(entry, effects, call, usage)
        if needs_postings or not self._new_calls.pop(key, None):
            self._hold_for_update(key).counted = Counted(lines, is_over=True)
        amount, released = amounts
        self._add_call(entry, call, key, amount, source, lines)
        return call[0], -amount - released, amount

    def _meter_call(self, entry: AnyRecord, needs_postings: bool) -> _Change | None:
        source, payer, payee, reference, occurred = _METER.unpack_from(entry.data)
        effects, account = _encoded_effects(entry), self._account
        if len(effects) != EFFECT_BYTES or account not in (payer, payee):
            return None
        cause, amount, _, card, rest = _EFFECT.unpack(effects)
        if cause != _METERED or rest != _WITHIN_OWN_HOLD or source not in _SOURCES:
            return None
        if not (usage := _served_usage(entry.conts, _METER_USAGE_OFFSET)):
            return None
        model, mandate, end_user = _METER_TERMS.unpack_from(entry.conts)
        side, other = (_DEBIT, payee) if payer == account else (_CREDIT, payer)
        call, mandate = (side, other, payer, model, end_user), _or_empty(mandate)
        if needs_postings:
            self._rows["posting"].append((
                account, entry.timestamp_ns, 0, entry.sequence, occurred[::-1], "METER", str(side),
                0, 1, amount[::-1], _BY_PAYEE if mandate else _BY_PAYER, other, mandate, "",
                _SOURCES[source], card, b"", model, entry.envelope_id, entry.signer,
                reference[::-1], 0,
            ))  # fmt: skip
            self._add_usage_rows(entry, call, mandate, usage)
        charged = int.from_bytes(amount, "little")
        self._add_call(entry, call, mandate, charged, source, usage[2])
        return side, 0, charged

    def _add_call(
        self,
        entry: AnyRecord,
        call: _Call,
        key: bytes,
        amount: int,
        source: int,
        lines: Iterable[tuple[bytes, int]],
    ) -> None:
        """Adds a call's row of `charge`. `key` is its hold, or a METER's mandate."""
        is_estimate = _SOURCES[source] in ESTIMATES
        values: Values = [1, amount, 0, 1, amount] if is_estimate else [1, amount, 0, 0, 0]
        self._set_quantities(values, lines)
        if not (ids := self._stored_ids.get(call)):
            side, *parties, end_user = call
            ids = self._encode(side, EntryKind.CHARGE, *parties, _or_empty(end_user), 0)
            self._stored_ids[call] = ids
        if _sums.fits_one_row(values):
            self._charges.append(
                (self._tables.key, entry.sequence, 0, entry.timestamp_ns, *ids, 0, 0, *values, key)
            )
        else:
            self._add_charge(entry, [(*ids, *row) for row in _sums.split(values)], key)

    def _known_call(self, key: bytes) -> _Call | None:
        """Returns an earlier hold, if it is open, uncharged, and seen by its payer or payee."""
        hold = self._hold(key)
        known = hold.origin
        if known is None or known.has_expired or hold.counted not in _NOT_COUNTED:
            return None
        if hold.payer not in (known.counterparty, self._account):
            return None
        return known.side, known.counterparty, hold.payer, known.model, hold.end_user

    def _add_capture_postings(
        self, entry: AnyRecord, effects: bytes, call: _Call, usage: _Served
    ) -> None:
        _, source, key, occurred = _CAPTURE.unpack_from(entry.data)
        side, counterparty, _, model, _ = call
        account, at_ns = self._account, entry.timestamp_ns
        last_part = len(effects) // EFFECT_BYTES - 1
        for part, (_, amount, _, card, _) in enumerate(_EFFECT.iter_unpack(effects)):
            cause, posted = ("RELEASE", 0) if part else ("CAPTURE", 1)
            self._rows["posting"].append((
                account, at_ns, part, entry.sequence, occurred[::-1], cause, str(side), -1, posted,
                amount[::-1], _BY_PAYEE, counterparty, key, "captured" if part == last_part else "",
                _SOURCES[source], _or_empty(card), b"", model if posted else b"",
                entry.envelope_id, entry.signer, NO_ID, 0,
            ))  # fmt: skip
        self._add_usage_rows(entry, call, key, usage)

    def _add_usage_rows(self, entry: AnyRecord, call: _Call, key: bytes, usage: _Served) -> None:
        (side, _, _, model, _), (tier, region, lines) = call, usage
        account, at_ns = self._account, entry.timestamp_ns
        served = str(side), key, model, _or_empty(tier), _or_empty(region)
        self._rows["usage"] += [
            (account, at_ns, meter, entry.sequence, 0, *served, used.to_bytes(_AMOUNT_BYTES, "big"))
            for meter, used in lines
        ]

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
            for posting in filter(_names_payer, posted):
                hold = self._hold_for_update(posting.origin)
                hold.payer = posting.counterparty
                if hold.origin:
                    hold.origin = replace(hold.origin, counterparty=AccountId(hold.payer))
            self._add_sums(posted, [each for each in rows if isinstance(each, Usage)], None)
            if len(self._charges) >= limits.MAX_PAGE_RECORDS:
                self.write()
        self.write()

    def undo(self, postings: Iterable[Posting], usages: Iterable[Usage]) -> None:
        """Returns holds to their state before the account's last postings and usage."""
        for posting in (each for each in postings if each.end_state):
            hold = self._hold_for_update(posting.origin)
            if hold.origin and posting.cause == Cause.EXPIRY.name:
                hold.origin = replace(hold.origin, has_expired=False)
            hold.counted = hold.counted and Counted(hold.counted.lines)
        lost = defaultdict[bytes, Counter[NameId]](Counter)
        for usage in usages:
            lost[usage.origin][NameId(usage.meter)] += usage.quantity
        for key, quantities in lost.items():
            if counted := self._hold(key).counted:
                left = Counter(dict(counted.lines)) - quantities  # only the positive ones
                self._hold_for_update(key).counted = replace(counted, lines=(*left.items(),))
        self.write()

    def write(self) -> None:
        for key in list(self._new_calls):
            self._hold_for_update(key)
        for key, hold in self._changed.items():
            self._rows["origin"].append((self._account, key, *_hold_row(hold)))
        for table, rows in self._rows.items():
            self._insert(_INSERTS[table], rows)
        for length, charges in groupby(sorted(self._charges, key=len), len):
            self._insert(_sums.insert_statement(self._tables, length), charges)
        if self._charges:
            _sums.roll_up(self._tables, from_ns=self._charges[0][_START_NS])
            self._db.execute(
                "UPDATE account SET meters = ? WHERE account = ?",
                (b"".join(self._meters), self._account),
            )
        self._holds, self._changed, self._rows = {}, {}, {table: [] for table in _INSERTS}
        self._charges = []

    def _insert(self, statement: str, rows: Iterable[tuple[Any, ...]]) -> None:
        # `sqlite3` looks for an adapter for each `bytes`, but not for a `bytearray`.
        columns = [
            map(bytearray, each) if isinstance(each[0], bytes) else each
            for each in zip(*rows, strict=True)
        ]
        self._db.executemany(statement, zip(*columns, strict=True))

    def _encode(self, side: Side, kind: EntryKind, *rest: object) -> tuple[object, ...]:
        """Returns the columns of `charge` from `side` to `cited`, as the file stores them."""
        return tuple([self._tables.encode(x, add=True) for x in (str(side), int(kind), *rest)])

    def _add_charge(
        self, of: AnyRecord | Posting | Usage, rows: Iterable[tuple[object, ...]], hold: bytes
    ) -> None:
        """Adds a record's rows, which start at the column `side`. The first one names the hold."""
        self._charges += [
            (self._tables.key, of.sequence, line, of.timestamp_ns, *row, b"" if line else hold)
            for line, row in enumerate(rows)
        ]

    def _hold(self, key: bytes) -> _KnownHold:
        if call := self._new_calls.pop(key, None):
            side, counterparty, payer, model, end_user = call
            hold = _KnownHold(Origin(side, counterparty, model), payer, end_user)
            self._holds[key] = self._changed[key] = hold
        elif key not in self._holds:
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
        """Adds one record's rows to `charge`: one for each account that paid or was refunded.

        This is where a sponsor's share is booked. Its row has the hold's payer as the customer, and
        the grant's account as the counterparty.
        """
        paying = [each for each in postings if each.posted]
        if not paying and not usages:
            return
        lines = _posted_totals(paying)
        first = next((each for each in paying if each.cause in CHARGES), None) or (
            usages[0] if usages else paying[0]
        )
        hold = metered or self._hold(first.origin)
        other = hold.origin.counterparty if hold.origin else b""
        if usages:
            self._add_usage(lines, postings, usages, other)
        hold_end_user = _or_empty(hold.end_user)
        rows = []
        for (side, kind, counterparty, line_model), values in lines.items():
            # A transfer has only these. The branches add what a correction or a charge knows.
            booked_as, payer, model, end_user, cited = kind, counterparty, line_model, b"", 0
            if kind is EntryKind.CORRECTION:
                cited = max((each.cited for each in paying), default=0)
                payment = self._rows_of(cited)
                if self._is_transfer(payment, side, counterparty):
                    booked_as = EntryKind.TRANSFER
                elif payment:  # it belongs to the same customer, model and end user as its charge
                    charge = min(payment, key=itemgetter(_KIND))
                    payer, model, end_user = map(self._tables.decode, charge[_ATTRIBUTION])
            elif kind is not EntryKind.TRANSFER:
                payer = hold.payer or other or _own_payer(paying) or counterparty
                end_user = hold_end_user
            customer = payer if side is Side.CREDIT else self._account
            ids = self._encode(side, booked_as, counterparty, customer, model, end_user, cited)
            rows += [(*ids, *row) for row in _sums.split(values)]
        is_charge = usages or any(each.cause in CHARGES for each in paying)
        self._add_charge(first, rows, first.origin if is_charge else b"")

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
            while len(values) <= at:
                values.append(None)
            values[at] = quantity

    def _rows_of(self, sequence: int) -> list[tuple[Any, ...]]:
        """Returns an earlier record's rows of `charge`, whether or not they are written yet."""
        query = "SELECT * FROM charge WHERE account = ? AND sequence = ?"
        start = bisect_left(self._charges, sequence, key=_SEQUENCE)
        rows = self._charges[start : bisect_right(self._charges, sequence, key=_SEQUENCE)]
        return [*rows, *self._db.execute(query, (self._tables.key, sequence))]

    def _is_transfer(
        self, rows: Iterable[tuple[Any, ...]], side: Side, counterparty: bytes
    ) -> bool:
        """Whether a cited record's `rows` with this side and counterparty are all transfers.

        It is false if there are none.
        """
        wanted = self._tables.encode(str(side)), self._tables.encode(counterparty)
        kinds = {row[_KIND] for row in rows if (row[_SIDE], row[_COUNTERPARTY]) == wanted}
        return kinds == {EntryKind.TRANSFER}


def _encoded_effects(entry: AnyRecord) -> bytes:
    effects = entry.effects
    return effects if isinstance(effects, bytes) else b"".join([x.encode() for x in effects])


def _captured_and_released(effects: bytes, hold: bytes) -> tuple[int, int] | None:
    """Returns a capture's amounts, if the payer alone paid it within the hold."""
    if len(effects) not in (EFFECT_BYTES, 2 * EFFECT_BYTES):
        return None
    cause, captured, origin, _, rest = _EFFECT.unpack_from(effects)
    if cause != _CAPTURED or origin != hold or rest != _WITHIN_OWN_HOLD:
        return None
    released = b""
    if len(effects) > EFFECT_BYTES:
        cause, released, origin, _, rest = _EFFECT.unpack_from(effects, EFFECT_BYTES)
        if cause != _RELEASED or origin != hold or rest != _WITHIN_OWN_HOLD:
            return None
    return int.from_bytes(captured, "little"), int.from_bytes(released, "little")


def _served_usage(conts: bytes, offset: int = 0) -> _Served | None:
    """Returns the usage at an offset of the CONT records' content, or None if it is malformed."""
    content = b""
    while conts:
        content += conts[_CONT_PAYLOAD]
        conts = conts[RECORD_BYTES:]
    content = content[offset:]
    tier, region, count = _USAGE.unpack_from(content)
    end = _USAGE.size + count * _USAGE_LINE.size
    if end > len(content):
        return None
    lines = tuple(_USAGE_LINE.iter_unpack(content[_USAGE.size : end]))
    return (tier, region, lines) if len(dict(lines)) == count else None


def _posted_totals(postings: Sequence[Posting]) -> dict[_Line, Any]:
    """Totals the amounts that one record posted."""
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


def _names_payer(posting: Posting) -> bool:
    """Whether the counterparty is a hold's payer. Another account can pay the hold's claim."""
    is_of_hold = posting.side is Side.CREDIT and posting.cause in _FROM_PAYER
    return is_of_hold and posting.counterparty != posting.grant


def _own_payer(postings: Sequence[Posting]) -> bytes:
    return next((each.counterparty for each in postings if not each.grant), b"")


def _hold_from_row(row: tuple[Any, ...]) -> _KnownHold:
    _, _, side, counterparty, model, has_expired, payer, end_user, lines, is_over, *_ = row
    origin = Origin(Side(side), counterparty, model, bool(has_expired)) if side else None
    counted = Counted(tuple(_COUNTED.iter_unpack(lines)), bool(is_over))
    return _KnownHold(origin, payer, end_user, counted)


def _hold_row(hold: _KnownHold) -> tuple[object, ...]:
    known, counted = hold.origin, hold.counted or Counted()
    origin = known and (str(known.side), known.counterparty, known.model, int(known.has_expired))
    lines = b"".join([_COUNTED.pack(*line) for line in counted.lines])
    return *(origin or _UNKNOWN), hold.payer, hold.end_user, lines, int(counted.is_over)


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
