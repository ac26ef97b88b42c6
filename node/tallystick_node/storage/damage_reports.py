"""Passes reports of damaged segments from the threads that read the log to the scrubber."""

import threading
from collections.abc import Callable


class DamageReports:
    """The segments that await a repair, identified by their first log index. Thread-safe.

    Attributes:
        on_new: Called on the reporting thread when a segment is added or awaited.
        wait_s: The timeout of `wait`, or None for none. It is 0 while no scrubber is running.
    """

    on_new: Callable[[], object] = staticmethod(lambda: None)
    wait_s: float | None = 0.0

    def __init__(self) -> None:
        self._failures: dict[int, int] = {}
        self._changed = threading.Condition()

    def report(self, first: int) -> None:
        with self._changed:
            if first not in self._failures:
                self._failures[first] = 0
                self.on_new()

    def pending(self) -> list[int]:
        with self._changed:
            return sorted(self._failures)

    def finish(self, first: int, *, is_repaired: bool) -> None:
        """Records the result of an attempt to repair a pending segment."""
        with self._changed:
            if is_repaired:
                del self._failures[first]
            else:
                self._failures[first] += 1
            self._changed.notify_all()

    def wait(self, first: int) -> bool:
        """Blocks until the next attempt to repair a segment ends, and returns whether it worked."""
        with self._changed:
            before = self._failures.get(first)
            self.on_new()  # the pause between attempts can be longer than this wait
            self._changed.wait_for(
                lambda: before is None or self._failures.get(first) != before, self.wait_s
            )
            return first not in self._failures
