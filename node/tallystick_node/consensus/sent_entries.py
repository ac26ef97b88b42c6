"""Keeps a leader from sending entries again that are still on their way to a follower.

The Raft core assumes that an append is lost if a heartbeat response arrives first. But heartbeats
have their own stream, and overtake appends. A follower that needs longer than a heartbeat for one
append would get another copy with each heartbeat, which slows it down further.

The bulk stream delivers in order, so the leader removes the entries that it has already sent from
the front of an append, and advances the previous index and term accordingly. The follower accepts
the rest, which may be empty, if the earlier entries have arrived. Otherwise it rejects the append,
and only then are they sent again. After a possible loss, appends stay empty until a rejection,
because the follower would discard everything after the gap.

Safety does not depend on any of this. A trimmed append is an ordinary AppendEntries message for a
later position in the same log, and the follower checks it like any other.
"""

import struct
from dataclasses import dataclass
from typing import Final

from tallystick_core import RaftMessageType

# The layout of core/src/raft/frame.rs. An append has no context.
_HEADER: Final = struct.Struct("<8sI20sQQQ24s")  # …, entry count, …, term, log term, index, …
_ENTRY: Final = struct.Struct("<QI4x")  # term, payload length
_APPEND: Final = bytes([int(RaftMessageType.APPEND)])


@dataclass(slots=True)
class _SentRange:
    """The entries (low, high] that were sent to one follower in `term`."""

    term: int
    low: int
    high: int
    may_have_gap: bool = False


class SentEntries:
    """Tracks which entries were sent to each follower, and removes them from later appends."""

    def __init__(self) -> None:
        self._sent: dict[int, _SentRange] = {}

    def trim(self, peer: int, frame: bytes) -> bytes:
        """Returns what to send instead of a frame from the core, and records it as sent."""
        if frame[4:5] != _APPEND:
            return frame
        _, count, _, term, _, index, _ = _HEADER.unpack_from(frame)
        if not count:
            return frame
        sent = self._sent.get(peer)
        if sent is not None and sent.term == term:
            if sent.may_have_gap:
                return _drop_first_entries(frame, count)
            if sent.low <= index <= sent.high:
                repeated = min(count, sent.high - index)
                sent.high = max(sent.high, index + count)
                return _drop_first_entries(frame, repeated) if repeated else frame
        self._sent[peer] = _SentRange(term, index, index + count)
        return frame

    def on_unreachable(self, peer: int) -> None:
        """Reports that frames to `peer` may have been lost."""
        if sent := self._sent.get(peer):
            sent.may_have_gap = True

    def on_rejected(self, peer: int, index: int) -> None:
        """Reports that `peer` lacks the entry at `index`, so that entries may be sent again.

        A rejection outside the sent range is a late response to an earlier probe.
        """
        sent = self._sent.get(peer)
        if sent is not None and (sent.may_have_gap or sent.low <= index <= sent.high):
            del self._sent[peer]


def position_probe(leader: int, peer: int, term: int) -> bytes:
    """Returns an empty append at the start of the log, to which a follower responds with its commit
    index.
    """
    address = struct.pack("<4xQQ", leader, peer)
    return _HEADER.pack(b"TSR1" + _APPEND, 0, address, term, 0, 0, b"")


def _drop_first_entries(frame: bytes, dropped: int) -> bytes:
    """Returns an append without its first `dropped` entries, which must be at least one."""
    start, count, address, term, _, index, end = _HEADER.unpack_from(frame)
    kept_at, payloads_at = (_HEADER.size + each * _ENTRY.size for each in (dropped, count))
    entries = list(_ENTRY.iter_unpack(frame[_HEADER.size : kept_at]))
    log_term = entries[-1][0]
    header = _HEADER.pack(start, count - dropped, address, term, log_term, index + dropped, end)
    payloads = frame[payloads_at + sum(size for _, size in entries) :]
    return header + frame[kept_at:payloads_at] + payloads
