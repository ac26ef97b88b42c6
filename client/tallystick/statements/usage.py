"""Extracts metered usage from an account's history entries.

A METER states its own usage. A CAPTURE of a priced hold states cumulative usage, so its own usage
is the difference from the previous capture, which is negative if the payee corrected a meter
downward. After a hold ends, by FINAL or expiry, a CAPTURE counts only if it charged something,
because the ledger does not check the usage of a mere repeat.

Only quantities are reported. A charge is priced as a whole and rounded once, so a single meter has
no defined cost. Refunds do not reduce usage.

Source: semantics.md section 3, format.md section 6.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.reading.history import HistoryRecord
from tallystick.reading.posting import Origin, Posting, Side
from tallystick_ledger.ids import AccountId, NameId, SequenceNumber, TimestampNs
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import Capture, Kind, Meter, ServedUsage
from tallystick_ledger.results import Cause

_USING: Final = frozenset({Kind.CAPTURE, Kind.METER})
_CHARGES: Final = frozenset({Cause.CAPTURE.name, Cause.CLAIM.name, Cause.METER.name})
_NOTHING: Final = bytes(ID_BYTES)


@dataclass(frozen=True, slots=True)
class Usage:
    """The quantity of one meter that one record billed.

    Attributes:
        sequence: The record's sequence number.
        part: The `part` of the charge's first posting, or None if nothing more was charged.
        timestamp_ns: When it was booked, which is the record's timestamp.
        side: DEBIT if the account pays, or CREDIT if it is paid.
        origin: The hold, or a METER's mandate. Empty if there is none.
        model: The model's name ID, or empty if unknown.
        tier: The tier's name ID, or empty.
        region: The region's name ID, or empty.
        meter: The meter's name ID.
        quantity: The quantity, which is negative if it corrects an earlier capture.
    """

    sequence: SequenceNumber
    part: int | None
    timestamp_ns: TimestampNs
    side: Side
    origin: bytes
    model: bytes
    tier: bytes
    region: bytes
    meter: bytes
    quantity: int


@dataclass(frozen=True, slots=True)
class Counted:
    """A hold's cumulative usage as of its latest capture.

    Attributes:
        lines: `(meter, total quantity)` pairs, sorted by meter.
        is_over: Whether a capture was FINAL.
    """

    lines: tuple[tuple[NameId, int], ...] = ()
    is_over: bool = False


@dataclass(frozen=True, slots=True)
class Used:
    """The usage in one history entry, and the hold's updated cumulative usage.

    Attributes:
        usages: The nonzero quantities, sorted by meter.
        counted: The hold's cumulative usage, or None if the entry has no priced hold.
    """

    usages: tuple[Usage, ...] = ()
    counted: Counted | None = None


def is_using(entry: HistoryRecord) -> bool:
    """Whether an entry is an executed CAPTURE or METER that includes usage."""
    return entry.ok and entry.kind in _USING and bool(entry.conts)


def usage_of(
    entry: HistoryRecord,
    postings: Sequence[Posting],
    known: Origin | None,
    before: Counted | None,
) -> Used:
    """Returns the new usage in a history entry, beyond what earlier captures counted.

    `entry` includes its CONT records. `known` describes its hold, or is None if unknown, and
    `before` is the hold's cumulative usage from earlier captures.

    Raises:
        LedgerError: The record cannot be decoded.
    """
    record = entry.record if is_using(entry) else None
    # A payer always knows its own holds, so an unknown hold means that this is the payee.
    known = known or Origin(Side.CREDIT, AccountId(b""))
    if isinstance(record, Meter):
        of = Origin(known.side, known.counterparty, record.model)
        lines = dict(record.usage.lines)
        return Used(_usages(entry, postings, of, _id_or_empty(record.mandate), record.usage, lines))
    if not isinstance(record, Capture) or record.usage is None:
        return Used()
    before = before or Counted()
    has_ended = before.is_over or known.has_expired
    if has_ended and not any(each.cause in _CHARGES for each in postings):
        return Used((), before)
    lines = _difference(dict(before.lines), dict(record.usage.lines))
    return Used(
        _usages(entry, postings, known, record.hold, record.usage, lines),
        Counted(tuple(record.usage.lines), before.is_over or record.final),
    )


def _difference(before: Mapping[NameId, int], now: Mapping[NameId, int]) -> dict[NameId, int]:
    meters = sorted({*before, *now})
    changes = {meter: now.get(meter, 0) - before.get(meter, 0) for meter in meters}
    return {meter: change for meter, change in changes.items() if change}


def _usages(
    entry: HistoryRecord,
    postings: Sequence[Posting],
    of: Origin,
    origin: bytes,
    served: ServedUsage,
    quantities: Mapping[NameId, int],
) -> tuple[Usage, ...]:
    charge = next((each for each in postings if each.cause in _CHARGES), None)
    return tuple(
        Usage(
            entry.sequence,
            None if charge is None else charge.part,
            entry.timestamp_ns,
            of.side if charge is None else charge.side,
            origin,
            of.model,
            _id_or_empty(served.tier),
            _id_or_empty(served.region),
            meter,
            quantity,
        )
        for meter, quantity in quantities.items()
    )


def _id_or_empty(data: bytes) -> bytes:
    return b"" if data == _NOTHING else data
