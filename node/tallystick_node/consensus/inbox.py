"""Appends of peers, checked before they reach the Raft core.

Theory of operation
-------------------
Raft would append whatever the leader of the term sends. So an append that carries entries waits
here until its new blocks have passed the byte checks, in a queue per peer, in order of arrival;
only then is it stepped. While one append is being checked the next can already be: where it would
continue is known from the headers of those before it.

What is *new* is decided twice. On arrival, to know what to check: entries that are in the log with
the same index and term are not looked at again. And right before the step, because the log may have
changed meanwhile: every entry that the core is going to append must have been checked in this very
frame, against the tip that the log really has there. If not, the frame is checked again.

An append whose predecessor is unknown is decided when its turn comes: if the log still does not
have the predecessor, the core can only reject it, and that answer is what the leader needs.

A block that fails ends the trust in its sender for that term: what is queued is dropped, and what
comes later (heartbeats too, so that another leader gets elected) is ignored.

A block that is dated too far ahead is dropped with its append, whatever the sender says of it: that
a majority has committed it is a claim, too. It is not too far if it stands as closely behind its
predecessor as it can: then log time is ahead already, and the block does not move it.

The *usual* append needs no queue: it brings one block of the present leader for the very end of the
log, and nothing waits before it. Its block is checked at once, so the log cannot change between
check and step. Whatever is different, or fails, goes the long way as if nobody had looked at it.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Protocol

from tallystick_core import FrameInfo, RaftCore, RaftFrameError, RaftMessageType

from tallystick_node.consensus.actions import BlockJob, Check
from tallystick_node.consensus.chain import BlockPlace, Chain, ChainTip, block_place

Entry = tuple[int, int, int, bytes]
"""(index, term, entry type, payload) as `FrameInfo.entries` gives them."""
Passes = Callable[[BlockJob], bool]
"""Checks a block on the spot; True if it is good."""

_NO_TICKET: Final = 0


class TermLookup(Protocol):
    """The part of the core that knows terms below the chain's floor."""

    def term_at(self, index: int) -> int:
        """Term of a log entry, 0 for index 0 and for an entry whose term was forgotten."""


@dataclass(slots=True)
class Append:
    """An append that waits.

    Attributes:
        frame: as parsed.
        size_bytes: of the whole frame.
        entries: its entries.
        places: of its entries; None for Raft's own.
        arrived_ns: this node's clock when it came.
        latest_ns: a later block is too far ahead.
        first_checked: position of the first entry that was sent to be checked.
        base: the tip that this one was checked against.
        ticket: of the check under way, 0 when none is.
        ready: nothing (more) is to be checked.
    """

    frame: FrameInfo
    size_bytes: int
    entries: list[Entry]
    places: list[BlockPlace | None]
    arrived_ns: int
    latest_ns: int
    first_checked: int = 0
    base: ChainTip | None = None
    ticket: int = _NO_TICKET
    ready: bool = False


@dataclass(frozen=True, slots=True)
class FutureBlock:
    """A block that is dated too far ahead; its append was dropped.

    Attributes:
        term, index: of its entry.
        ahead_ns: how far it was ahead of this node's clock.
    """

    term: int
    index: int
    ahead_ns: int


@dataclass(slots=True)
class _Queue:
    appends: deque[Append] = field(default_factory=deque)
    size_bytes: int = 0
    distrusted_term: int = 0


class Inbox:
    """The queues of all peers."""

    def __init__(self, chain: Chain, terms: TermLookup) -> None:
        self._chain = chain
        self._terms = terms
        self._queues = defaultdict[int, _Queue](_Queue)
        self._last_ticket = _NO_TICKET
        self._tickets: dict[int, tuple[int, Append]] = {}

    # -- what is waiting --------------------------------------------------------------------------

    def size_bytes(self, peer: int) -> int:
        """Bytes of the frames of a peer that wait here."""
        return self._queues[peer].size_bytes

    def is_waiting(self, peer: int) -> bool:
        """Whether appends of this peer are queued."""
        return bool(self._queues[peer].appends)

    def is_distrusted(self, peer: int, term: int) -> bool:
        """Whether what this peer sends as leader of `term` is ignored."""
        return term == self._queues[peer].distrusted_term

    def distrust(self, peer: int, term: int) -> None:
        """Ignore this peer's words as leader of `term`, and drop its queue."""
        queue = self._queues[peer]
        queue.distrusted_term = max(term, queue.distrusted_term)
        for append in queue.appends:
            self._tickets.pop(append.ticket, None)
        queue.appends.clear()
        queue.size_bytes = 0

    # -- the way through --------------------------------------------------------------------------

    def usual(
        self, leader: int, term: int, data: bytes, latest_ns: int, passes: Passes
    ) -> FrameInfo | None:
        """The frame, if it is a usual append whose block is good: step it at once. Keeps nothing.

        Args:
            leader: of this node, and who sent the frame.
            term: of this node.
            data: the frame; anything.
            latest_ns: a later block is unusual.
            passes: checks a block.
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
        place = block_place(block)
        if place is None or place.timestamp_ns > latest_ns:
            return None
        follows = self._in_log(chain.last, frame.log_term)
        return frame if follows and passes(BlockJob(index, block, chain.tip)) else None

    def add(self, peer: int, append: Append) -> Check | FutureBlock | None:
        """Queue an append; returns what is to be checked now, if anything is."""
        base = self._base(append) or self._promised_base(peer, append)
        found = self._prepare(peer, append, base)
        if not isinstance(found, FutureBlock):
            queue = self._queues[peer]
            queue.appends.append(append)
            queue.size_bytes += append.size_bytes
        return found

    def checked(self, ticket: int) -> None:
        """The blocks of a check are good."""
        known = self._tickets.pop(ticket, None)
        if known is not None:
            append = known[1]
            append.ticket = _NO_TICKET
            append.ready = True

    def origin(self, ticket: int) -> tuple[int, int] | None:
        """(peer, term) of the append that a check belongs to; None if it was dropped."""
        known = self._tickets.get(ticket)
        return (known[0], known[1].frame.term) if known else None

    def next(self, peer: int) -> Append | Check | FutureBlock | None:
        """The next append of this peer that may be stepped, or what has to be checked first.

        Call again after the step, until it returns None.
        """
        queue = self._queues[peer]
        if not queue.appends:
            return None
        append = queue.appends[0]
        if append.ticket != _NO_TICKET:
            return None
        found = None
        if not self._may_step(append):
            found = self._prepare(peer, append, self._base(append))
            if isinstance(found, Check):
                return found
        queue.appends.popleft()
        queue.size_bytes -= append.size_bytes
        return found or append

    # -- decisions --------------------------------------------------------------------------------

    def _may_step(self, append: Append) -> bool:
        """Whether all that the core would append from this frame was checked as it would stand."""
        position = self._first_new(append)
        if position is None:
            return True
        if not append.ready or append.base is None or position < append.first_checked:
            return False
        before = self._chain.link(append.entries[position][0] - 1)
        return before is not None and before.tip == self._tip_before(append, position)

    def _first_new(self, append: Append) -> int | None:
        """Position of the first entry that the core would append; None if it would append none."""
        frame = append.frame
        if frame.index < self._chain.floor or not self._in_log(frame.index, frame.log_term):
            return None  # the core answers with its commit index, or rejects
        for position, (index, term, _, _) in enumerate(append.entries):
            if not self._in_log(index, term):
                return position
        return None

    def _base(self, append: Append) -> tuple[int, ChainTip] | None:
        """Where to begin checking: (position, the log's tip before it).

        None if the log does not have the predecessor, or if nothing is new.
        """
        position = self._first_new(append)
        if position is None:
            return None
        link = self._chain.link(append.entries[position][0] - 1)
        return (position, link.tip) if link else None

    def _promised_base(self, peer: int, append: Append) -> tuple[int, ChainTip] | None:
        """The same against what waits before it in the queue."""
        frame = append.frame
        if self._in_log(frame.index, frame.log_term):
            return None
        tip = self._promised(peer, frame.index, frame.log_term)
        return (0, tip) if tip else None

    def _prepare(
        self, peer: int, append: Append, base: tuple[int, ChainTip] | None
    ) -> Check | FutureBlock | None:
        """Begin the check of what is new; None when there is nothing to check (now)."""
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
            if payload:
                jobs.append(BlockJob(index, payload, tip))
            tip = place.tip if place else tip
        if not jobs:
            append.ready = True
            return None
        self._last_ticket += 1
        append.ticket = self._last_ticket
        self._tickets[append.ticket] = (peer, append)
        return Check(append.ticket, tuple(jobs))

    def _tip_before(self, append: Append, position: int) -> ChainTip | None:
        """The tip that the entry at `position` was checked against."""
        tip = append.base
        for place in append.places[append.first_checked : position]:
            tip = place.tip if place else tip
        return tip

    def _promised(self, peer: int, index: int, term: int) -> ChainTip | None:
        """The tip behind an entry that waits in this peer's queue; None if none such waits."""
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
        link = self._chain.link(index)
        return (link.term if link else self._terms.term_at(index)) == term


def parse_append(frame: FrameInfo, size_bytes: int, arrived_ns: int, latest_ns: int) -> Append:
    """An append ready to be queued; its payloads become `bytes` objects here, once."""
    entries = frame.entries
    places = [block_place(entry[3]) for entry in entries]
    return Append(frame, size_bytes, entries, places, arrived_ns, latest_ns)
