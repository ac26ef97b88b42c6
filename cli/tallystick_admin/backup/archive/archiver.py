"""Turns the committed log files of a backup into epochs, which also audits the log.

An epoch is listed in the manifest only after its files have been read back. Log files leave the
manifest only after the archiver's own kernel has reached a root that nodes signed. An interruption
at any point therefore loses nothing, and the next run resumes at the newest snapshot.

That replay can take thousands of reads, so a failed read does not restart it, and storing an epoch
is tried several times.

Ending an epoch takes time in proportion to the state, which can be minutes. Another thread does
that, so that the caller can go on copying log. Only the caller's thread changes the manifest.
"""

import math
import os
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import CancelledError, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from typing import IO, Final, ParamSpec, TypeVar, cast

from tallystick_core import BlockError

from tallystick_admin.backup.archive.files import (
    Backup,
    BackupError,
    LastEpoch,
    blocks_from,
    parts_from,
)
from tallystick_admin.backup.archive.log_files import JoinedFiles
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.audit.epoch_replay import EpochReplay
from tallystick_admin.backup.audit.replay import FileBlocks
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.epochs.boundaries import NO_NAME
from tallystick_node.epochs.builder import Built
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.table_file import TableFile
from tallystick_node.object_store.storage import StorageError

_P = ParamSpec("_P")
_T = TypeVar("_T")
# If one request in a hundred fails, an epoch with a thousand requests is then still stored.
_STORE_ATTEMPTS: Final = 3
_POLL_S: Final = 0.1


class Archiver:
    """Builds the epochs of a backup in format 3. It keeps its kernel between calls."""

    _writer: BackupWriter

    def __init__(self, backup: Backup, *, threads: int = 1) -> None:
        self._backup, self._threads = backup, threads
        self._replay: EpochReplay | None = None
        self._steps: Generator[None, None, None] | None = None
        self._is_applying = False  # an error then leaves the replay unusable

    def catch_up(self, writer: BackupWriter, within_s: float = math.inf) -> bool:
        """Processes committed blocks for about `within_s`, and returns whether none are left.

        `writer` must have no uncommitted blocks.

        Raises:
            NodeError: A file is damaged, or the log violates the rules.
            OSError: A file cannot be written.
        """
        self._writer, backup, until_s = writer, self._backup, time.monotonic() + within_s
        try:
            with backup.reading():
                replay = self._resume()
                while self._steps or replay.builder.next_sequence < backup.contents.next_sequence:
                    self._steps = self._steps or self._process(replay)
                    for _ in self._steps:
                        if time.monotonic() >= until_s:
                            return False
                    self._steps = None
        except BaseException as error:
            if isinstance(error, StorageError | OSError) and not self._is_applying:
                self._steps = None
            else:
                self.close()
            raise
        return True

    def close(self) -> None:
        """Discards the open epoch, which the next call builds again."""
        for each in (self._steps, self._replay):
            with suppress(OSError):  # on a full disk, closing a temporary file fails too
                if each is not None:
                    each.close()
        self._steps = self._replay = None
        self._is_applying = False

    def _resume(self) -> EpochReplay:
        backup, epochs, replay = self._backup, self._backup.epochs, self._replay
        # Another process may have written to the backup, or replaced it with an older copy.
        if (
            replay is None
            or replay.epochs.end != epochs.end
            or replay.builder.next_sequence > backup.contents.next_sequence
        ):
            self.close()
            start = epochs.newest_snapshot()
            replay = EpochReplay(backup.genesis, epochs, start, self._list, keep=True)
            self._replay = replay
        return replay

    def _process(self, replay: EpochReplay) -> Generator[None, None, None]:
        """Executes the blocks that are committed now, yielding whenever it could pause."""
        backup, contents, builder = self._backup, self._backup.contents, replay.builder
        try:
            for block in replay.epochs.blocks_after(builder.blocks):
                yield from self._apply(replay, block)
            for part in parts_from(contents.parts, builder.next_sequence):
                backup.verify(part)
                with closing(JoinedFiles(backup, [part])) as joined:
                    for block in blocks_from(FileBlocks(joined), builder.next_sequence):
                        yield from self._apply(replay, block)
        except BlockError as error:
            raise BackupError(f"invalid block {builder.blocks + 1:,}: {error}") from error
        found = (builder.next_sequence, replay.kernel.status().tree_root)
        if found != (contents.next_sequence, contents.tree.root()):
            raise BackupError(
                f"the audit failed: the log up to record {contents.next_sequence - 1:,} does not "
                "give the results that nodes signed"
            )
        self._drop_covered_files(replay.epochs.end.next_sequence)

    def _apply(self, replay: EpochReplay, block: bytes) -> Generator[None, None, None]:
        """Executes a block, after ending the open epoch if the block starts the next one.

        It yields wherever `catch_up` may pause. An exception leaves `_is_applying` set on purpose:
        the replay is then half updated, and `catch_up` must discard it.
        """
        self._is_applying = True
        if replay.builder.ends_before(block):
            yield from self._end_epoch(replay, block)
        replay.apply(block, self._threads)
        self._is_applying = False
        yield

    def _end_epoch(self, replay: EpochReplay, block: bytes) -> Generator[None, None, None]:
        """Builds and uploads the epoch before `block` on another thread, yielding meanwhile."""
        is_closed = threading.Event()

        def stop_if_closed() -> None:
            if is_closed.is_set():
                raise CancelledError

        def build_and_upload() -> Built | None:
            built = replay.builder.cut_before(block, stop_if_closed)
            # A replay from the newest snapshot also rebuilds epochs that are already stored.
            # `add_epoch` only compares those.
            if built is not None and self._is_unlisted(built):
                with ExitStack() as on_error:
                    on_error.callback(built.close)
                    _check_invariants(replay, built)
                    self._upload(built, stop_if_closed)
                    on_error.pop_all()
            return built

        with ThreadPoolExecutor(1, "epoch") as thread:
            try:
                job = thread.submit(build_and_upload)
                while not wait([job], _POLL_S).done:
                    yield
            finally:
                # If the generator is closed early, this cancels the job, which `with` waits for.
                is_closed.set()
        if built := job.result():
            replay.add_epoch(built)

    def _is_unlisted(self, built: Built) -> bool:
        last = self._backup.contents.epoch
        return last is not None and built.number > last.number

    def _upload(self, built: Built, after_chunk: Callable[[], None]) -> None:
        """Stores an epoch's files and reads them back. `after_chunk` may raise to cancel that.

        This needs no lock: a file is named after its content, and counts only once the manifest
        lists it.
        """
        storage = self._backup.storage
        # In the order of `built.files`. An epoch without a snapshot has `NO_NAME` in its place.
        names = [each for each in (built.snapshot_name, built.summary.name) if each != NO_NAME]
        for (path, file), name in zip(built.files, names, strict=True):
            _retrying(storage.put_file)(path, cast("IO[bytes]", _Interruptible(file, after_chunk)))
            for _ in TableFile(_retrying(storage.read_range), path, name).scrub():
                after_chunk()

    def _list(self, built: Built) -> None:
        """Adds an uploaded epoch to the manifest, and to the `epochs` of the backup and the replay.

        It skips an epoch that is already listed, which the replay has only rebuilt on its way from
        the newest snapshot.
        """
        backup, replay, last = self._backup, self._replay, self._backup.contents.epoch
        if replay is None or last is None or built.number <= last.number:
            return
        size_bytes = last.size_bytes + sum(file.seek(0, os.SEEK_END) for _, file in built.files)
        epoch = LastEpoch(built.number, built.summary.name.hex(), size_bytes)
        self._writer.amend(replace(backup.contents, epoch=epoch))
        summaries = [*replay.builder.summaries]
        replay.epochs = backup.epochs = Epochs(backup.storage.read_range, summaries)

    def _drop_covered_files(self, next_sequence: int) -> None:
        contents = self._backup.contents
        parts = parts_from(contents.parts, next_sequence)
        if dropped := contents.parts[: len(contents.parts) - len(parts)]:
            retired = tuple(each.slot for each in dropped if each.slot)
            self._writer.amend(replace(contents, parts=parts, retired=retired))


class _Interruptible:
    """A file that calls `check` before each read, so that an exception can end a long upload."""

    def __init__(self, file: IO[bytes], check: Callable[[], None]) -> None:
        self._file, self._check = file, check
        self.seek = file.seek

    def read(self, size: int = -1) -> bytes:
        self._check()
        return self._file.read(size)


def _check_invariants(replay: EpochReplay, built: Built) -> None:
    """Reads the whole state, so it does that only daily, and before a state is stored."""
    days = {each.next_timestamp_ns // DAY_NS for each in (replay.epochs.end, built.summary)}
    is_due = built.summary.has_snapshot or len(days) > 1
    if is_due and (broken := replay.kernel.verify_invariants()):
        raise BackupError(f"the audit failed after epoch {built.number}: {broken[0]}")


def _retrying(request: Callable[_P, _T]) -> Callable[_P, _T]:
    """Wraps a request so that it is retried after a `StorageError`. The last error is raised."""

    def attempt(*args: _P.args, **kwargs: _P.kwargs) -> _T:
        for _ in range(_STORE_ATTEMPTS - 1):
            with suppress(StorageError):
                return request(*args, **kwargs)
        return request(*args, **kwargs)

    return attempt
