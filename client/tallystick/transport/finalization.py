"""Cleans up after objects that a program has left to the garbage collector.

The collector runs on any thread, also while that thread holds a lock that the event loop needs. So
nothing here waits: the work is handed to the event loop. A forked child leaves inherited objects
alone, because its parent still uses their sockets and holds.
"""

import asyncio
import gc
import os
import sys
import warnings
from collections.abc import Callable
from typing import Final

from tallystick import limits
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick.transport.node_pool import NodePool

_CLOSING: Final[set[asyncio.Task[None]]] = set()  # an event loop does not keep its tasks alive


def is_generator_closing() -> bool:
    return isinstance(sys.exception(), GeneratorExit)


def is_collecting() -> bool:
    """Whether the garbage collector is running, in which case it starts no further collection."""
    before: int = gc.get_stats()[0]["collections"]
    gc.collect(0)
    after: int = gc.get_stats()[0]["collections"]
    return after == before


def close_dropped_client(
    pool: NodePool, tasks: BackgroundTasks, close_reader: Callable[[], None], process_id: int
) -> None:
    """Closes the sockets of a client that nothing refers to any more."""
    loop = pool.loop
    if process_id != os.getpid() or loop is None or not pool.has_connections:
        return

    async def close() -> None:
        await tasks.close(limits.CLOSED_TIMEOUT_S)
        close_reader()
        await pool.close()

    def start() -> None:
        task = loop.create_task(close())
        _CLOSING.add(task)
        task.add_done_callback(_CLOSING.discard)

    try:
        loop.call_soon_threadsafe(start)
    except RuntimeError:  # the loop is closed
        pool.drop_connections()
    message = "Unclosed Tallystick client. Share one client, and close it or use it in `with`."
    warnings.warn(message, ResourceWarning, stacklevel=1)
