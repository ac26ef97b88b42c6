"""Looks up the original results of resubmitted envelopes.

A client that missed a response resends the same bytes and gets the original result. Anyone can
resend anything, so the cost is bounded:

- By first sequence number, while the kernel still knows the id: each block is read and parsed once
  per message, up to `MAX_ORIGINAL_BYTES` of blocks.
- By header, once the envelope has expired or its key was evicted, so that only the on-disk index
  may know the id: a lookup reads all id runs of that time span, so it requires a valid signature
  and is limited to `MAX_ID_LOOKUP_S`.

Envelopes beyond the budget get OVERLOADED, and each retry has fewer left. One thread does all
lookups, message by message, which keeps the event loop free. An envelope that needs the archive
gets OVERLOADED too, so that its message does not wait. A retry collects the result.

TOO_LATE is final: the client responds by creating a new envelope. It must therefore never rest on
the wall clock alone. An earlier copy may still be in flight, here or under a newer leader, and
takes effect if its block is dated no later than `valid_until`. Only once *log time* has passed that
point is every such block applied here, with no other possible. Until then, the client is asked to
retry, and `undecided_until_ns` tells the ticker how far log time must advance.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

from tallystick_core import Kernel

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import HEADER
from tallystick_ledger.limits import (
    ENVELOPE_HEADER_BYTES,
    ENVELOPE_PREFIX_BYTES,
)
from tallystick_ledger.state_rows import KeyRow, Table
from tallystick_node.applying.applied_rows import AppliedBlock, find_block_index, read_block
from tallystick_node.errors import ArchiveNeededError, DamagedLogError
from tallystick_node.limits import (
    MAX_ARCHIVE_LOOKUPS,
    MAX_ID_LOOKUP_S,
    MAX_ID_USES,
    MAX_ORIGINAL_BYTES,
    MIN_BLOCK_COST_BYTES,
    ORIGINAL_WAIT_S,
)
from tallystick_node.reading.shared_threads import FairThreadPool
from tallystick_node.storage import Store
from tallystick_node.writing.responses import OriginalResult
from tallystick_node.writing.verify import has_valid_header_signature

WaitForSequence = Callable[[int, float], Awaitable[None]]
"""Waits for a sequence number to be applied, with a timeout in seconds."""

_KEY: Final = HEADER.slice_of("signer")
_ID: Final = HEADER.slice_of("envelope_id")
_VALID_UNTIL: Final = HEADER.slice_of("valid_until_ns")
_KEY_PRINCIPAL: Final = KeyRow.LAYOUT.slice_of("principal")
_Found = TypeVar("_Found")


@dataclass(kw_only=True, eq=False)
class DuplicateLookup:
    """Reads the original results of duplicate and expired envelopes on a thread.

    Call its methods on the event loop. `wait` is `Reads.wait_for_sequence`. `undecided_until_ns` is
    the latest `valid_until` of any envelope whose TOO_LATE was deferred. `on_failure` is called
    with the error of a failed read.
    """

    kernel: Kernel
    store: Store
    wait: WaitForSequence
    monotonic_s: Callable[[], float] = time.monotonic
    undecided_until_ns: int = 0
    on_failure: Callable[[BaseException], None] = lambda _: None

    def __post_init__(self) -> None:
        self._thread = FairThreadPool(1, "earlier answers")
        self.close = self._thread.close
        self._archived: dict[bytes, asyncio.Task[OriginalResult | Code]] = {}

    async def by_sequence(
        self, first_sequences: Sequence[int]
    ) -> Mapping[int, OriginalResult | Code]:
        """Returns the original results of the envelopes that start at these sequence numbers, up to
        a limit on reads. One that cannot be read gets UNAVAILABLE, which leaves its outcome open.

        Raises:
            ReadTimeoutError: The newest block's rows were not written in time.
        """
        await self.wait(max(first_sequences), ORIGINAL_WAIT_S)
        return await self._run(partial(self._read, sorted(set(first_sequences))))

    async def by_header(self, envelopes: Sequence[bytes]) -> Sequence[OriginalResult | Code]:
        """Returns the original result of each envelope that cannot be executed any more, or a code.

        The code is TOO_LATE (it is not in the ledger and never will be), UNKNOWN_SIGNER (likewise,
        and its key was evicted), BAD_SIGNATURE, OVERLOADED (still undecided, or over budget) or
        UNAVAILABLE (this node cannot read the old log, so try another).
        """
        found = await self._run(partial(self._find, envelopes))
        pairs = zip(envelopes, found, strict=True)
        return [self._from_archive(envelope) if x is None else x for envelope, x in pairs]

    def _from_archive(self, envelope: bytes) -> OriginalResult | Code:
        """Returns the result of an earlier lookup in the archive, or starts one."""
        tasks = self._archived
        if envelope in tasks:
            return tasks.pop(envelope).result() if tasks[envelope].done() else Code.OVERLOADED
        if len(tasks) >= MAX_ARCHIVE_LOOKUPS:
            tasks.pop(next((each for each, task in tasks.items() if task.done()), b""), None)
        if len(tasks) < MAX_ARCHIVE_LOOKUPS:
            tasks[envelope] = asyncio.create_task(self._ask_archive(envelope))
        return Code.OVERLOADED

    async def _ask_archive(self, envelope: bytes) -> OriginalResult | Code:
        log_time_ns = self.kernel.status().min_next_timestamp_ns
        try:
            return await self._thread.run(None, partial(self._find_one, envelope, log_time_ns))
        except DamagedLogError as error:
            self.on_failure(error)
            return Code.UNAVAILABLE

    async def _run(self, lookup: Callable[[list[DamagedLogError]], _Found]) -> _Found:
        """Runs `lookup` on the thread, and reports the first failure that it has listed."""
        failures: list[DamagedLogError] = []
        found = await self._thread.run(None, partial(lookup, failures))
        if failures:
            self.on_failure(failures[0])
        return found

    # -- lookup thread ---------------------------------------------------------------------------

    def _read(
        self, wanted: Sequence[int], failures: list[DamagedLogError]
    ) -> dict[int, OriginalResult | Code]:
        """Reads the original results of the envelopes at these sorted sequence numbers, up to a
        limit on reads.
        """
        found: dict[int, OriginalResult | Code] = {}
        budget = MAX_ORIGINAL_BYTES
        at = 0
        while at < len(wanted) and budget > 0:
            try:
                block = self._read_block(wanted[at])
            except DamagedLogError as error:
                failures.append(error)
                found[wanted[at]], block = Code.UNAVAILABLE, None
                budget -= MIN_BLOCK_COST_BYTES
            end = at + 1
            if block is not None:
                budget -= max(len(block.content), MIN_BLOCK_COST_BYTES)
                while end < len(wanted) and wanted[end] < block.next_sequence:
                    end += 1
                here = set(wanted[at:end])
                found |= {
                    first: _original_result(block, first, count)
                    for first, count, _ in block.envelopes()
                    if first in here
                }
            at = end
        return found

    def _find(
        self, envelopes: Sequence[bytes], failures: list[DamagedLogError]
    ) -> list[OriginalResult | Code | None]:
        """Returns each envelope's result or code, or None if that needs the archive."""
        until_s = self.monotonic_s() + MAX_ID_LOOKUP_S
        # Read before the lookups, so they find everything ordered up to this time.
        log_time_ns = self.kernel.status().min_next_timestamp_ns
        found: list[OriginalResult | Code | None] = [Code.OVERLOADED] * len(envelopes)
        for number, envelope in enumerate(envelopes):
            if self.monotonic_s() >= until_s:
                break
            try:
                found[number] = self._find_one(envelope, log_time_ns)
            except ArchiveNeededError:
                found[number] = None
            except DamagedLogError as error:
                failures.append(error)
                found[number] = Code.UNAVAILABLE
        return found

    def _find_one(self, envelope: bytes, log_time_ns: int) -> OriginalResult | Code:
        if not has_valid_header_signature(envelope):
            return Code.BAD_SIGNATURE
        key = self.kernel.row(Table.KEY, envelope[_KEY])
        if key is None:
            # An evicted key never returns, so the index decides once it has reached the state.
            if self.kernel.status().tree_size > self.store.tree_leaf_count():
                return Code.OVERLOADED
            return self._find_in_index(envelope, b"", Code.UNKNOWN_SIGNER)
        principal, envelope_id = key[_KEY_PRINCIPAL], envelope[_ID]
        valid_until_ns = int.from_bytes(envelope[_VALID_UNTIL], "little")
        if valid_until_ns >= log_time_ns:
            self.undecided_until_ns = max(self.undecided_until_ns, valid_until_ns)
            return Code.OVERLOADED
        if self.kernel.live_id(principal, envelope_id) is not None:
            return Code.OVERLOADED  # ordered since admission, so a retry gets DUPLICATE
        return self._find_in_index(envelope, principal, Code.TOO_LATE)

    def _find_in_index(
        self, envelope: bytes, principal: bytes, absent: Code
    ) -> OriginalResult | Code:
        """Returns an envelope's original result, or `absent` if the id index proves that it has
        none. `principal` is empty if it is unknown.
        """
        uses = sorted(self.store.uses_of_id(envelope[_ID], principal))
        for sequence, _ in uses[:MAX_ID_USES]:
            if found := self._original_at(sequence, envelope):
                return found
        return absent if self.store.is_whole and len(uses) <= MAX_ID_USES else Code.UNAVAILABLE

    def _original_at(self, sequence: int, envelope: bytes) -> OriginalResult | None:
        """Returns the results of the envelope at `sequence` if it has the same content as the
        resubmitted one.
        """
        block = self._read_block(sequence)
        for first, count, offset in block.envelopes():
            if first == sequence:
                known = block.content[offset : offset + len(envelope)]
                # One header can have many valid signatures.
                same = _without_signature(known) == _without_signature(envelope)
                return _original_result(block, first, count) if same else None
        raise DamagedLogError(f"the id index names record {sequence}, where no envelope starts")

    def _read_block(self, sequence: int) -> AppliedBlock:
        return read_block(self.store, find_block_index(self.store, sequence))


def _without_signature(envelope: bytes) -> tuple[bytes, bytes]:
    return envelope[:ENVELOPE_HEADER_BYTES], envelope[ENVELOPE_PREFIX_BYTES:]


def _original_result(block: AppliedBlock, first: int, count: int) -> OriginalResult:
    return OriginalResult(
        first, block.timestamp_ns(first), count, block.record_results(first, count)
    )
