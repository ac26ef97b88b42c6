"""How blocks continue each other, and where the log's end stands.

Each block names its first sequence number and its timestamp, and takes one of each per record; the
next block starts behind both (format.md section 8). `ChainTip` is that place. `Chain` knows it
for every entry that may still be replaced: from the applied one to the last. Raft's own entries are
empty and leave the tip where it is. `Chain` also knows which of these blocks may change who belongs
to the ledger (membership.py).

Invariants: the chain covers the indexes [floor, last] without a gap, floor ≤ applied ≤ last; what
is below the floor is applied and can never be replaced.
"""

import struct
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from tallystick_node.consensus.membership import is_members_record

# magic, version, rules version, timestamp, first sequence, envelopes, records: the layout's start.
_HEADER: Final = struct.Struct("<4sHHQQII")
BLOCK_HEADER_BYTES: Final = 64


@dataclass(slots=True, unsafe_hash=True)
class ChainTip:
    """What the next block must continue from.

    Attributes:
        next_sequence: sequence number of its first record.
        min_next_timestamp_ns: smallest timestamp it may have.
        rules_version: that of the block before; the next one may change over to a newer one.
    """

    next_sequence: int
    min_next_timestamp_ns: int
    rules_version: int = 1


class BlockPlace(NamedTuple):
    """Where a block says it stands."""

    first_sequence: int
    timestamp_ns: int
    record_count: int
    rules_version: int = 1

    @property
    def tip(self) -> ChainTip:
        """The tip behind it."""
        return ChainTip(
            self.first_sequence + self.record_count,
            self.timestamp_ns + self.record_count,
            self.rules_version,
        )

    def continues(self, tip: ChainTip) -> bool:
        """Whether it may stand behind `tip`."""
        return (
            self.first_sequence == tip.next_sequence
            and self.timestamp_ns >= tip.min_next_timestamp_ns
        )


def block_place(payload: bytes) -> BlockPlace | None:
    """Read a block's header; None if there is no room for one. Checks nothing else."""
    if len(payload) < BLOCK_HEADER_BYTES:
        return None
    _, _, rules, timestamp_ns, first_sequence, _, record_count = _HEADER.unpack_from(payload)
    return BlockPlace(first_sequence, timestamp_ns, record_count, rules)


def changes_members(payload: bytes) -> bool:
    """Whether a block may change who belongs to the ledger; the kernel decides whether it does."""
    place = block_place(payload)
    return place is not None and place.record_count == 1 and is_members_record(payload)


def newest_rules(payloads: Iterable[bytes]) -> int | None:
    """Returns the version of the rules in the first of these payloads that is a block."""
    places = (block_place(payload) for payload in payloads)  # Raft's own entries are empty
    return next((place.rules_version for place in places if place), None)


class Link(NamedTuple):  # one is made for each entry, and a tuple costs the least
    """An entry of the log as far as the chain is concerned.

    Attributes:
        term: of the entry.
        tip: behind the entry.
        size_bytes: of its payload.
    """

    term: int
    tip: ChainTip
    size_bytes: int


class Chain:
    """The links of the log from the applied entry to the last one.

    Attributes:
        floor: lowest index whose link is known.
        last: last index of the log.
        tip: behind the last entry.
        next_change: the first entry above the floor that may change the members; 0 if there is
            none.
    """

    def __init__(self, applied_index: int, applied_term: int, applied_tip: ChainTip) -> None:
        self._links = {applied_index: Link(applied_term, applied_tip, 0)}
        self.floor = self.last = applied_index
        self.tip = applied_tip
        self._changes: list[int] = []
        self.next_change = 0

    def link(self, index: int) -> Link | None:
        """The link at `index`; None below the floor and above the last."""
        return self._links.get(index)

    def extend(self, entries: Iterable[tuple[int, int, bytes]]) -> int:
        """Append (index, term, payload), dropping what they replace.

        Returns:
            Payload bytes of the links that were dropped.

        Raises:
            ValueError: an entry does not follow the log, or would replace an applied one.
        """
        dropped_bytes = 0
        for index, term, payload in entries:
            if not self.floor < index <= self.last + 1:
                raise ValueError(f"entry {index} does not follow the log's end, {self.last}")
            for replaced in range(index, self.last + 1):
                dropped_bytes += self._links.pop(replaced).size_bytes
                if self.next_change and replaced in self._changes:
                    self._change(remove=replaced)
            before = self._links[index - 1].tip
            place = block_place(payload)
            self.last, self.tip = index, place.tip if place else before
            self._links[index] = Link(term, self.tip, len(payload))
            if place and place.record_count == 1 and is_members_record(payload):
                self._change(add=index)
        return dropped_bytes

    def raise_floor(self, index: int) -> None:
        """Forget what is below `index`, which is applied."""
        for below in range(self.floor, min(index, self.last)):
            del self._links[below]
        self.floor = max(self.floor, min(index, self.last))
        while 0 < self.next_change <= self.floor:
            self._change(remove=self.next_change)

    def _change(self, *, add: int = 0, remove: int = 0) -> None:
        self._changes = [index for index in (*self._changes, add) if index and index != remove]
        self.next_change = self._changes[0] if self._changes else 0
