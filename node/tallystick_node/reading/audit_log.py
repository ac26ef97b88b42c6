"""Who read what with an AUDIT key: each node keeps a trail of the answers that it gave.

Theory of operation
-------------------
An AUDIT key reads everybody's figures. Before an answer to one leaves, `note` has queued what it
was; a worker writes what has gathered into `reads.sqlite` (storage/audit_log.py) with one sync, at
most once in `TRAIL_INTERVAL_S`. So reading costs no sync, and a crash loses the reads of that time.

What cannot be written is not answered: with a full disk, or a file that fails, `note` raises, and
the key has to ask another node. What was queued before stays queued, and is written as soon as that
works. A damaged file is set aside, and a new one begins, which says from when on it is complete.

Questions about the trail wait for the same worker. So they find every read that was noted before.
"""

import asyncio
import sqlite3
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

import structlog

from tallystick_node.environment import THIS_MACHINE, Environment
from tallystick_node.errors import UntracedError
from tallystick_node.limits import MAX_UNWRITTEN_READS, TRAIL_INTERVAL_S
from tallystick_node.storage.audit_log import AuditLogFile, AuditLogPage, AuditRead, Wanted

TRAIL_FILE: Final = "reads.sqlite"
_DAMAGED: Final = ".damaged"

_Answer = TypeVar("_Answer")

_log = structlog.get_logger(__name__)


def _settle(answer: "asyncio.Future[_Answer]", found: _Answer) -> None:
    if not answer.done():  # else its caller has gone away
        answer.set_result(found)


class AuditLog:
    """The trail of one node. `note`, `page` and `stop` belong to the event loop."""

    def __init__(
        self, path: Path, has_room: Callable[[], bool], machine: Environment = THIS_MACHINE
    ) -> None:
        """Makes it.

        Args:
            path: Of its file, which is made where there is none.
            has_room: Whether the disk has room, by the last look at it.
            machine: For a worker.
        """
        self._path = path
        self._has_room = has_room
        self._unwritten: list[AuditRead] = []
        self._is_due = False  # that they are written
        self._file: AuditLogFile | None = None
        self._trouble = ""  # why they cannot be
        self._loop = asyncio.get_running_loop()
        self._worker = machine.worker("read trail")
        self._worker.put(self._write)  # makes the file: the trail is complete from now on

    def note(self, read: AuditRead) -> None:
        """Queues a read to be written.

        Raises:
            UntracedError: It could not be written now; the caller must not get its answer.
        """
        trouble = self._trouble
        if not trouble and not self._has_room():
            trouble = "its disk is full"
        elif not trouble and len(self._unwritten) >= MAX_UNWRITTEN_READS:
            trouble = "too many reads wait to be noted"
        if trouble:
            raise UntracedError(
                "this node cannot note what is read with AUDIT keys, so it answers none: "
                f"{trouble}; ask another node"
            )
        self._unwritten.append(read)
        self._write_soon()

    async def page(self, wanted: Wanted) -> AuditLogPage:
        """Returns reads of the trail, among them all that were noted before.

        Raises:
            UntracedError: The file cannot be read.
        """
        answer: asyncio.Future[AuditLogPage | UntracedError] = self._loop.create_future()
        self._worker.put(self._find, wanted, answer)
        found = await answer
        if isinstance(found, UntracedError):
            raise found
        return found

    async def stop(self) -> None:
        """Writes what is queued."""
        self._worker.put(self._close)
        await self._worker.stop()

    def _write_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.call_later(TRAIL_INTERVAL_S, self._worker.put, self._write)

    # -- the worker ------------------------------------------------------------------------------

    def _find(self, wanted: Wanted, answer: "asyncio.Future[AuditLogPage | UntracedError]") -> None:
        self._write()
        try:
            found: AuditLogPage | UntracedError = self._try(lambda file: file.page(wanted))
        except UntracedError as error:
            found = error
        self._worker.tell(_settle, answer, found)

    def _close(self) -> None:
        self._write()
        if self._unwritten:
            _log.error("reads with AUDIT keys are lost", count=len(self._unwritten))
        if self._file is not None:
            self._file.close()

    def _write(self) -> None:
        """Writes what has gathered; tries again later if that does not work now."""
        self._is_due = False
        reads = self._unwritten.copy()
        try:
            self._try(lambda file: file.append(reads))
        except UntracedError as error:
            if not self._trouble:
                _log.error(
                    "reads with AUDIT keys cannot be noted: none are answered", why=str(error)
                )
            self._trouble = str(error)
            self._worker.tell(self._write_soon)
            return
        del self._unwritten[: len(reads)]
        if self._trouble:
            _log.warning("reads with AUDIT keys are noted and answered again")
        self._trouble = ""

    def _try(self, work: Callable[[AuditLogFile], _Answer]) -> _Answer:
        """Does something with the file, which is opened first where it is not open.

        Raises:
            UntracedError: It did not work.
        """
        try:
            if self._file is None:
                self._file = AuditLogFile(self._path, time.time_ns())
            return work(self._file)
        except (sqlite3.Error, OSError) as error:
            if type(error) is sqlite3.DatabaseError:  # not one of its kinds, such as a full disk
                self._set_aside(error)
            raise UntracedError(f"{self._path.name}: {error}") from error

    def _set_aside(self, error: Exception) -> None:
        """Keeps a damaged file under another name, so that the next attempt begins a new one."""
        if self._file is not None:
            self._file.close()
            self._file = None
        kept = self._path.with_name(self._path.name + _DAMAGED)
        with suppress(OSError):  # then the next attempt fails as this one did
            self._path.replace(kept)
            for suffix in ("-wal", "-shm"):
                self._path.with_name(self._path.name + suffix).unlink(missing_ok=True)
        _log.error(
            "the trail of reads is damaged: a new one begins", kept=str(kept), why=str(error)
        )
