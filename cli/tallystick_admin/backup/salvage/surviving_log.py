"""Finds the intact blocks in a backup's files, without relying on its manifest.

A block can survive in an epoch whose other chunks are damaged, in a log file that the manifest no
longer lists or does not list yet, or on a node.
"""

import secrets
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import takewhile
from typing import Final

from tallystick_core import block_header, check_block

from tallystick_admin.backup.archive.files import blocks_from
from tallystick_admin.backup.archive.log_files import UnlistedFile
from tallystick_admin.backup.audit.epoch_replay import EpochReplay
from tallystick_admin.backup.audit.replay import AuditError, FileBlocks
from tallystick_admin.backup.salvage.surviving_files import SurvivingFiles
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.restore import Restoration
from tallystick_node.consensus.upgrade_check import is_unapproved_upgrade
from tallystick_node.epochs.boundaries import EpochRows, Summary
from tallystick_node.epochs.chain import Epochs, read_summary
from tallystick_node.epochs.evidence import FileKind, files_of_kind
from tallystick_node.epochs.table_file import DamagedFileError, TableFile

Fetch = Callable[[int], Iterable[bytes]]
"""Yields the blocks that a node has from a sequence number on, until it fails or has no more."""

_SEED_BYTES: Final = 32


class SurvivingLog:
    """The blocks in `files` and on `nodes`, without those that the `restores` have discarded.

    Attributes:
        unreadable: The epochs whose damage has kept a block from reading a record that it cites.
    """

    def __init__(
        self,
        files: SurvivingFiles,
        genesis: Genesis,
        restores: Sequence[Restoration],
        nodes: Sequence[Fetch],
    ) -> None:
        self.files, self.genesis = files, genesis
        self.unreadable: set[int] = set()
        self._preferred: set[str] = set()
        self._restores, self._nodes = restores, nodes
        self._paths = [*files.names()]
        self._epoch_files: dict[int, dict[str, bytes]] = defaultdict(dict)  # newest first
        for number, name, path in files_of_kind(self._paths, FileKind.EPOCH):
            self._epoch_files[number][path] = name
        self._log_files = cache(self._find_log_files)
        self._on_no_node: set[int] = set()  # asking again would take another timeout
        self._ends: dict[str, int] = {}  # the next sequence number of each exhausted log file
        self._broken_off: dict[str, int] = {}  # the same for those that end with unreadable bytes

    def prefer(self, paths: Iterable[str]) -> None:
        """Reads these files first and whole, because they are known to have current log."""
        self._preferred.update(paths)
        self._ends.clear()
        self._log_files.cache_clear()

    def starts(self) -> Iterator[Epochs]:
        """Yields the chains that end with an intact snapshot, newest first, then the empty one."""
        for number, name, path in files_of_kind(self._paths, FileKind.SNAPSHOT):
            for summary in self._summaries(number):
                with suppress(DamagedFileError):
                    if self.files.find_intact(path, name):
                        chain = Epochs.load(self.files.read_range, number, summary.name)
                        if summary.has_snapshot and self.has_files(chain, number):
                            yield chain
        yield Epochs(self.files.read_range, [])

    def has_files(self, chain: Epochs, number: int) -> bool:
        """Returns whether an epoch and its snapshot, if any, are intact."""
        return self.files.find_intact(*chain.path(number)) and all(
            self.files.find_intact(*each) for each in chain.paths(number)
        )

    def end_of_epochs(self) -> int:
        """Returns the sequence number after the last epoch whose header is intact."""
        summaries = (each for number in self._epoch_files for each in self._summaries(number))
        return next(summaries, Summary()).next_sequence

    def end_of_log_files(self) -> int:
        """Returns the sequence number after the last intact block of the newest log file."""
        for _, path in self._log_files():
            return max(map(next_sequence, self._read_log_file(path)), default=1)
        return 1

    def file_that_breaks_off(self, sequence: int) -> str | None:
        """Returns a log file whose unreadable rest may start with this record."""
        paths = (path for path, end in self._broken_off.items() if end in {0, sequence})
        return min(paths, default=None)

    def may_have_blocks(self, chain: Epochs, number: int) -> bool:
        """Returns whether all of an epoch's blocks may survive.

        That is so if the files have them all, or if a node has the first block that the files lack.
        This replays nothing, and opens no other epoch.
        """
        sequence, end = (chain.summary(each).next_sequence for each in (number - 1, number))
        names, before = self._epoch_files.get(number, {}), 0
        # `sequence` is the first record not found yet, and `before` its value before the last pass.
        # One file may continue where another breaks off, so repeat until a pass finds nothing.
        while before < sequence < end:
            before = sequence
            for source in self._file_sources(names, before):
                for block in blocks_from(source, sequence):
                    if sequence >= end or block_header(block).first_sequence != sequence:
                        break
                    sequence = next_sequence(block)
        if sequence >= end:
            return True
        return any(next(iter(x), None) for x in self._node_sources(sequence, end))

    def blocks(self, replay: EpochReplay, fetch_until: int) -> Iterator[bytes]:
        """Yields each valid block that continues `replay`. The caller applies it before the next.

        Nodes are asked only for the records before `fetch_until`.
        """
        builder, is_next = replay.builder, partial(self._is_next, replay)
        sequence = 0
        while sequence < builder.next_sequence:
            sequence = builder.next_sequence
            for source in self._sources(len(builder.summaries) + 1, sequence, fetch_until):
                yield from takewhile(is_next, blocks_from(source, sequence))
                if builder.next_sequence > sequence:
                    break

    def _sources(self, epoch: int, sequence: int, fetch_until: int) -> Iterator[Iterable[bytes]]:
        """Yields the sources that may have the record after the known part of an epoch."""
        names = self._epoch_files.get(epoch + 1, {}) | self._epoch_files.get(epoch, {})
        yield from self._file_sources(names, sequence)
        yield from self._node_sources(sequence, fetch_until)

    def _file_sources(self, names: dict[str, bytes], sequence: int) -> Iterator[Iterable[bytes]]:
        """Yields the blocks of each epoch file in `names`, then of log files with `sequence`.

        Within each kind, the files that were passed to `prefer` come first. A log file is skipped
        if it starts after that record, or if `_ends` shows from an earlier read that it ends first.
        """
        for path in sorted(names, key=lambda each: each not in self._preferred):
            yield self._read_epoch(path, names[path])
        earlier = [path for first, path in self._log_files() if first <= sequence]
        slots = [path for path in earlier if path.startswith("open/")]
        # Files in log/ do not overlap, so only the newest, which comes first, can have the record.
        numbered = [path for path in earlier if path.startswith("log/")]
        for path in sorted(slots + numbered[:1], key=lambda each: each not in self._preferred):
            if sequence < self._ends.get(path, sequence + 1):
                yield self._read_log_file(path)

    def _node_sources(self, sequence: int, fetch_until: int) -> Iterator[Iterable[bytes]]:
        """Yields each node's blocks from `sequence` on that start before `fetch_until`.

        A caller that exhausts all sources has found the record on no node. `_on_no_node` remembers
        that, because asking again could take another timeout.
        """
        if sequence >= fetch_until or sequence in self._on_no_node:
            return
        for fetch in self._nodes:
            yield takewhile(lambda x: block_header(x).first_sequence < fetch_until, fetch(sequence))
        self._on_no_node.add(sequence)

    def _find_log_files(self) -> list[tuple[int, str]]:
        """Returns the first sequence number and path of each log file, newest first."""
        paths = (each for each in self._paths if each.startswith(("open/", "log/")))
        firsts = ((next(self._read_log_file(path), b""), path) for path in paths)
        found = [(block_header(block).first_sequence, path) for block, path in firsts if block]
        return sorted(found, reverse=True)

    def _summaries(self, number: int) -> Iterator[Summary]:
        for path, name in self._epoch_files.get(number, {}).items():
            self.files.find_intact(path, name)
            with suppress(DamagedFileError):
                end = read_summary(self.files.read_range, number, name)
                if self._is_current(path, end.next_sequence - 1, end.next_timestamp_ns - 1):
                    yield end

    def _read_epoch(self, path: str, name: bytes) -> Iterator[bytes]:
        self.files.find_intact(path, name)
        with suppress(DamagedFileError):
            rows = TableFile(self.files.read_range, path, name).rows(EpochRows.BLOCKS)
            yield from self._current_blocks(path, (block for _, block in rows))

    def _read_log_file(self, path: str) -> Iterator[bytes]:
        end = 0
        with suppress(FileNotFoundError), self.files.open(path) as file:
            log = UnlistedFile(file, path)
            with suppress(AuditError, ValueError):
                for block in self._current_blocks(path, FileBlocks(log)):
                    yield block
                    end = next_sequence(block)
            if log.has_met_damage:
                self._broken_off[path] = end
        self._ends[path] = end

    def _current_blocks(self, path: str, blocks: Iterable[bytes]) -> Iterator[bytes]:
        for block in blocks:
            header = block_header(block)
            if not self._is_current(path, header.first_sequence, header.timestamp_ns):
                return
            yield block

    def _is_current(self, path: str, sequence: int, time_ns: int) -> bool:
        """Returns False for a record that follows a restore point, but precedes its decision."""
        return path in self._preferred or not any(
            sequence > each.last_sequence and time_ns < each.time_ns for each in self._restores
        )

    def _is_next(self, replay: EpochReplay, block: bytes) -> bool:
        """Returns whether a block is valid at the end of `replay`, and cites only intact log."""
        genesis, status = self.genesis, replay.kernel.status()
        check = check_block(
            block,
            ledger_id=genesis.ledger_id,
            max_lifetime_ns=genesis.max_lifetime_ns,
            next_sequence=status.next_sequence,
            min_timestamp_ns=status.min_next_timestamp_ns,
            rules_version=status.log_version if replay.blocks else status.rules_version,
            operators=genesis.operators,
            operator_quorum=genesis.operator_quorum,
            seed=secrets.token_bytes(_SEED_BYTES),
        )
        if check.code or is_unapproved_upgrade(replay.kernel, block):
            return False
        try:
            replay.citations(block)
        except DamagedFileError as error:
            self.unreadable.update(x for x, _, _ in files_of_kind([error.path], FileKind.EPOCH))
            return False
        return True


def next_sequence(block: bytes) -> int:
    """Returns the sequence number after a block's last record."""
    header = block_header(block)
    return header.first_sequence + header.record_count
