"""Runs background jobs, and restarts those that raise. A job that returns has finished."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Final

from tallystick import TallystickError
from tallystick_gateway import limits
from tallystick_gateway.problems.errors import log_bug

_LOG: Final = logging.getLogger("tallystick.gateway")
Job = Callable[[], Awaitable[object]]


def start(stack: AsyncExitStack, job: Job) -> None:
    """Supervises a job in a task of its own until `stack` closes."""
    task = asyncio.create_task(supervise(job))
    stack.push_async_callback(asyncio.wait, [task])
    stack.callback(task.cancel)


async def supervise(job: Job) -> None:
    """Runs a job until it returns, or until the current task is cancelled."""
    while True:
        # In a task of its own, so that a cancellation of something that it awaits is a failure.
        (result,) = await asyncio.gather(job(), return_exceptions=True)
        if not isinstance(result, BaseException):
            return
        _report(job, result)
        await asyncio.sleep(limits.RESTART_TASK_S)


async def repeat(job: Job, every_s: float, after_s: float = 0) -> None:
    """Runs a job after `after_s`, and again `every_s` after each run, until it is cancelled.

    A run that fails is logged. A run that returns a float lengthens the next pause to that.
    """
    await asyncio.sleep(after_s)
    while True:
        (result,) = await asyncio.gather(job(), return_exceptions=True)
        if isinstance(result, BaseException):
            _report(job, result)
            result = limits.RESTART_TASK_S
        await asyncio.sleep(max(every_s, result) if type(result) is float else every_s)


def supervise_blocking(job: Callable[[], object]) -> None:
    """Like `supervise`, as the target of a thread."""
    while True:
        try:
            job()
        except Exception as error:  # noqa: BLE001 - it is logged
            _report(job, error)
            time.sleep(limits.RESTART_TASK_S)
        else:
            return


def _report(job: object, error: BaseException) -> None:
    name = getattr(getattr(job, "func", job), "__qualname__", "")  # without secret arguments
    reason = error if isinstance(error, TallystickError) else type(error).__name__
    _LOG.error("The background task %s failed, and is restarted: %s", name, reason)
    if isinstance(error, Exception) and not isinstance(error, TallystickError):
        log_bug(error)
