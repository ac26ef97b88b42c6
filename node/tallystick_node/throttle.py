"""A rate limiter that keeps bulk transfers from starving other work."""

import time
from collections.abc import Callable


class Throttle:
    def __init__(
        self, bytes_per_s: float, monotonic_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._bytes_per_s = bytes_per_s
        self._monotonic_s = monotonic_s
        self._free_at_s = monotonic_s()

    def rest_s(self, size_bytes: int) -> float:
        """Returns the delay that keeps `size_bytes` within the rate limit.

        Unused capacity does not accumulate.
        """
        now_s = self._monotonic_s()
        self._free_at_s = max(now_s, self._free_at_s) + size_bytes / self._bytes_per_s
        return self._free_at_s - now_s
