"""Holds AppendEntries messages until their blocks have been validated.

Raft would append whatever the term's leader sends. An append that carries entries therefore waits
in a per-peer FIFO queue until its new blocks pass the stateless checks, and only then is stepped
into the Raft core. Checks are pipelined: the headers of earlier appends give the tip that the next
one must extend.

Which entries are *new* is decided twice. On arrival, it determines what to check: entries already
in the log with the same index and term are skipped. Just before the step, it is decided again,
because the log may have changed. Every entry that the core will append must have been checked in
this same frame, against the tip that the log actually has at that position. Otherwise the frame is
checked again.

An append whose previous entry is unknown is decided when it reaches the head of the queue. If the
log still lacks that entry, the core can only reject the append, and the leader needs that
rejection.

An invalid block makes its sender distrusted for that term. Its queued appends are dropped and its
later messages are ignored, including heartbeats, so that another leader is elected.

A block dated too far in the future is dropped with its append, even if the sender claims that it is
committed, since that claim is unverified too. A block with the earliest timestamp that its
predecessor allows is never too far ahead: log time is already ahead, and the block does not advance
it.

An upgrade that needs the state (upgrade_check.py) is checked only once all earlier entries are
applied. Until then, the append is cut off before it. What remains still delivers the commit index,
and the leader sends the rest again.

The fast path skips the queue for an append with one block, from the current leader, at the end of
the log, with nothing queued before it. The block is checked inline, so the log cannot change
between check and step. Anything else, including a failed check, takes the general path from the
start.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Protocol

from tallystick_core import FrameInfo, RaftCore, RaftFrameError, RaftMessageType

from tallystick_node.consensus.actions import BlockJob, CheckBlocks
from tallystick_node.consensus.block_continuity import (
    BlockPosition,
    ChainTip,
    ChainTracker,
    parse_block,
)
from tallystick_node.consensus.upgrade_check import needs_state

Entry = tuple[int, int, int, bytes]
"""A log entry as (index, term, entry type, payload), as in `FrameInfo.entries`."""
Passes = Callable[[BlockJob], bool]
"""Validates one block synchronously and returns whether it is valid."""

_NO_TICKET: Final = 0


class TermLookup(Protocol):
    """Looks up in the Raft core the terms of entries that `ChainTracker` no longer tracks."""

    def term_at(self, index: int) -> int:
        """Returns the term of the entry at `index`, or 0 for index 0 or a compacted entry."""


@dataclass(slots=True)
class QueuedAppend:
    """A queued AppendEntries message and the progress of its validation.

    Attributes:
        frame: The parsed frame.
        size_bytes: The size of the whole frame.
        entries: The frame's entries.
        places: Each entry's block position, or None for a Raft-internal entry.
        arrived_ns: The local time of arrival.
        latest_ns: The latest acceptable block timestamp.
        first_checked: The position of the first entry sent for validation.
        base: The chain tip that this first entry was validated against.
        ticket: The id of the validation in progress, or 0.
        ready: Whether nothing remains to be validated.
    """

    frame: FrameInfo
    size_bytes: int
    entries: list[Entry]
    places: list[BlockPosition | None]
    arrived_ns: int
    latest_ns: int
    first_checked: int = 0
    base: ChainTip | None = None
    ticket: int = _NO_TICKET
    ready: bool = False

    def truncate(self, index: int) -> None:
        """Drops the entries from log index `index` on."""
        count = index - self.frame.index - 1
        self.frame.truncate(count)
        del self.entries[count:], self.places[count:]


@dataclass(frozen=True, slots=True)
class FutureBlock:
    """A block whose timestamp is too far ahead of the local clock, by `ahead_ns`. Its AppendEntries
    message was dropped.
    """

    term: int
    index: int
    ahead_ns: int


@dataclass(slots=True)
class _PeerQueue:
    appends: deque[QueuedAppend] = field(default_factory=deque)
    size_bytes: int = 0
    distrusted_term: int = 0


class AppendQueue:
    """Per-peer queues of AppendEntries messages that await block validation."""

    def __init__(self, chain: ChainTracker, terms: TermLookup) -> None:
        self._chain = chain
        self._terms = terms
        self._queues = defaultdict[int, _PeerQueue](_PeerQueue)
        self._last_ticket = _NO_TICKET
        self._tickets: dict[int, tuple[int, QueuedAppend]] = {}

    # -- queue state ------------------------------------------------------------------------------

    def size_bytes(self, peer: int) -> int:
        return self._queues[peer].size_bytes

    def is_waiting(self, peer: int) -> bool:
        return bool(self._queues[peer].appends)

    def is_distrusted(self, peer: int, term: int) -> bool:
        return term == self._queues[peer].distrusted_term

    def distrust(self, peer: int, term: int) -> None:
        """Drops the queued messages from `peer` and distrusts it for the rest of `term`."""
        queue = self._queues[peer]
        queue.distrusted_term = max(term, queue.distrusted_term)
        for append in queue.appends:
            self._tickets.pop(append.ticket, None)
        queue.appends.clear()
        queue.size_bytes = 0

    # -- processing -------------------------------------------------------------------------------

    def fast_path_frame(
        self, leader: int, term: int, data: bytes, latest_ns: int, passes: Passes
    ) -> FrameInfo | None:
        """Fast path: validates a single-block append inline and returns its frame.

        Step a returned frame immediately. None means that the general path applies; nothing is
        kept. `data` is the current leader's unvalidated frame, `term` is this node's, and
        `latest_ns` is the latest block timestamp to accept.
        """
        queue, chain = self._queues[leader], self._chain
        if queue.appends or queue.distrusted_term == term:
            return None
        try:
            frame = RaftCore.peek(data)
        except RaftFrameError:
            return None
        said = (frame.msg_type, frame.sender, frame.term, frame.entry_count, frame.index)
        if said != (RaftMessageType.APPEND, leader, term, 1, chain.last):
            return None
        index, _, _, block = frame.entries[0]
        place = parse_block(block)
        if place is None or place.timestamp_ns > latest_ns:
            return None
        if place.rules_version != chain.tip.rules_version:
            return None
        follows = self._in_log(chain.last, frame.log_term)
        return frame if follows and passes(BlockJob(index, block, chain.tip)) else None

    def add(self, peer: int, append: QueuedAppend) -> CheckBlocks | FutureBlock | None:
        """Queues a message and returns the validation that it needs, if any."""
        base = self._find_base_tip(append) or self._queued_base_tip(peer, append)
        found = self._create_jobs(peer, append, base)
        if not isinstance(found, FutureBlock):
            queue = self._queues[peer]
            queue.appends.append(append)
            queue.size_bytes += append.size_bytes
        return found

    def on_validated(self, ticket: int) -> None:
        known = self._tickets.pop(ticket, None)
        if known is not None:
            append = known[1]
            append.ticket = _NO_TICKET
            append.ready = True

    def ticket_sender(self, ticket: int) -> tuple[int, int] | None:
        """Returns the peer and term of the message being validated under a ticket number, or None
        if the message was dropped.
        """
        known = self._tickets.get(ticket)
        return (known[0], known[1].frame.term) if known else None

    def next(self, peer: int) -> QueuedAppend | CheckBlocks | FutureBlock | None:
        """Returns the peer's next validated message, or the validation request that it still needs.

        Call again after each step, until it returns None.
        """
        queue = self._queues[peer]
        if not queue.appends:
            return None
        append = queue.appends[0]
        if append.ticket != _NO_TICKET:
            return None
        found = None
        if not self._is_fully_validated(append):
            found = self._create_jobs(peer, append, self._find_base_tip(append))
            if isinstance(found, CheckBlocks):
                return found
        queue.appends.popleft()
        queue.size_bytes -= append.size_bytes
        return found or append

    # -- decisions --------------------------------------------------------------------------------

    def _is_fully_validated(self, append: QueuedAppend) -> bool:
        """Returns whether every entry that Raft would append has been validated."""
        position = self._first_new_position(append)
        if position is None:
            return True
        if not append.ready or append.base is None or position < append.first_checked:
            return False
        before = self._chain.entry_at(append.entries[position][0] - 1)
        return before is not None and before.tip == self._tip_before(append, position)

    def _first_new_position(self, append: QueuedAppend) -> int | None:
        """Returns the position of the first entry that Raft would append, or None."""
        frame = append.frame
        if frame.index < self._chain.floor or not self._in_log(frame.index, frame.log_term):
            return None  # the core responds with its commit index, or rejects the append
        for position, (index, term, _, _) in enumerate(append.entries):
            if not self._in_log(index, term):
                return position
        return None

    def _find_base_tip(self, append: QueuedAppend) -> tuple[int, ChainTip] | None:
        """Returns the position of a message's first new entry, and the constraints (`ChainTip`)
        that its block must meet.

        Returns None if the log lacks the previous entry or no entry is new.
        """
        position = self._first_new_position(append)
        if position is None:
            return None
        link = self._chain.entry_at(append.entries[position][0] - 1)
        return (position, link.tip) if link else None

    def _queued_base_tip(self, peer: int, append: QueuedAppend) -> tuple[int, ChainTip] | None:
        """Returns the constraints on a message's first entry when the preceding entry is still
        queued and not yet in the log.
        """
        frame = append.frame
        if self._in_log(frame.index, frame.log_term):
            return None
        tip = self._tip_after_queued(peer, frame.index, frame.log_term)
        return (0, tip) if tip else None

    def _create_jobs(
        self, peer: int, append: QueuedAppend, base: tuple[int, ChainTip] | None
    ) -> CheckBlocks | FutureBlock | None:
        """Checks the new blocks' timestamps and creates their validation request."""
        if base is None:
            return None
        position, tip = base
        append.first_checked, append.base, append.ready = position, tip, False
        jobs: list[BlockJob] = []
        for (index, term, _, payload), place in zip(
            append.entries[position:], append.places[position:], strict=True
        ):
            if place and place.timestamp_ns > max(append.latest_ns, tip.min_next_timestamp_ns):
                return FutureBlock(term, index, place.timestamp_ns - append.arrived_ns)
            is_upgrade = place and needs_state(tip.rules_version, place.rules_version)
            if is_upgrade and self._chain.floor < index - 1:
                append.truncate(index)
                break
            if payload:
                jobs.append(BlockJob(index, payload, tip))
            tip = place.tip if place else tip
        if not jobs:
            append.ready = True
            return None
        self._last_ticket += 1
        append.ticket = self._last_ticket
        self._tickets[append.ticket] = (peer, append)
        return CheckBlocks(append.ticket, tuple(jobs))

    def _tip_before(self, append: QueuedAppend, position: int) -> ChainTip | None:
        """Returns the constraints (`ChainTip`) that the entry at `position` was validated
        against.
        """
        tip = append.base
        for place in append.places[append.first_checked : position]:
            tip = place.tip if place else tip
        return tip

    def _tip_after_queued(self, peer: int, index: int, term: int) -> ChainTip | None:
        """Returns the constraints on the block after a queued entry, or None if the entry is not
        queued.
        """
        for append in reversed(self._queues[peer].appends):
            position = index - append.frame.index - 1
            if append.first_checked <= position < len(append.entries):
                if append.entries[position][1] == term:
                    return self._tip_before(append, position + 1)
                return None
        return None

    def _in_log(self, index: int, term: int) -> bool:
        if index > self._chain.last:
            return False
        link = self._chain.entry_at(index)
        return (link.term if link else self._terms.term_at(index)) == term


def parse_append(
    frame: FrameInfo, size_bytes: int, arrived_ns: int, latest_ns: int
) -> QueuedAppend:
    """Parses the block headers of an AppendEntries frame into a `QueuedAppend`.

    Payloads are copied into `bytes` objects here, exactly once.
    """
    entries = frame.entries
    places = [parse_block(entry[3]) for entry in entries]
    return QueuedAppend(frame, size_bytes, entries, places, arrived_ns, latest_ns)
