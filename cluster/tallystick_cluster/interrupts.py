"""Treats SIGTERM and SIGHUP like Ctrl-C, so that cleanup code runs."""

import asyncio
import signal
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any, Final, NoReturn, TypeVar

T = TypeVar("T")
Handler = Callable[[int, FrameType | None], object] | signal.Handlers

# Termination signals, other than Ctrl-C.
ENDING: Final = (signal.SIGTERM, signal.SIGHUP)


@contextmanager
def interrupt_on_signals() -> Iterator[None]:
    """Raises `KeyboardInterrupt` on SIGTERM or SIGHUP while the `with` body runs."""

    def interrupt(_number: int, _frame: FrameType | None) -> NoReturn:
        raise KeyboardInterrupt

    with signal_handler(interrupt, *ENDING):
        yield


def run_interruptible(
    main: Coroutine[Any, Any, T],
    loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None,
) -> T:
    """Like `asyncio.run`, but SIGTERM and SIGHUP cancel the task as Ctrl-C does.

    The handler cancels instead of raising, because an exception inside gRPC's native code can crash
    the process and leave its nodes running.

    Raises:
        KeyboardInterrupt: A signal was received.
    """
    running: list[asyncio.Task[T]] = []
    interrupted = False

    def cancel(_number: int, _frame: FrameType | None) -> None:
        nonlocal interrupted
        interrupted = True
        for task in running:
            task.get_loop().call_soon_threadsafe(task.cancel)
        running.clear()

    async def run() -> T:
        task = asyncio.create_task(main)
        running.append(task)
        if interrupted:
            task.cancel()
        try:
            return await task
        finally:
            running.clear()

    with signal_handler(cancel, *ENDING):
        try:
            with asyncio.Runner(loop_factory=loop_factory) as runner:
                result = runner.run(run())
        except asyncio.CancelledError:
            if not interrupted:
                raise
            raise KeyboardInterrupt from None
    if interrupted:  # the signal arrived after the task finished
        raise KeyboardInterrupt
    return result


@contextmanager
def signal_handler(handler: Handler, *numbers: signal.Signals) -> Iterator[None]:
    previous = {number: signal.signal(number, handler) for number in numbers}
    try:
        yield
    finally:
        for number, former in previous.items():
            signal.signal(number, former)
