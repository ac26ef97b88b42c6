"""Moves a node's base to a later snapshot, which deletes the log that it no longer has to keep.

Epochs between the two bases become local copies, and older copies go. An epoch leaves the node only
if all of this holds:

1. It ended `keep_days` before both the new base and the node's clock (`first_local_epoch`).
2. Each of its records that an entry after the base cites has a `cited` row. That includes entries
   which were not on disk yet when the move began.
3. The node has just read it back from the archive.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import structlog

from tallystick_node import limits
from tallystick_node.applying.cited_payments import keep_old_citations
from tallystick_node.archive.local_files import EpochFiles, Rest
from tallystick_node.archive.old_log import ArchivedLog, first_local_epoch
from tallystick_node.archive.signing import EpochSigner
from tallystick_node.epochs.boundaries import SnapshotRows
from tallystick_node.epochs.table_file import DamagedFileError
from tallystick_node.storage import Store

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class BaseMove:
    """The move of a store's base to that of `log`. `leaving` are the epochs that it deletes."""

    store: Store
    signer: EpochSigner
    log: ArchivedLog
    leaving: range

    @classmethod
    def plan(
        cls,
        store: Store,
        signer: EpochSigner,
        files: EpochFiles,
        *,
        signed: int,
        keep_days: int,
        now_ns: int,
    ) -> "BaseMove | None":
        """Returns the next move, given a signed epoch that the node has verified, or None."""
        number, first_local = (store.base.number, store.base.first_local) if store.base else (0, 1)
        proved = store.proved_until(store.last_index)
        later = [
            each
            for each in range(number + 1, signed - limits.EPOCHS_AFTER_BASE + 1)
            if signer.summaries[each - 1].has_snapshot and signer.verified[each].index <= proved
        ]
        near = [each for each in later if each <= number + limits.EPOCHS_A_MOVE]
        summaries = signer.summaries[: max(near or later[:1] or [number])]
        kept = max(first_local, first_local_epoch(summaries, keep_days, now_ns)) if summaries else 1
        if (len(summaries), kept) == (number, first_local):
            return None
        runs, is_restored = signer.runs, signer.is_restored
        log = ArchivedLog.ending_with(files, summaries, kept, runs, is_restored=is_restored)
        return cls(store, signer, log, range(first_local, kept))

    def finish(
        self, keep_excerpts: Callable[[], None], on_progress: Callable[[int, int], None], rest: Rest
    ) -> None:
        """Moves the base, once its files are local and `store.first_local_sequence` has risen.

        All blocks that the node accepted before that must be in the store, or discarded.
        """
        store, log = self.store, self.log
        if self.leaving:
            self._keep_citations(rest)
            with suppress(DamagedFileError, OSError):  # each round reports it
                keep_excerpts()
        tree = log.snapshot_rows(SnapshotRows.TREE)
        for done, (path, name) in enumerate(log.epoch_files(self.leaving.start, self.leaving.stop)):
            log.files.read_back(path, name, rest)
            on_progress(done + 1, len(self.leaving))
        store.move_base(log, log.runs, tree)
        for number in [each for each in self.signer.verified if each <= log.base.number]:
            del self.signer.verified[number]
        _log.info("base moved", epoch=log.base.number, first_local_epoch=log.base.first_local)

    def _keep_citations(self, rest: Rest) -> None:
        base, low = self.log.base, self.log.base.index + 1
        for number, epoch in self.signer.verified.items():
            if number > base.number:
                if epoch.lowest_cited < base.first_local_sequence:
                    keep_old_citations(self.store, low, epoch.index + 1, rest)
                low = epoch.index + 1
        keep_old_citations(self.store, low, self.store.last_index + 1, rest)


def tidy(store: Store, log: ArchivedLog, rest: Rest) -> None:
    """Removes the files and rows that a move of the base, or an install, has made unnecessary."""
    kept = [path for path, _ in log.local_files()]
    # Later files are downloads for the next base.
    for path in {each for each in log.files.paths() if each <= max(kept)} - {*kept}:
        log.files.remove(path)
    store.tidy(max(each.max_id_ms for each in log.epochs.summaries), rest)
