"""Reads the ledger in the background, so that no page waits for a slow or unreachable node."""

import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

from starlette.responses import Response

from tallystick import TallystickError
from tallystick.environment import MACHINE
from tallystick_console import limits
from tallystick_gateway.problems.errors import log_bug

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class CachedResult(Generic[_T]):
    """The last value that was read and its time, and the error's code if a later read failed.

    `is_pending` says that a newer read is running.
    """

    value: _T | None
    at_ns: int
    error: str
    is_pending: bool

    def reload(self, response: Response) -> Response:
        """Makes the browser load the page again if the read is pending."""
        if self.is_pending:
            response.headers["refresh"] = str(limits.RELOAD_AFTER_S)
        return response


class BackgroundCache(Generic[_T]):
    """A value that is read only on demand, and at most once in `every_s`."""

    def __init__(
        self, read: Callable[[], _T], every_s: float, now_ns: Callable[[], int] = MACHINE.now_ns
    ) -> None:
        self._now_ns = now_ns
        self._read = read
        self._every_s = every_s
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._last: tuple[_T | None, int, str] = None, 0, ""
        self._ended_at = -math.inf

    def get(self) -> CachedResult[_T]:
        """Starts a read if one is due, and waits briefly for it."""
        with self._lock:
            if self._thread is None and time.monotonic() - self._ended_at >= self._every_s:
                self._thread = threading.Thread(target=self._run, daemon=True)
                self._thread.start()
            thread = self._thread
        if thread is not None:
            thread.join(limits.FRESH_WAIT_S)
        is_pending = thread is not None and thread.is_alive()
        return CachedResult(*self._last, is_pending=is_pending)

    def _run(self) -> None:
        try:
            self._last = self._read(), self._now_ns(), ""
        except TallystickError as error:
            self._last = *self._last[:2], error.code
        except Exception as error:  # noqa: BLE001 - the next read must still come
            log_bug(error)
            self._last = *self._last[:2], type(error).__name__
        with self._lock:
            self._thread, self._ended_at = None, time.monotonic()
