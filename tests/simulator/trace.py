"""A readable trace of a simulation, and a digest for checking determinism.

Each line has a time, a subject, and an injected fault or a node's log event. The digest also covers
each frame between nodes. Two runs of a seed must have the same digest, or some input came from
outside the simulation.
"""

import hashlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import structlog
from tests.simulator.virtual_loop import Process

# Log fields that the trace already contains.
_LEFT_OUT: Final = frozenset({"event", "log_level", "level", "timestamp"})


class Trace:
    """The trace of one simulation."""

    def __init__(
        self, now_s: Callable[[], float], hear: Callable[[str, Mapping[str, object]], None]
    ) -> None:
        """Creates an empty trace.

        Args:
            now_s: Returns the current time.
            hear: Called with the process name and each log event.
        """
        self._now_s = now_s
        self._hear = hear
        self._hash = hashlib.blake2b(digest_size=16)
        self.lines: list[str] = []

    def say(self, who: str, what: str, **details: object) -> None:
        """Adds a line to the trace and the digest."""
        text = " ".join([what, *(f"{name}={value}" for name, value in details.items())])
        self.lines.append(f"{self._now_s():9.3f}  {who:<8} {text}")
        self.note(self.lines[-1].encode())

    def note(self, content: bytes) -> None:
        """Adds data to the digest only."""
        self._hash.update(content)

    @property
    def digest(self) -> str:
        return self._hash.hexdigest()

    def __str__(self) -> str:
        return "\n".join(self.lines)

    @contextmanager
    def hears(self) -> Iterator[None]:
        """Captures the log events of all nodes."""

        def hear(_: object, __: str, event: dict[str, Any]) -> dict[str, Any]:
            process = Process.current()
            details = {name: each for name, each in event.items() if name not in _LEFT_OUT}
            who = "" if process is None else process.name
            self.say(who, event["event"], **details)
            self._hear(who, event)
            raise structlog.DropEvent

        processors = structlog.get_config()["processors"]
        before = processors.copy()
        processors[:] = [hear]
        try:
            yield
        finally:
            processors[:] = before
