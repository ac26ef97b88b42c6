"""Rebuilds each epoch from the node's own log, reads the archive's copy back, and signs it.

The node computes the files' names with a second kernel, and then reads the files *by those names*.
It therefore signs only bytes that it would have written itself, and that the archive has returned.
After a restart, it continues from the last snapshot that it has verified.
"""

import struct
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, Self

import structlog
from tallystick_core import cited_sequences

from tallystick_ledger.limits import MAX_U64
from tallystick_ledger.proofs import merkle_tiles
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.applying.cited_payments import load_citations
from tallystick_node.archive.local_files import EpochFiles, Rest
from tallystick_node.archive.old_log import ArchivedLog
from tallystick_node.epochs.boundaries import Summary, epoch_path, snapshot_path
from tallystick_node.epochs.builder import Built, EpochBuilder
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.notes import index_of_block, sign_epoch
from tallystick_node.errors import ArchiveUnavailableError, NodeError
from tallystick_node.limits import SEALED_AT_ONCE_BYTES
from tallystick_node.peers.identity import NodeIdentity
from tallystick_node.storage import LogEntry, Store
from tallystick_node.storage.archive_rows import EPOCH_PREFIX, ShortLogStage

_ROW: Final = struct.Struct("<88s32sQQ")
_log = structlog.get_logger(__name__)


class EpochMismatchError(NodeError):
    """This node's log does not lead to the epoch that was expected."""


@dataclass(frozen=True, slots=True)
class VerifiedEpoch:
    """An epoch that this node may sign.

    `index` is the Raft index before the next epoch's first block, and `lowest_cited` the earliest
    record that one of its blocks cites.
    """

    summary: Summary
    root: bytes
    index: int
    lowest_cited: int

    def encode(self) -> bytes:
        return _ROW.pack(self.summary.encode(), self.root, self.index, self.lowest_cited)

    @classmethod
    def decode(cls, row: bytes) -> Self:
        summary, *rest = _ROW.unpack(row)
        return cls(Summary.decode(summary), *rest)


class EpochSigner:
    """Verifies epochs on one thread. Any thread may call `signature`.

    Attributes:
        summaries: All epochs that the node has verified, or started from.
        verified: Those after the base, by number.
        runs: The Raft terms of the entries that were read so far.
        next_sequence: The first record that has not been rebuilt yet.
        snapshot_bytes: The uncompressed size of the last snapshot that was rebuilt, or 0.
    """

    def __init__(self, identity: NodeIdentity, store: Store, files: EpochFiles) -> None:
        self._identity, self._store, self._files = identity, store, files
        self.is_restored = bool(identity.restorations)
        rows = store.numbered_rows(EPOCH_PREFIX)
        self.verified = {number: VerifiedEpoch.decode(row) for number, row in rows}
        earlier = store.old.epochs.summaries if isinstance(store.old, ArchivedLog) else ()
        self.summaries = [*earlier, *(each.summary for each in self.verified.values())]
        self.runs = tuple(run for run in store.recovered.runs if run[0] <= store.commit_index)
        self.next_sequence = self.summaries[-1].next_sequence if self.summaries else 1
        self.snapshot_bytes = 0
        self._builder: EpochBuilder | None = None
        self._next_index, self._lowest_cited = 1, MAX_U64
        self._unverified: tuple[Built, VerifiedEpoch] | None = None

    def end_of_epoch_after(self, archived: int) -> int | None:
        """Returns the record that follows a rebuilt epoch which is later than epoch `archived`."""
        if self._unverified is None or self._unverified[0].number <= archived:
            return None
        return self._unverified[0].summary.next_sequence

    def signature(self, number: int, unanimous: Note | None = None) -> tuple[bytes, int]:
        """Returns this node's note for an epoch, or b"", and its last verified epoch."""
        last, epoch = len(self.summaries), self.verified.get(number)
        if epoch is None:
            return b"", last
        note = sign_epoch(self._identity, number, epoch.summary, epoch.root, epoch.index, self.runs)
        is_agreed = self._store.short_log_stage is ShortLogStage.AGREED
        return replace(note, unanimous=unanimous, allows_short_logs=is_agreed).encode(), last

    def catch_up(
        self, applied_index: int, archived: int, on_progress: Callable[[int, int], None], rest: Rest
    ) -> None:
        """Verifies the epochs up to number `archived` that end before an applied block.

        Raises:
            ArchiveUnavailableError: The archive lacks the files that this node has computed.
            EpochMismatchError: The rebuilt log differs from the one that this node has applied.
        """
        while True:
            if self._unverified is not None:
                if self._unverified[0].number > archived:
                    return
                self._verify(*self._unverified, rest)
                self._unverified = None
            builder = self._builder = self._builder or self._resume()
            entries = self._store.entries(self._next_index, applied_index + 1, SEALED_AT_ONCE_BYTES)
            if self._next_index > applied_index or not entries:
                return
            for entry in entries:
                self._unverified = self._add(builder, entry, rest)
                if self._unverified is not None:
                    break
                rest()
            on_progress(self._next_index - 1, applied_index)

    def _resume(self) -> EpochBuilder:
        epochs = Epochs(self._files.read, [*self.summaries])
        number, genesis = epochs.newest_snapshot(), self._identity.genesis
        builder = self._files.checked(
            lambda: EpochBuilder(genesis, epochs.snapshot(number) if number else None, keep=False)
        )
        index = index_of_block(builder.blocks, self.runs, is_restored=self.is_restored)
        self._next_index, self._lowest_cited = index + 1, MAX_U64
        return builder

    def _add(
        self, builder: EpochBuilder, entry: LogEntry, rest: Rest
    ) -> tuple[Built, VerifiedEpoch] | None:
        """Adds an entry, and returns the epoch that ends before it, if any."""
        ended = None
        if not self.runs or entry.term > self.runs[-1][1]:
            self.runs += ((entry.index, entry.term),)
        first = next(first for first, term in reversed(self.runs) if term <= entry.term)
        # Epochs have no Raft indexes, so the runs must say exactly which entries are empty.
        if bool(entry.payload) == (
            entry.index == first and (entry.term > 1 or not self.is_restored)
        ):
            raise EpochMismatchError(
                f"the Raft terms do not say whether entry {entry.index} is empty"
            )
        if block := entry.payload:
            citations = load_citations(self._store, block, self._store.cited_row)
            self._builder = None  # unusable if the following fails
            if (built := builder.cut_before(block, rest)) is not None:
                epoch = VerifiedEpoch(
                    built.summary, built.root, entry.index - 1, self._lowest_cited
                )
                ended, self._lowest_cited = (built, epoch), MAX_U64
            builder.add(block, citations)
            self._builder, self.next_sequence = builder, builder.next_sequence
            self.snapshot_bytes = builder.snapshot_bytes
            if citations:
                lowest = memoryview(cited_sequences(block)).cast("Q")[0]
                self._lowest_cited = min(self._lowest_cited, lowest)
        self._next_index = entry.index + 1
        return ended

    def _verify(self, built: Built, epoch: VerifiedEpoch, rest: Rest) -> None:
        number, summary = built.number, built.summary
        if number <= len(self.summaries):  # before a restart
            if summary != self.summaries[number - 1]:
                raise EpochMismatchError(
                    f"epoch {number} differs from the one that this node signed"
                )
            return
        if merkle_tiles.root(self._store.tree_hashes, summary.tree_size) != built.root:
            raise EpochMismatchError(f"epoch {number} differs from this node's log tree")
        try:
            self._files.read_back(epoch_path(number, summary.name), summary.name, rest)
            if summary.has_snapshot:
                name = built.snapshot_name
                self._files.read_back(snapshot_path(number, name), name, rest)
        except ArchiveUnavailableError as error:
            raise ArchiveUnavailableError(
                f"this node does not sign epoch {number}: {error}"
            ) from error
        self._store.write_verified_epoch(number, epoch.encode())
        self.verified[number] = epoch
        self.summaries.append(summary)
        _log.info("epoch verified", epoch=number, next_sequence=summary.next_sequence)
