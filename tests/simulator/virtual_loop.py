"""A deterministic event loop with virtual time and processes that can be paused or killed.

There is no external input, so the same calls always give the same run. Timers for the same instant
fire in creation order, which asyncio does not guarantee. `run_in_executor` jobs run on the same
thread after a short delay.

A `Process` is all tasks, timers and callbacks started in its context. A paused process does nothing
until it resumes and then runs everything that was due, as after SIGSTOP. An ended process never
runs again, not even cleanup, as after SIGKILL.

asyncio would only log an error that is never awaited. Here `pass_time` raises it.
"""

import asyncio
import heapq
import math
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from typing import Any, Final, TypeVar

Result = TypeVar("Result")

# The simulated duration of an executor job.
_THREAD_S: Final = 0.0002

_PROCESS: ContextVar["Process | None"] = ContextVar("process", default=None)


class ProcessEndedError(BaseException):
    """Unwinds the stack of a process that exits by itself."""


class Process:
    """A group of tasks, timers and callbacks that pause and end together."""

    def __init__(self, loop: "VirtualLoop", name: str) -> None:
        self.name = name
        self.has_ended = False
        self._loop = loop
        self._is_paused = False
        self._held: list[asyncio.Handle] = []
        self._tasks: list[asyncio.Task[Any]] = []
        self._context = copy_context()
        self._context.run(_PROCESS.set, self)

    @staticmethod
    def current() -> "Process | None":
        """Returns the process whose code is running, if any."""
        return _PROCESS.get()

    @property
    def context(self) -> Context:
        """A new context for starting work in this process."""
        return self._context.copy()

    @property
    def is_paused(self) -> bool:
        return self._is_paused

    def call(self, work: Callable[..., object], *args: object) -> None:
        """Schedules a callback in this process. A paused process runs it on resuming."""
        self._loop.call_soon(work, *args, context=self.context)

    def pause(self) -> None:
        """Pauses the process until `resume`."""
        self._is_paused = True

    def resume(self) -> None:
        """Resumes the process and runs everything that fell due while it was paused."""
        self._is_paused = False
        self._loop.again(self._held)
        self._held = []

    def end(self) -> None:
        """Ends the process permanently."""
        self.has_ended = True
        self._held = []
        # Deferred, because the caller may be running in this process.
        self._loop.call_soon(self._forget, context=Context())

    def holds(self, handle: asyncio.Handle) -> bool:
        """Whether a handle must not run now. Saves it for later if the process is paused."""
        if self._is_paused and not self.has_ended:
            self._held.append(handle)
        return self._is_paused or self.has_ended

    def began(self, task: asyncio.Task[Any]) -> None:
        """Tracks a task, so that it ends with the process."""
        self._tasks.append(task)
        if len(self._tasks) > 1_000:
            self._tasks = [each for each in self._tasks if not each.done()]

    def _forget(self) -> None:
        """Closes the process's coroutines in a context where their cleanup has no effect."""
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task._log_destroy_pending = False  # type: ignore[attr-defined]
            if not task.done():
                with suppress(BaseException):  # ignore cleanup errors
                    self._context.run(task.get_coro().close)  # type: ignore[union-attr]


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop whose time advances only through `pass_time` and `finish`."""

    def __init__(self, start_s: float = 0.0) -> None:
        super().__init__()
        self._now_s = self._until_s = start_s
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._timer_count = 0
        self.skipped_ns = 0  # how far all wall clocks have jumped ahead
        self._error: BaseException | None = None
        self.set_task_factory(_make_task)
        self.set_exception_handler(VirtualLoop._failed)

    def time(self) -> float:
        """Returns the virtual time in seconds."""
        return self._now_s

    def pass_time(self, seconds: float) -> None:
        """Runs everything due within `seconds`. With 0, runs only what is ready now.

        Raises:
            BaseException: An unhandled error from a callback or a task that is never awaited.
        """
        self._until_s = self._now_s + seconds
        self.run_forever()
        error, self._error = self._error, None
        if error is not None:
            raise error

    def finish(self, work: Coroutine[Any, Any, Result], within_s: float = 60) -> Result:
        """Runs until `work` is done, advancing time as needed.

        Raises:
            TimeoutError: It takes longer than `within_s`.
        """
        task = self.create_task(work)
        task.add_done_callback(lambda _: self.stop())
        self.pass_time(within_s)
        if not task.done():
            task.cancel()
            raise TimeoutError(f"not done within {within_s} s")
        return task.result()

    def fail(self, error: BaseException) -> None:
        """Stops the loop and makes `pass_time` raise the error."""
        self._error = self._error or error
        self.stop()

    def again(self, handles: list[asyncio.Handle]) -> None:
        """Reschedules handles that were held back."""
        self._ready.extend(handles)  # type: ignore[attr-defined]

    # -- the asyncio event loop interface ----------------------------------------------------------

    def call_at(  # type: ignore[override]
        self,
        when: float,
        callback: Callable[..., object],
        *args: object,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self._timer_count += 1
        heapq.heappush(self._timers, (when, self._timer_count, handle))
        return handle

    def run_in_executor(  # type: ignore[override]
        self, _: object, work: Callable[..., Result], *args: object
    ) -> "asyncio.Future[Result]":
        future: asyncio.Future[Result] = self.create_future()

        def do() -> None:
            if future.cancelled():
                return
            try:
                future.set_result(work(*args))
            except Exception as error:  # noqa: BLE001 - its caller's
                future.set_exception(error)

        self.call_later(_THREAD_S, do)
        return future

    def _run_once(self) -> None:
        ready = self._ready  # type: ignore[attr-defined]
        timers = self._timers
        if not ready and not self._stopping:  # type: ignore[attr-defined]
            while timers and timers[0][2].cancelled():
                heapq.heappop(timers)
            due_s = timers[0][0] if timers else math.inf
            if due_s > self._until_s:
                self._now_s = self._until_s
                self._stopping = True
                return
            self._now_s = max(self._now_s, due_s)
        while timers and timers[0][0] <= self._now_s:
            ready.append(heapq.heappop(timers)[2])
        for _ in range(len(ready)):
            handle = ready.popleft()
            if handle._cancelled:
                continue
            process = handle._context.get(_PROCESS)
            if process is None or not process.holds(handle):
                handle._run()

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Does nothing, because cancelled timers are skipped when they fall due."""

    def _write_to_self(self) -> None:
        """Does nothing, because this loop never blocks and needs no wake-up."""

    def _asyncgen_finalizer_hook(self, agen: AsyncGenerator[Any, Any]) -> None:
        """Skips generators that were running when their process ended, which cannot be closed."""
        if not agen.ag_running:
            super()._asyncgen_finalizer_hook(agen)  # type: ignore[misc]

    @staticmethod
    def _failed(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if isinstance(loop, VirtualLoop) and not isinstance(error, ProcessEndedError | None):
            loop.fail(error)


def _make_task(
    loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, Result], **options: Any
) -> asyncio.Task[Result]:
    task = asyncio.Task(work, loop=loop, **options)
    process = _PROCESS.get()
    if process is not None:
        process.began(task)
    return task
