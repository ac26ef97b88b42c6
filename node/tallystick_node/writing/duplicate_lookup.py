"""How envelopes were answered when they were first ordered: looked up on a thread, within bounds.

Theory of operation. A client that did not hear an answer sends the same bytes again and is told
what it would have been told then. Anybody may send anything again, so what that costs is bounded:

- by first sequence number (the kernel still knows the id): a block is read and cut up once for all
  envelopes of the message that stand in it, and a message gets `MAX_ORIGINAL_BYTES` of blocks;
- by header (its time has passed, so only the durable index may know the id): a look-up reads all
  runs of ids of its time, so it is made only for who holds the key, and for `MAX_ID_LOOKUP_S`.

What is beyond is left out; its client is told to come back and finds fewer left each time. One
thread does it all, message by message, so that the event loop goes on.

TOO_LATE is said for ever: whoever hears it makes a new envelope. So it is not said by the clock
alone. A copy that came before may still be in flight, here or, if this node only believes to lead,
under another; it counts if its block is not later than `valid_until`. Once *log time* has passed
that, every such block is applied here and no other can come. Until then the client is told to come
back, and `undecided_until_ns` tells the ticker what it waits for.
"""

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick_core import Kernel

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import HEADER
from tallystick_ledger.limits import (
    ENVELOPE_HEADER_BYTES,
    ENVELOPE_PREFIX_BYTES,
)
from tallystick_ledger.state_rows import KeyRow, Table
from tallystick_node.applying.applied_rows import AppliedBlock
from tallystick_node.errors import DamagedLogError
from tallystick_node.fatal_errors import fatal
from tallystick_node.limits import (
    MAX_ID_LOOKUP_S,
    MAX_ORIGINAL_BYTES,
    MIN_BLOCK_COST_BYTES,
    ORIGINAL_WAIT_S,
)
from tallystick_node.reading.shared_threads import SharedThreads
from tallystick_node.storage import Store
from tallystick_node.writing.responses import Original
from tallystick_node.writing.verify import header_signature_holds

WaitForSequence = Callable[[int, float], Awaitable[None]]
"""Returns once a sequence number is applied and its rows are written; within so many seconds."""

_KEY: Final = HEADER.slice_of("signer")
_ID: Final = HEADER.slice_of("envelope_id")
_VALID_UNTIL: Final = HEADER.slice_of("valid_until_ns")
_KEY_PRINCIPAL: Final = KeyRow.LAYOUT.slice_of("principal")


@dataclass(kw_only=True, eq=False)
class DuplicateLookup:
    """The look-ups of one node. Its methods are called on the event loop.

    Attributes:
        kernel: Where keys are looked up.
        store: The log, its derived rows and the index of ids.
        wait: `Reads.wait_for_sequence`.
        monotonic_s: A clock that nobody sets.
        undecided_until_ns: Largest `valid_until` of all envelopes that could not be told TOO_LATE
            yet.
    """

    kernel: Kernel
    store: Store
    wait: WaitForSequence
    monotonic_s: Callable[[], float] = time.monotonic
    undecided_until_ns: int = 0

    def __post_init__(self) -> None:
        """Makes its thread."""
        self._thread = SharedThreads(1, "earlier answers")
        self.close = self._thread.close

    async def by_sequence(self, first_sequences: Sequence[int]) -> Mapping[int, Original]:
        """Outcomes by first sequence number; what would cost too much now is left out.

        Raises:
            ReadTimeoutError: The rows of the newest did not appear in time.
        """
        await self.wait(max(first_sequences), ORIGINAL_WAIT_S)
        return await self._thread.run(None, lambda: self._read(sorted(set(first_sequences))))

    async def by_header(self, envelopes: Sequence[bytes]) -> Sequence[Original | Code]:
        """For each envelope whose time has passed its outcome, or why there is none.

        The reason is TOO_LATE (it is not in the ledger and never will be), BAD_SIGNATURE,
        OVERLOADED (that is not decided yet, or would cost too much now), or UNAVAILABLE (this node
        lacks old log, so another one has to say).
        """
        return await self._thread.run(None, lambda: self._find(envelopes))

    # -- on the thread ---------------------------------------------------------------------------

    def _read(self, wanted: Sequence[int]) -> dict[int, Original]:
        """The originals that start at these ascending sequence numbers, block by block."""
        found: dict[int, Original] = {}
        budget = MAX_ORIGINAL_BYTES
        at = 0
        while at < len(wanted) and budget > 0:
            block = self._block_of(wanted[at])
            end = at + 1
            if block is not None:
                budget -= max(len(block.content), MIN_BLOCK_COST_BYTES)
                while end < len(wanted) and wanted[end] < block.next_sequence:
                    end += 1
                here = set(wanted[at:end])
                found |= {
                    first: _original(block, first, count)
                    for first, count, _ in block.envelopes()
                    if first in here
                }
            at = end
        return found

    def _find(self, envelopes: Sequence[bytes]) -> list[Original | Code]:
        until_s = self.monotonic_s() + MAX_ID_LOOKUP_S
        # Before the look-ups: what is ordered up to here, they find.
        log_time_ns = self.kernel.status().min_next_timestamp_ns
        return [
            self._find_one(envelope, log_time_ns)
            if self.monotonic_s() < until_s
            else Code.OVERLOADED
            for envelope in envelopes
        ]

    def _find_one(self, envelope: bytes, log_time_ns: int) -> Original | Code:
        key = self.kernel.row(Table.KEY, envelope[_KEY])
        if key is None:
            return Code.TOO_LATE
        if not header_signature_holds(envelope):
            return Code.BAD_SIGNATURE
        principal, envelope_id = key[_KEY_PRINCIPAL], envelope[_ID]
        valid_until_ns = int.from_bytes(envelope[_VALID_UNTIL], "little")
        if valid_until_ns >= log_time_ns:
            self.undecided_until_ns = max(self.undecided_until_ns, valid_until_ns)
            return Code.OVERLOADED
        if self.kernel.live_id(principal, envelope_id) is not None:
            return Code.OVERLOADED  # ordered since it was admitted: next time it is a DUPLICATE
        sequence = self.store.find_id(principal, envelope_id)
        found = None if sequence is None else self._original_at(sequence, envelope)
        return found or (Code.TOO_LATE if self.store.is_whole else Code.UNAVAILABLE)

    def _original_at(self, sequence: int, envelope: bytes) -> Original | None:
        """The outcome of the envelope that was ordered there, if it is this one."""
        block = self._block_of(sequence)
        if block is None:
            return None
        for first, count, offset in block.envelopes():
            if first == sequence:
                known = block.content[offset : offset + len(envelope)]
                # One header can have many good signatures.
                same = _without_signature(known) == _without_signature(envelope)
                return _original(block, first, count) if same else None
        return None

    def _block_of(self, sequence: int) -> AppliedBlock | None:
        index = self.store.index_of_sequence(sequence)
        if index is None:
            return None
        try:
            content = self.store.payload(index)
        except DamagedLogError as error:
            fatal("originals", error)  # a node that lost what it acknowledged must not stay
        if not content:
            return None
        return AppliedBlock(content, self.store.applied_rows(index))


def _without_signature(envelope: bytes) -> tuple[bytes, bytes]:
    return envelope[:ENVELOPE_HEADER_BYTES], envelope[ENVELOPE_PREFIX_BYTES:]


def _original(block: AppliedBlock, first: int, count: int) -> Original:
    """The outcome of the envelope whose first record has this number."""
    return Original(first, block.timestamp_ns(first), count, block.results_of(first, count))
