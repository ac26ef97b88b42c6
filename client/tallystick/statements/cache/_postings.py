"""Reads an account's postings and usage from the cache, one by one or as totals of like rows."""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Final

from tallystick.reading.posting import Authority, Posting, Side
from tallystick.statements.usage import Usage
from tallystick_ledger.ids import AccountId, SequenceNumber, TimestampNs

_OF_PERIOD: Final = " WHERE account = ? AND timestamp_ns >= ? AND timestamp_ns < ?"
_POSTINGS: Final = """
SELECT sequence, part, timestamp_ns, occurred_at_ns, cause, side, pending, posted, amount,
    authority, counterparty, origin, end_state, source, card, grant_id, model, envelope_id,
    signer, reference, cited
FROM posting"""
_USAGES: Final = """
SELECT sequence, part, timestamp_ns, side, origin, model, tier, region, meter, quantity FROM usage
"""
# What a statement groups by, and then the number to add up.
_LIKE_POSTINGS: Final = """
SELECT cause, side, pending, posted, authority, counterparty, end_state, source, card, grant_id,
    model, amount
FROM posting"""
_LIKE_USAGES: Final = "SELECT side, model, meter, quantity FROM usage"
# Calling an enum is several times slower.
_SIDES: Final = {each.value: each for each in Side}
_AUTHORITIES: Final = {each.value: each for each in Authority}


@dataclass(frozen=True, slots=True)
class PeriodRows:
    """An account's rows in `[from_ns, to_ns)`."""

    db: sqlite3.Connection
    account: AccountId
    from_ns: int
    to_ns: int

    def postings(self) -> Iterator[Posting]:
        return map(_posting, self._select(_POSTINGS, " ORDER BY timestamp_ns, part"))

    def usages(self) -> Iterator[Usage]:
        for row in self._select(_USAGES, " ORDER BY timestamp_ns, meter"):
            sequence, part, timestamp_ns, side, origin, model, tier, region, meter, packed = row
            quantity = int.from_bytes(packed, "big", signed=True)
            ids = origin, model, tier, region, meter
            yield Usage(sequence, part, timestamp_ns, _SIDES[side], *ids, quantity)

    def posting_totals(self) -> Iterator[tuple[int, Posting]]:
        """Yields the groups for `break_down`. Their postings belong to no single record."""
        for like, (count, total) in _totals(self._select(_LIKE_POSTINGS), is_signed=False).items():
            change, parties, details = like[:4], like[4:6], like[6:]
            row = 0, 0, 0, b"", *change, b"", *parties, b"", *details, b"", b"", b"", 0
            yield count, replace(_posting(row), amount=total)

    def usage_totals(self) -> Iterator[tuple[int, Usage]]:
        """Yields the groups for `sum_up`."""
        totals = _totals(self._select(_LIKE_USAGES), is_signed=True)
        for (side, model, meter), (count, total) in totals.items():
            no_record = SequenceNumber(0), 0, TimestampNs(0)
            yield count, Usage(*no_record, _SIDES[side], b"", model, b"", b"", meter, total)

    def _select(self, query: str, order: str = "") -> sqlite3.Cursor:
        return self.db.execute(query + _OF_PERIOD + order, (self.account, self.from_ns, self.to_ns))


def _totals(
    rows: Iterable[tuple[Any, ...]], *, is_signed: bool
) -> dict[tuple[Any, ...], list[int]]:
    """Counts like rows, and adds up their last column, which is too wide for SQLite's integers."""
    found = defaultdict[tuple[Any, ...], list[int]](lambda: [0, 0])
    for row in rows:
        total = found[row[:-1]]
        total[0] += 1
        total[1] += int.from_bytes(row[-1], "big", signed=is_signed)
    return found


def _posting(row: tuple[Any, ...]) -> Posting:
    sequence, part, timestamp_ns, occurred, cause, side, pending, posted, amount, word = row[:10]
    counterparty, origin, end_state, source, card, grant, model = row[10:17]
    envelope_id, signer, reference, cited = row[17:]
    if cause in {"CLAIM", "PAY_CLAIM"}:
        grant = b""  # releases up to 0.10.0 stored the claim's ID
    return Posting(
        sequence,
        part,
        timestamp_ns,
        int.from_bytes(occurred, "big"),
        cause,
        _SIDES[side],
        pending,
        posted,
        int.from_bytes(amount, "big"),
        _AUTHORITIES[word],
        counterparty,
        origin,
        end_state,
        source,
        card,
        grant,
        model,
        envelope_id,
        signer,
        int.from_bytes(reference, "big"),
        cited,
    )
