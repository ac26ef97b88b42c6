"""Runs queries in threads, so that a gateway's event loop never waits for its database."""

import asyncio
import logging
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final, TypeVar

from tallystick_gateway import limits
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.store.database import Database

_LOG: Final = logging.getLogger("tallystick.gateway")
_T = TypeVar("_T")
NO_ANSWER: Final = "The gateway's database does not answer."


class AsyncDatabase:
    """A worker's access to the database.

    Attributes:
        blocking: The database, for use in `run`.
        is_shared: Whether other processes serve the same customers.
        is_unreachable: Whether the latest poll failed.
        is_read_only: Whether the database refused writes at the latest poll.
    """

    def __init__(self, database: Database, *, is_shared: bool) -> None:
        self.blocking = database
        self.is_shared = is_shared
        self.is_unreachable = self.is_read_only = False
        self._pools = [ThreadPoolExecutor(limits.DATABASE_THREADS, "database")]
        self._next_log_s = 0.0

    def close(self) -> None:
        for threads in self._pools:
            threads.shutdown(wait=False, cancel_futures=True)

    def new_pool(self, name: str, size: int) -> ThreadPoolExecutor:
        """Returns threads for queries that must neither delay the others nor wait for them."""
        self._pools.append(ThreadPoolExecutor(size, f"database-{name}"))
        return self._pools[-1]

    async def run(
        self,
        work: Callable[[], _T],
        threads: ThreadPoolExecutor | None = None,
        *,
        is_logged: bool = True,
    ) -> _T:
        """Runs blocking database work in a thread.

        Raises:
            DatabaseUnavailable: The database failed, or did not answer in time.
        """
        future = asyncio.get_running_loop().run_in_executor(threads or self._pools[0], work)
        try:
            return await asyncio.wait_for(future, limits.DATABASE_TIMEOUT_S)
        except (TimeoutError, DatabaseUnavailable) as error:
            reason = error.message if isinstance(error, DatabaseUnavailable) else NO_ANSWER
        if is_logged and time.monotonic() >= self._next_log_s:
            self._next_log_s = time.monotonic() + limits.DATABASE_LOG_EVERY_S
            _LOG.warning("A query failed: %s", reason)
        raise DatabaseUnavailable(reason)
