"""Observes a node's background work."""

import asyncio
import threading
from collections.abc import Callable


async def until(condition: Callable[[], bool]) -> None:
    for _ in range(2_000):
        if condition():
            return
        await asyncio.sleep(0.01)
    raise AssertionError("in vain")


def noting(threads: list[bool], work: Callable[..., object]) -> Callable[..., object]:
    """Wraps `work` to record whether it runs on the event loop's thread."""

    def do(*arguments: object, **options: object) -> object:
        threads.append(threading.current_thread() is threading.main_thread())
        return work(*arguments, **options)

    return do
