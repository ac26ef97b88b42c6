"""Lets concurrent callers that miss a cache share one read.

A read runs in a task of its own, so that one caller's cancellation fails no other. It ends when its
last caller has gone. Each caller keeps its own timeout, and gets its own copy of an error.

A read that began before a call may have missed the caller's own write. If it fails or finds nothing
usable, that caller therefore joins one more read.
"""

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from copy import copy
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from tallystick.errors import ConnectionFailed, TallystickError
from tallystick.transport.retry import TimeLeft
from tallystick.transport.submit_outcomes import connection_error

_T = TypeVar("_T")


@dataclass(slots=True)
class _Read:
    task: asyncio.Task[Any]
    timeout_s: float
    caller_count: int = 0


class SharedReads:
    """The reads in progress on one event loop."""

    def __init__(self) -> None:
        self._reads: dict[Hashable, _Read] = {}

    async def run(
        self,
        key: Hashable,
        read: Callable[[], Coroutine[Any, Any, _T]],
        timeout_s: float,
        is_usable: Callable[[_T], bool] = bool,
    ) -> _T:
        """Returns the result of `read`, or of the read in progress under the same key.

        Args:
            key: Identifies the request and its signer.
            read: Starts the read.
            timeout_s: The timeout that `read` uses.
            is_usable: Whether the cache would have served this result.
        """
        time, earlier = TimeLeft(timeout_s), self._reads.get(key)
        has_failed = False
        while True:
            shared = self._reads.get(key)
            if shared is None or shared.task.done():
                shared = self._reads[key] = _Read(asyncio.create_task(read()), timeout_s)
            is_hasty = has_failed or timeout_s < shared.timeout_s
            await self._wait(key, shared, time.left_s if is_hasty else None)

            error = shared.task.exception()
            has_failed = isinstance(error, ConnectionFailed)
            if shared is earlier and (error or not is_usable(shared.task.result())):
                continue
            if has_failed and timeout_s > shared.timeout_s:
                continue
            if isinstance(error, TallystickError):
                raise copy(error) from error.__cause__
            return cast("_T", shared.task.result())

    async def _wait(self, key: Hashable, shared: _Read, timeout_s: float | None) -> None:
        shared.caller_count += 1
        try:
            done, _ = await asyncio.wait([shared.task], timeout=timeout_s)
        finally:
            shared.caller_count -= 1
            if not shared.caller_count:
                shared.task.cancel()
                if self._reads.get(key) is shared:
                    del self._reads[key]
        if not done:
            raise connection_error("the deadline passed")
