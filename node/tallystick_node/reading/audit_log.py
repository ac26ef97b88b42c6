"""The audit log, which records the reads made with AUDIT keys.

An AUDIT key can read everyone's data, so each node logs the requests that it serves for one.
`append` queues the entry before the response is sent. A worker writes the queue to `reads.sqlite`
(storage/audit_log.py) with one fsync, at most once per `TRAIL_INTERVAL_S`. Reads thus never wait
for an fsync, and a crash loses at most that interval.

A read that cannot be logged is not served. If the disk is full or the file fails, `append` raises
and the client must use another node. Entries that are already queued are written as soon as
possible. A corrupt file is renamed, and the new file records the time from which it is complete.

Queries run on the same worker, so they see every entry queued before them.
"""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

import structlog

from tallystick_node.environment import THIS_MACHINE, Environment
from tallystick_node.errors import AuditLogError
from tallystick_node.limits import MAX_UNWRITTEN_READS, TRAIL_INTERVAL_S
from tallystick_node.storage.audit_log import AuditLogFile, AuditLogPage, AuditLogQuery, AuditRead

TRAIL_FILE: Final = "reads.sqlite"
_DAMAGED: Final = ".damaged"

_Answer = TypeVar("_Answer")

_log = structlog.get_logger(__name__)


def _resolve_future(answer: "asyncio.Future[_Answer]", found: _Answer) -> None:
    if not answer.done():  # otherwise the caller was cancelled
        answer.set_result(found)


class AuditLog:
    """Buffers audit log entries and writes them to SQLite on a worker thread.

    Call `append`, `page` and `stop` on the event loop.
    """

    def __init__(
        self, path: Path, has_room: Callable[[int], bool], environment: Environment = THIS_MACHINE
    ) -> None:
        """Opens or creates the file at `path` in the background.

        `has_room` returns whether the disk has room for entries of a size in bytes.
        """
        self._path = path
        self._has_room = has_room
        self._unwritten: list[AuditRead] = []
        # Totals of `max_disk_bytes`. The event loop adds to the first, and the worker to the other.
        self._queued_bytes = self._written_bytes = 0
        self._is_due = False  # whether a write is scheduled
        self._file: AuditLogFile | None = None
        self._trouble = ""  # the reason that writes are failing, if any
        self._loop = asyncio.get_running_loop()
        self._worker = environment.worker("read trail")
        self._worker.put(self._write)  # creates the file: the log is complete from now on

    def append(self, read: AuditRead) -> None:
        """Queues an entry for writing.

        Raises:
            AuditLogError: The audit log is not writable, so the response must not be sent.
        """
        trouble, queued_bytes = self._trouble, self._queued_bytes + read.max_disk_bytes
        if not trouble and not self._has_room(queued_bytes - self._written_bytes):
            trouble = "its disk is full"
        elif not trouble and len(self._unwritten) >= MAX_UNWRITTEN_READS:
            trouble = "too many entries are waiting to be written"
        if trouble:
            raise AuditLogError(
                "this node cannot write its audit log, so it rejects reads with AUDIT keys: "
                f"{trouble}; try another node"
            )
        self._queued_bytes = queued_bytes
        self._unwritten.append(read)
        self._write_soon()

    async def page(self, wanted: AuditLogQuery) -> AuditLogPage:
        """Returns a page of matching entries, including those not yet written.

        Raises:
            AuditLogError: The file cannot be read.
        """
        answer: asyncio.Future[AuditLogPage | AuditLogError] = self._loop.create_future()
        self._worker.put(self._find, wanted, answer)
        found = await answer
        if isinstance(found, AuditLogError):
            raise found
        return found

    async def stop(self) -> None:
        """Writes the remaining entries and closes the file."""
        self._worker.put(self._close)
        await self._worker.stop()

    def _write_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.call_later(TRAIL_INTERVAL_S, self._worker.put, self._write)

    # -- the worker ------------------------------------------------------------------------------

    def _find(
        self, wanted: AuditLogQuery, answer: "asyncio.Future[AuditLogPage | AuditLogError]"
    ) -> None:
        self._write()
        try:
            found: AuditLogPage | AuditLogError = self._run_on_file(lambda file: file.page(wanted))
        except AuditLogError as error:
            found = error
        self._worker.post_callback(_resolve_future, answer, found)

    def _close(self) -> None:
        self._write()
        if self._unwritten:
            _log.error("audit log entries were lost", count=len(self._unwritten))
        if self._file is not None:
            self._file.close()

    def _write(self) -> None:
        """Writes the buffered entries, and schedules a retry on failure."""
        self._is_due = False
        reads = self._unwritten.copy()
        try:
            self._run_on_file(lambda file: file.append(reads))
        except AuditLogError as error:
            if not self._trouble:
                _log.error(
                    "cannot write the audit log: rejecting reads with AUDIT keys", why=str(error)
                )
            self._trouble = str(error)
            self._worker.post_callback(self._write_soon)
            return
        del self._unwritten[: len(reads)]
        self._written_bytes += sum(each.max_disk_bytes for each in reads)
        if self._trouble:
            _log.warning("the audit log is writable again: serving reads with AUDIT keys")
        self._trouble = ""

    def _run_on_file(self, work: Callable[[AuditLogFile], _Answer]) -> _Answer:
        """Runs `work` on the file, opening it first if necessary.

        Raises:
            AuditLogError: A storage error occurred.
        """
        try:
            if self._file is None:
                self._file = AuditLogFile(self._path, THIS_MACHINE.clock_ns())
            return work(self._file)
        except Exception as error:  # any that reached the worker would stop the node
            # corruption, not a subclass such as a full disk
            if type(error) is sqlite3.DatabaseError:
                self._quarantine_file(error)
            raise AuditLogError(f"{self._path.name}: {error}") from error

    def _quarantine_file(self, error: Exception) -> None:
        """Renames a corrupt file, so that a new one is created."""
        if self._file is not None:
            self._file.close()
            self._file = None
        kept = self._path.with_name(self._path.name + _DAMAGED)
        with suppress(OSError):  # on failure, the next attempt hits the same error
            self._path.replace(kept)
            for suffix in ("-wal", "-shm"):
                self._path.with_name(self._path.name + suffix).unlink(missing_ok=True)
        _log.error(
            "the audit log of reads is damaged: starting a new one", kept=str(kept), why=str(error)
        )
