"""Keeps recently read blocks in memory, so that readers do not verify them again.

A block enters the cache only after the store has checked it against its digest. Applied blocks
never change, so an entry never becomes stale. Applying, replication and the scrubber bypass the
cache, so they still find damage on the disk.
"""

import threading
from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict

from tallystick_node.applying.applied_rows import (
    AppliedBlock,
    AppliedLog,
    find_block_index,
    read_block,
)
from tallystick_node.limits import CACHED_BLOCK_BYTES, CACHED_BLOCK_OVERHEAD_BYTES


class BlockCache:
    """A least-recently-used cache of applied blocks, bounded in bytes. Thread-safe."""

    def __init__(self, log: AppliedLog, max_bytes: int = CACHED_BLOCK_BYTES) -> None:
        self._log = log
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        self._blocks: OrderedDict[int, AppliedBlock] = OrderedDict()  # by first sequence number
        self._first_sequences: list[int] = []
        self._size_bytes = 0

    def block_of(self, sequence: int) -> AppliedBlock:
        """Returns the block that contains an applied record.

        Raises:
            DamagedLogError: The block cannot be read.
        """
        with self._lock:
            if at := bisect_right(self._first_sequences, sequence):
                first = self._first_sequences[at - 1]
                block = self._blocks[first]
                if sequence < block.next_sequence:
                    self._blocks.move_to_end(first)
                    return block
        block = read_block(self._log, find_block_index(self._log, sequence))
        with self._lock:
            self._insert(block)
        return block

    def clear(self) -> None:
        with self._lock:
            self._blocks.clear()
            self._first_sequences.clear()
            self._size_bytes = 0

    def _insert(self, block: AppliedBlock) -> None:
        if block.first_sequence in self._blocks:  # another thread has read it too
            return
        self._blocks[block.first_sequence] = block
        insort(self._first_sequences, block.first_sequence)
        self._size_bytes += _charge_bytes(block)
        while self._size_bytes > self._max_bytes:
            first, oldest = self._blocks.popitem(last=False)
            del self._first_sequences[bisect_left(self._first_sequences, first)]
            self._size_bytes -= _charge_bytes(oldest)


def _charge_bytes(block: AppliedBlock) -> int:
    results_bytes = len(block.applied.sparse_results) + len(block.applied.effects)
    return len(block.content) + results_bytes + CACHED_BLOCK_OVERHEAD_BYTES
