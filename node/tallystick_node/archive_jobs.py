"""Runs the work that may wait for the archive, on threads that nothing else needs.

A read that misses the local files raises `ArchiveNeededError` on any ordinary thread. The caller
can then repeat it as an `ArchiveJob`, in which the same read waits for the download. A slow archive
therefore never holds up a payment, Raft, or a read of recent log.
"""

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Executor, Future
from contextlib import contextmanager
from typing import Any, Final, Generic, TypeVar

from tallystick_node.errors import ArchiveUnavailableError
from tallystick_node.limits import MAX_PAGE_S

_T = TypeVar("_T")
_current: Final = threading.local()


class _DaemonThreads(Executor):
    """Runs each call on a thread that does not keep the process alive: a read may never return."""

    def submit(self, fn: Callable[..., _T], /, *args: object, **kwargs: object) -> Future[_T]:
        future = Future[_T]()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(fn(*args, **kwargs))
            except BaseException as error:  # noqa: BLE001 - the caller's
                future.set_exception(error)

        threading.Thread(target=run, name="archive", daemon=True).start()
        return future


DAEMON_THREADS: Final = _DaemonThreads()


def _start_thread(work: Callable[[], _T]) -> Awaitable[_T]:
    return asyncio.get_running_loop().run_in_executor(DAEMON_THREADS, work)


class ArchiveJob(Generic[_T]):
    """Blocking work that may read the archive."""

    def __init__(self, work: Callable[[], _T]) -> None:
        self._work = work
        self.is_busy = self._is_abandoned = False

    async def run(self, start: Callable[[Callable[[], _T]], Awaitable[_T]] = _start_thread) -> _T:
        """Returns the result of the work, for which `start` provides a thread.

        If cancelled, it waits only until the work is `idle`, where the work ends. The caller may
        then close the store.
        """
        try:
            return await start(self._call)
        finally:
            self._is_abandoned = True
            while self.is_busy:  # noqa: ASYNC110 - set by another thread, and rarely
                await asyncio.sleep(0.005)

    def _call(self) -> _T:
        _current.job, _current.started_s = self, time.monotonic()
        try:
            self.resume()
            return self._work()
        finally:
            _current.job, self.is_busy = None, False

    def resume(self) -> None:
        self.is_busy = True  # first, so that `run` either sees it or has set the other flag
        if self._is_abandoned:
            raise ArchiveUnavailableError("the read of the archive was abandoned")


def may_wait() -> bool:
    """Returns whether the caller runs in an `ArchiveJob`."""
    return getattr(_current, "job", None) is not None


def is_page_due() -> bool:
    """Returns whether the caller has waited so long for the archive that it should end its page."""
    return may_wait() and time.monotonic() - _current.started_s >= MAX_PAGE_S


@contextmanager
def idle() -> Iterator[None]:
    """Marks a wait that does not use the store, after which an abandoned job ends."""
    job: ArchiveJob[Any] | None = getattr(_current, "job", None)
    if job is None:
        yield
        return
    job.is_busy = False
    try:
        yield
    finally:
        job.resume()
