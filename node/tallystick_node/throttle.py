"""Keeps a copy below a rate, so that others are served meanwhile."""

import time
from collections.abc import Callable


class Throttle:
    """How long to rest after each piece."""

    def __init__(
        self, bytes_per_s: float, monotonic_s: Callable[[], float] = time.monotonic
    ) -> None:
        """Begins now."""
        self._bytes_per_s = bytes_per_s
        self._monotonic_s = monotonic_s
        self._free_at_s = monotonic_s()

    def rest_s(self, size_bytes: int) -> float:
        """Returns for how long so many more bytes take up the rate. What was not used is lost."""
        now_s = self._monotonic_s()
        self._free_at_s = max(now_s, self._free_at_s) + size_bytes / self._bytes_per_s
        return self._free_at_s - now_s
