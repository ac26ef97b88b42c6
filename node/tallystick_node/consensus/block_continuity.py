"""Tracks the sequence number and earliest timestamp that the next block must have.

A block states its first sequence number and timestamp, and each record consumes one sequence number
and one nanosecond. The next block starts after both (format.md section 8); `ChainTip` is that
position. `ChainTracker` tracks it for every entry that Raft may still overwrite, from the last
applied entry to the end of the log. Raft's internal entries are empty and do not move the tip.
`ChainTracker` also tracks which of these blocks may change the membership (membership.py).

Invariants: the chain covers the indexes [floor, last] without gaps, and floor ≤ applied ≤ last.
Entries below the floor are applied and can never be overwritten.
"""

import struct
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from tallystick_node.consensus.membership import is_members_record

# Header prefix: magic, version, rules version, timestamp, first sequence, envelopes, records.
_HEADER: Final = struct.Struct("<4sHHQQII")
BLOCK_HEADER_BYTES: Final = 64


@dataclass(slots=True, unsafe_hash=True)
class ChainTip:
    """The constraints on the next block: sequence number, time and rules version.

    `rules_version` is the previous block's. The next block may upgrade it.
    """

    next_sequence: int
    min_next_timestamp_ns: int
    rules_version: int = 1


class BlockPosition(NamedTuple):
    first_sequence: int
    timestamp_ns: int
    record_count: int
    rules_version: int = 1

    @property
    def tip(self) -> ChainTip:
        return ChainTip(
            self.first_sequence + self.record_count,
            self.timestamp_ns + self.record_count,
            self.rules_version,
        )

    def follows_tip(self, tip: ChainTip) -> bool:
        """Returns whether this block has the sequence number and timestamp that `tip` requires."""
        return (
            self.first_sequence == tip.next_sequence
            and self.timestamp_ns >= tip.min_next_timestamp_ns
        )


def parse_block(payload: bytes) -> BlockPosition | None:
    """Parses a block header without validating it. Returns None if it is too short."""
    if len(payload) < BLOCK_HEADER_BYTES:
        return None
    _, _, rules, timestamp_ns, first_sequence, _, record_count = _HEADER.unpack_from(payload)
    return BlockPosition(first_sequence, timestamp_ns, record_count, rules)


def changes_members(payload: bytes) -> bool:
    """Returns whether a block proposes a membership change, which the kernel may reject."""
    place = parse_block(payload)
    return place is not None and place.record_count == 1 and is_members_record(payload)


def newest_rules(payloads: Iterable[bytes]) -> int | None:
    """Returns the rules version of the newest block, given `payloads` newest first, or None."""
    places = (parse_block(payload) for payload in payloads)  # Raft's internal entries are empty
    return next((place.rules_version for place in places if place), None)


class LogEntryMetadata(NamedTuple):  # created for every entry, and a tuple is cheapest
    """A log entry's term and size, and the constraints on the block that follows it."""

    term: int
    tip: ChainTip
    size_bytes: int


class ChainTracker:
    """Tracks the constraints on the next block (`ChainTip`) after each log entry, from the last
    applied entry onward.

    Attributes:
        floor: The lowest index that is tracked.
        last: The last log index.
        tip: The chain tip after the last entry.
        next_change: The index of the first possible membership change above the floor, or 0.
    """

    def __init__(self, applied_index: int, applied_term: int, applied_tip: ChainTip) -> None:
        self._entries = {applied_index: LogEntryMetadata(applied_term, applied_tip, 0)}
        self.floor = self.last = applied_index
        self.tip = applied_tip
        self._changes: list[int] = []
        self.next_change = 0

    def entry_at(self, index: int) -> LogEntryMetadata | None:
        return self._entries.get(index)

    def extend(self, entries: Iterable[tuple[int, int, bytes]]) -> int:
        """Appends (index, term, payload) entries, truncating any that they replace.

        Returns:
            The total payload size of the truncated entries, in bytes.

        Raises:
            ValueError: An entry would leave a gap or overwrite an applied entry.
        """
        dropped_bytes = 0
        for index, term, payload in entries:
            if not self.floor < index <= self.last + 1:
                raise ValueError(
                    f"entry {index} does not continue the log, which ends at index {self.last}"
                )
            for replaced in range(index, self.last + 1):
                dropped_bytes += self._entries.pop(replaced).size_bytes
                if self.next_change and replaced in self._changes:
                    self._change(remove=replaced)
            before = self._entries[index - 1].tip
            place = parse_block(payload)
            self.last, self.tip = index, place.tip if place else before
            self._entries[index] = LogEntryMetadata(term, self.tip, len(payload))
            if place and place.record_count == 1 and is_members_record(payload):
                self._change(add=index)
        return dropped_bytes

    def discard_below(self, index: int) -> None:
        """Discards the data for entries below `index`, which must be applied."""
        for below in range(self.floor, min(index, self.last)):
            del self._entries[below]
        self.floor = max(self.floor, min(index, self.last))
        while 0 < self.next_change <= self.floor:
            self._change(remove=self.next_change)

    def _change(self, *, add: int = 0, remove: int = 0) -> None:
        self._changes = [index for index in (*self._changes, add) if index and index != remove]
        self.next_change = self._changes[0] if self._changes else 0
