"""A thread pool that callers share fairly.

Reading the log takes milliseconds, so it runs on a few threads. Parties are served round-robin
(`FairQueue`), so one that sends a thousand requests delays only itself.

A job that needs the archive is repeated on other threads, so that it delays only similar jobs.

A party is a principal, or the host of an unauthenticated caller.
"""

import asyncio
from collections.abc import Callable, Hashable
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from tallystick_node.archive_jobs import DAEMON_THREADS, ArchiveJob
from tallystick_node.errors import ArchiveNeededError, ArchiveUnavailableError
from tallystick_node.fair_queue import FairQueue
from tallystick_node.limits import ARCHIVE_READERS, ARCHIVE_WAIT_S

_Answer = TypeVar("_Answer")


class FairThreadPool:
    """A thread pool that serves callers round-robin.

    Use only on the event loop.
    """

    def __init__(self, threads: int, name: str) -> None:
        self._local = _Threads(ThreadPoolExecutor(threads, name), threads)
        self._archive = _Threads(DAEMON_THREADS, ARCHIVE_READERS)

    async def run(self, party: Hashable, work: Callable[[], _Answer]) -> _Answer:
        """Runs `work` on a thread when it is the turn of `party`, and returns the result.

        Work that reads old log must be thread-safe, and may run twice.
        """
        with suppress(ArchiveNeededError):
            return await self._local.run(party, work)
        if not self._archive.is_stuck:  # otherwise its queue would only grow
            with suppress(TimeoutError):
                async with asyncio.timeout(ARCHIVE_WAIT_S):
                    return await ArchiveJob(work).run(partial(self._archive.run, party))
        raise ArchiveUnavailableError(f"the archive did not respond within {ARCHIVE_WAIT_S:g} s")

    def close(self) -> None:
        """Cancels the queued jobs, and waits for the running ones that do not read the archive."""
        self._archive.close()
        self._local.close()


class _Threads:
    def __init__(self, executor: Executor, count: int) -> None:
        self._executor = executor
        self._count = count
        self._running: set[asyncio.Future[Any]] = set()
        self._queue: FairQueue[tuple[Callable[[], Any], asyncio.Future[Any]]] = FairQueue(1)

    @property
    def is_stuck(self) -> bool:
        """Whether each thread runs a job whose caller has given up."""
        return sum(future.done() for future in self._running) == self._count

    async def run(self, party: Hashable, work: Callable[[], _Answer]) -> _Answer:
        future: asyncio.Future[_Answer] = asyncio.get_running_loop().create_future()
        self._queue.push(party, (work, future), 1)
        self._start_next_job()
        return await future

    def close(self) -> None:
        for _, future in self._queue.drain():
            future.cancel()
        self._executor.shutdown(wait=True, cancel_futures=True)

    def _start_next_job(self) -> None:
        while (
            len(self._running) < self._count and (found := self._queue.pop_fitting(1)) is not None
        ):
            work, future = found[1]
            if not future.done():  # otherwise the caller was cancelled
                self._running.add(future)
                task = asyncio.get_running_loop().run_in_executor(self._executor, work)
                task.add_done_callback(partial(self._on_job_done, future))

    def _on_job_done(self, future: "asyncio.Future[Any]", task: "asyncio.Future[Any]") -> None:
        self._running.remove(future)
        error = None if task.cancelled() else task.exception()
        if future.done():
            pass
        elif task.cancelled():
            future.cancel()
        elif error is not None:
            future.set_exception(error)
        else:
            future.set_result(task.result())
        self._start_next_job()
