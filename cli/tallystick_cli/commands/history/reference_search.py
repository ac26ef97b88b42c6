"""Selects the records that belong to a reference.

Only the record that opens a hold or a channel has its reference. The later records name its ID, and
no index leads to them. So a first pass over the history finds the IDs.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from tallystick.building.references import reference_number
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick_cli.support.posted_records import readable_record
from tallystick_ledger.ids import HoldId
from tallystick_ledger.proofs.cross_ledger import reference_of
from tallystick_ledger.records import RECORD_TYPES, Kind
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
    """Finds the records with a reference, and all records of the holds and channels that have it.

    An ID selects its own hold or channel, and the payment that a relayer has made for that hold.
    """

    def __init__(self, reference: str) -> None:
        self._numbers = {reference_number(reference)}
        self._origins: set[bytes] = set()
        if re.fullmatch("[0-9a-f]{32}", reference):
            self._origins.add(hold := HoldId(bytes.fromhex(reference)))
            self._numbers.add(reference_of(hold))
        self._encoded = re.compile(b"|".join(re.escape(u128_bytes(x)) for x in self._numbers))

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
        """Returns whether a record has the reference. If so, remembers what it has opened."""
        if not self._encoded.search(entry.data + entry.conts):  # much faster than decoding
            return False
        if getattr(readable_record(entry), "reference", None) not in self._numbers:
            return False
        if entry.made and entry.kind in OPENING:
            self._origins.add(entry.made)
        return True


def _named_origin(entry: HistoryRecord) -> bytes | None:
    place = _ORIGINS.get(entry.kind)
    return place and entry.data[place]


def _origins_of(entry: HistoryRecord) -> Iterator[bytes]:
    """Yields the holds and channels that a record names, or that ended just before it."""
    if named := _named_origin(entry):
        yield named
    yield from (x.origin for x in entry.effects if x.cause in {Cause.EXPIRY, Cause.CHANNEL_CLOSE})
