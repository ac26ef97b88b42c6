"""A thread pool that callers share fairly.

Reading the log takes milliseconds, so it runs on a few threads. Parties are served round-robin
(`FairQueue`), so one that sends a thousand requests delays only itself.

In a pool with `Batching`, a thread that finishes a job takes the next one in turn, until the batch
must end or a job fails. The results then return to the event loop together. A job joins a batch
only when it starts. So a slow job delays only the results of the jobs just before it, by its own
duration, and waiting jobs go to the other threads.

A job that needs the archive is repeated on other threads, so that it delays only similar jobs.

A party is a principal, or the host of an unauthenticated caller.
"""

import asyncio
import math
import threading
from collections.abc import Callable, Hashable
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, TypeVar

from tallystick_node.archive_jobs import DAEMON_THREADS, ArchiveJob
from tallystick_node.errors import ArchiveBusyError, ArchiveNeededError, ArchiveUnavailableError
from tallystick_node.fair_queue import FairQueue
from tallystick_node.limits import ARCHIVE_READERS, ARCHIVE_WAIT_S, PAGE_BATCH_PAUSE_S, PAGE_BATCH_S

_Answer = TypeVar("_Answer")


class Batching:
    """Decides when a batch ends: after `PAGE_BATCH_S`, or at once while payments arrive.

    `log_index` returns the index of the log's last entry. Threads share this object without a lock,
    because a race changes only the length of a batch.
    """

    def __init__(self, monotonic_s: Callable[[], float], log_index: Callable[[], int]) -> None:
        self.monotonic_s = monotonic_s
        self._log_index = log_index
        self._seen_index = log_index()
        self._paused_until_s = -math.inf

    def may_continue(self, started_s: float) -> bool:
        now_s, index = self.monotonic_s(), self._log_index()
        if index != self._seen_index:
            self._seen_index, self._paused_until_s = index, now_s + PAGE_BATCH_PAUSE_S
        return self._paused_until_s <= now_s < started_s + PAGE_BATCH_S


class FairThreadPool:
    """A thread pool that serves callers round-robin.

    Use only on the event loop.
    """

    def __init__(self, threads: int, name: str, batching: Batching | None = None) -> None:
        self._local = _Threads(ThreadPoolExecutor(threads, name), threads, batching)
        self._archive = _Threads(DAEMON_THREADS, ARCHIVE_READERS)

    async def run(self, party: Hashable, work: Callable[[], _Answer]) -> _Answer:
        """Runs `work` on a thread when it is the turn of `party`, and returns the result.

        Work that reads old log must be thread-safe, and may run twice.

        Raises:
            ArchiveUnavailableError: The work needs the archive, and has failed or taken longer than
                a client waits. It is an `ArchiveBusyError` if other work has just succeeded.
        """
        with suppress(ArchiveNeededError):
            return await self._local.run(party, work)
        if not self._archive.is_stuck:  # otherwise its queue would only grow
            with suppress(TimeoutError):
                async with asyncio.timeout(ARCHIVE_WAIT_S):
                    return await ArchiveJob(work).run(partial(self._archive.run, party))
        if self._archive.has_succeeded_within(ARCHIVE_WAIT_S):
            raise ArchiveBusyError(f"the archive was busy for {ARCHIVE_WAIT_S:g} s")
        raise _no_response_error(ARCHIVE_WAIT_S)

    async def run_in_background(
        self, party: Hashable, work: Callable[[], _Answer], timeout_s: float
    ) -> _Answer:
        """Like `run`, but `timeout_s` starts only when the work has a thread.

        A burst of such jobs therefore finishes, however long its queue is. The caller must limit
        their number.
        """
        with suppress(ArchiveNeededError):
            return await self._local.run(party, work)
        # Fail at once if all archive threads run abandoned jobs, unless a job has just succeeded.
        # In that case the archive is only busy, with a burst whose callers have given up.
        if not self._archive.is_stuck or self._archive.has_succeeded_within(ARCHIVE_WAIT_S):
            timeout = asyncio.timeout(None)

            def start_timeout() -> None:
                timeout.reschedule(asyncio.get_running_loop().time() + timeout_s)

            with suppress(TimeoutError):
                async with timeout:
                    start = partial(self._archive.run, party, on_start=start_timeout)
                    return await ArchiveJob(work).run(start)
        raise _no_response_error(timeout_s)

    def close(self) -> None:
        """Cancels the queued jobs, and waits for the running ones that do not read the archive."""
        self._archive.close()
        self._local.close()


def _no_response_error(timeout_s: float) -> ArchiveUnavailableError:
    return ArchiveUnavailableError(f"the archive did not respond within {timeout_s:g} s")


class _Job(NamedTuple):
    work: Callable[[], Any]
    result: asyncio.Future[Any]
    on_start: Callable[[], None]


class _Threads:
    def __init__(self, executor: Executor, count: int, batching: Batching | None = None) -> None:
        self._executor = executor
        self._count = count
        self._batching = batching
        self._running: set[asyncio.Future[Any]] = set()  # the first job of each batch
        self._queue: FairQueue[_Job] = FairQueue(1)
        self._queue_lock = threading.Lock()  # the threads take jobs too
        self._succeeded_s = -math.inf  # when a job last returned a result

    def has_succeeded_within(self, seconds: float) -> bool:
        return asyncio.get_running_loop().time() - self._succeeded_s < seconds

    @property
    def is_stuck(self) -> bool:
        """Whether each thread runs a job whose caller has given up."""
        return sum(future.done() for future in self._running) == self._count

    async def run(
        self,
        party: Hashable,
        work: Callable[[], _Answer],
        on_start: Callable[[], None] = lambda: None,
    ) -> _Answer:
        future: asyncio.Future[_Answer] = asyncio.get_running_loop().create_future()
        with self._queue_lock:
            self._queue.push(party, _Job(work, future, on_start), 1)
        self._start_batches()
        return await future

    def close(self) -> None:
        with self._queue_lock:
            waiting = self._queue.drain()
        for job in waiting:
            job.result.cancel()
        self._executor.shutdown(wait=True, cancel_futures=True)

    def _next_job(self) -> _Job | None:
        with self._queue_lock:
            while (found := self._queue.pop_fitting(1)) is not None:
                if not found[1].result.done():  # otherwise the caller was cancelled
                    return found[1]
        return None

    def _start_batches(self) -> None:
        while len(self._running) < self._count and (job := self._next_job()) is not None:
            job.on_start()  # only pools without batches use it
            self._running.add(job.result)
            jobs, answers = [job], list[object]()
            work = partial(self._run_batch, jobs, answers)
            task = asyncio.get_running_loop().run_in_executor(self._executor, work)
            task.add_done_callback(partial(self._on_batch_done, jobs, answers))

    def _run_batch(self, jobs: list[_Job], answers: list[object]) -> None:
        """Runs the one job in `jobs` and further waiting ones, and extends both lists.

        An exception belongs to the last job.
        """
        batching = self._batching
        started_s = batching.monotonic_s() if batching else 0
        answers.append(jobs[0].work())
        while (
            batching and batching.may_continue(started_s) and (job := self._next_job()) is not None
        ):
            jobs.append(job)
            answers.append(job.work())

    def _on_batch_done(
        self, jobs: list[_Job], answers: list[object], task: "asyncio.Future[None]"
    ) -> None:
        self._running.remove(jobs[0].result)
        for job, answer in zip(jobs, answers, strict=False):
            if not job.result.done():
                self._succeeded_s = asyncio.get_running_loop().time()
                job.result.set_result(answer)
        last = jobs[-1].result
        if task.cancelled():
            last.cancel()
        elif (error := task.exception()) is not None and not last.done():
            last.set_exception(error)
        self._start_batches()
