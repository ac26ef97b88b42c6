"""Replays the log from a snapshot or the genesis, and compares the epochs with an archive's.

Cited records come from the epochs that precede the start or have been compared, or from a temporary
file of the blocks since. Memory therefore does not grow with the length of the log.
"""

import tempfile
from array import array
from bisect import bisect_right
from collections.abc import Callable
from contextlib import closing
from functools import partial

from tallystick_core import Applied, CheckpointError

from tallystick_ledger.genesis import Genesis
from tallystick_ledger.limits import HASH_BYTES
from tallystick_ledger.proofs import merkle_tiles
from tallystick_ledger.proofs.merkle import Frontier
from tallystick_node.applying.applied_rows import encode_applied
from tallystick_node.applying.cited_payments import load_citations
from tallystick_node.epochs.boundaries import SnapshotRows
from tallystick_node.epochs.builder import Built, EpochBuilder
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.excerpts import read_citation
from tallystick_node.epochs.table_file import DamagedFileError
from tallystick_node.errors import NodeError
from tallystick_node.storage.row_encoding import index_key


class WrongEpochError(NodeError):
    """An epoch's files are intact, but are not what the log gives."""


class EpochReplay:
    """Executes the blocks after the snapshot of epoch `start`, or after the genesis for 0.

    `on_built` gets each finished epoch, and may extend `epochs` with it. After an exception, the
    replay can only be closed.
    """

    def __init__(
        self,
        genesis: Genesis,
        epochs: Epochs,
        start: int,
        on_built: Callable[[Built], None],
        *,
        keep: bool = False,
    ) -> None:
        self.epochs, self._on_built = epochs, on_built
        self._snapshot = epochs.snapshot(start) if start else None
        try:
            self.builder = EpochBuilder(genesis, self._snapshot, keep=keep)
        except CheckpointError as error:
            raise WrongEpochError(f"the snapshot of epoch {start} is invalid: {error}") from error
        self.kernel = self.builder.kernel
        self._recent = tempfile.TemporaryFile()  # noqa: SIM115 - see `close`
        self._forget_recent()

    @property
    def blocks(self) -> int:
        return self.builder.blocks

    def apply(self, block: bytes, threads: int = 1) -> Applied:
        """Executes a validated block.

        Raises:
            WrongEpochError: The epoch that ends before the block differs from the one in `epochs`.
        """
        if built := self.builder.cut_before(block):
            self.add_epoch(built)
        applied = self.builder.add(block, self.citations(block), threads)
        self._recent.seek(self._ends[-1])
        for each in (block, encode_applied(applied)):
            self._ends.append(self._ends[-1] + self._recent.write(each))
        self._first_sequences.append(applied.first_sequence)
        return applied

    def add_epoch(self, built: Built) -> None:
        """Compares and reports an epoch that the builder has just finished, and closes its files.

        Raises:
            WrongEpochError: It differs from the one in `epochs`.
        """
        with closing(built):
            is_known = built.number <= len(self.epochs.summaries)
            if is_known and self.epochs.summary(built.number) != built.summary:
                raise WrongEpochError(f"epoch {built.number} does not match its log")
            self._on_built(built)
        # Once `epochs` has this epoch, cited records are read there, and the temporary file of
        # blocks can be emptied. `is_known` may be stale, because `_on_built` may extend `epochs`.
        if built.number <= len(self.epochs.summaries):
            self._forget_recent()

    def citations(self, block: bytes) -> bytes:
        """Returns a block's citations, from excerpts if an epoch is damaged."""
        try:
            return load_citations(self, block)
        except DamagedFileError:
            excerpted = partial(read_citation, self.epochs.read, self.epochs.summaries)
            return load_citations(self, block, excerpted)

    def earlier_root(self, size: int) -> bytes | None:
        """Returns the tree root at a size before the start, or None if no block ends there."""
        if self.epochs.tree_time_ns(size) is None:
            return None
        return merkle_tiles.root(self._tree_hashes, size)

    def first_tree(self) -> Frontier:
        """Returns the log tree at the start, without reading an epoch."""
        size = self._snapshot.summary.tree_size if self._snapshot else 0
        return merkle_tiles.frontier(self._tree_hashes, size)

    def close(self) -> None:
        with self._recent:
            self.builder.close()

    def index_of_sequence(self, sequence: int) -> int:
        at = bisect_right(self._first_sequences, sequence)
        return self._earlier_blocks + at if at else self.epochs.index_of_sequence(sequence)

    def payload(self, index: int) -> bytes:
        at = index - self._earlier_blocks - 1
        return self._read_recent(2 * at) if at >= 0 else self.epochs.payload(index)

    def applied_rows(self, index: int) -> bytes | None:
        at = index - self._earlier_blocks - 1
        return self._read_recent(2 * at + 1) if at >= 0 else self.epochs.applied_rows(index)

    def _read_recent(self, at: int) -> bytes:
        self._recent.seek(self._ends[at])
        return self._recent.read(self._ends[at + 1] - self._ends[at])

    def _forget_recent(self) -> None:
        self._recent.truncate(0)
        self._earlier_blocks = self.builder.blocks
        self._first_sequences, self._ends = array("Q"), array("Q", [0])

    def _tree_hashes(self, level: int, first: int, count: int) -> bytes:
        """Reads hashes within one tile. The snapshot has those that no epoch has."""
        if self._snapshot is not None:
            file, width = self._snapshot.file, merkle_tiles.LEVEL_WIDTH
            if level > 1:
                keys = (bytes([level]) + index_key(at) for at in range(first, first + count))
                return b"".join(file.get(SnapshotRows.TREE, key) or b"" for key in keys)
            if tile := file.get(
                SnapshotRows.TREE, bytes([level]) + index_key(first - first % width)
            ):
                return tile[first % width * HASH_BYTES :][: count * HASH_BYTES]
        return self.epochs.tree_hashes(level, first, count)
