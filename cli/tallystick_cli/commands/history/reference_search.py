"""Selects the records that belong to a reference or a tag.

Only the record that opens a hold or a channel has its reference or tag. The later records name its
ID, and no index leads to them. So a first pass over the history finds the IDs.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace
from typing import Final, Self

from tallystick.building.references import reference_number, tag_id
from tallystick.errors import InvalidArgument
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick_cli.support.posted_records import readable_record
from tallystick_ledger.ids import HoldId
from tallystick_ledger.proofs.cross_ledger import reference_of
from tallystick_ledger.records import RECORD_TYPES, Kind, Meter, Raw, Record, Reserve
from tallystick_ledger.records.base import u128_bytes
from tallystick_ledger.results import Cause

OPENING: Final = (Kind.RESERVE, Kind.CHANNEL)
# Where each kind of record names a hold or a channel. A claim has the ID of its hold.
_ORIGINS: Final[dict[int | None, slice]] = {
    kind: record.LAYOUT.slice_of(name)
    for kind, record in RECORD_TYPES.items()
    for name in record.LAYOUT.fields.keys() & {"hold", "claim", "channel"}
}


class ReferenceSearch:
    """Finds the records with a value, and all records of the holds and channels that have it.

    `value_of` returns a record's encoded value. `origins` are holds and channels to find anyway.
    """

    def __init__(
        self,
        values: Collection[bytes],
        value_of: Callable[[Record | Raw | None], bytes],
        origins: Iterable[bytes] = (),
    ) -> None:
        self._values, self._value_of, self._origins = values, value_of, set(origins)
        self._encoded = re.compile(b"|".join(map(re.escape, values)))

    @classmethod
    def for_reference(cls, reference: str) -> Self:
        """An ID selects its own hold or channel, and the payment that a relayer made for it."""
        ids = [HoldId(bytes.fromhex(reference))] if re.fullmatch("[0-9a-f]{32}", reference) else []
        numbers = {reference_number(reference), *map(reference_of, ids)}
        return cls({*map(u128_bytes, numbers)}, _reference_of, ids)

    @classmethod
    def for_tag(cls, tag: str) -> Self:
        if not any(value := tag_id(tag)):
            raise InvalidArgument(f"Invalid tag: {tag!r}.", advice="Use a string such as job-17.")
        return cls({value}, _tag_of)

    @staticmethod
    def first_pass(since_ns: int, until_ns: int) -> HistoryFilter:
        """Returns the filter for `find_origins`. Only a period needs more than the openings."""
        return HistoryFilter(() if since_ns else OPENING, Outcome.EXECUTED, until_ns=until_ns)

    def find_origins(self, newest_first: Iterable[HistoryRecord], since_ns: int) -> None:
        """Reads back until it has seen the opening of all that was used from `since_ns` on."""
        unopened: set[bytes] = set()
        for entry in newest_first:
            if entry.timestamp_ns >= since_ns:
                unopened.update(_origins_of(entry))
            elif not unopened:
                return
            if entry.kind in OPENING:
                unopened.discard(entry.made)
                self._note_reference(entry)

    def select(self, entries: Iterable[HistoryRecord]) -> Iterator[HistoryRecord]:
        origins = self._origins
        for entry in entries:
            if self._note_reference(entry):
                yield entry
            elif not origins:
                continue
            elif entry.made in origins or _named_origin(entry) in origins:
                yield entry
            elif effects := tuple(each for each in entry.effects if each.origin in origins):
                # An expiry is attached to the ledger's next record, which is unrelated.
                unrelated = replace(entry, envelope_id=None, envelope_sequence=None, signer=None)
                yield replace(unrelated, data=b"", conts=b"", made=b"", effects=effects)

    def _note_reference(self, entry: HistoryRecord) -> bool:
        """Returns whether a record has the value. If so, remembers what it has opened."""
        if not self._encoded.search(entry.data + entry.conts):  # much faster than decoding
            return False
        if self._value_of(readable_record(entry)) not in self._values:
            return False
        if entry.made and entry.kind in OPENING:
            self._origins.add(entry.made)
        return True


def _reference_of(record: Record | Raw | None) -> bytes:
    reference = getattr(record, "reference", None)
    return u128_bytes(reference) if isinstance(reference, int) else b""


def _tag_of(record: Record | Raw | None) -> bytes:
    if isinstance(record, Reserve) and record.terms:
        return record.terms.end_user
    return record.end_user if isinstance(record, Meter) else b""


def _named_origin(entry: HistoryRecord) -> bytes | None:
    place = _ORIGINS.get(entry.kind)
    return place and entry.data[place]


def _origins_of(entry: HistoryRecord) -> Iterator[bytes]:
    """Yields the holds and channels that a record names, or that ended just before it."""
    if named := _named_origin(entry):
        yield named
    yield from (x.origin for x in entry.effects if x.cause in {Cause.EXPIRY, Cause.CHANNEL_CLOSE})
