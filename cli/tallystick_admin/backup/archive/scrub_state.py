"""`scrub.json`: how far the writer's scrub has come, and which epochs it has found damaged.

The file is only a hint. It says which old epochs a restore or repair should read, and never that
one is intact or lost.
"""

import json
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, Self

from tallystick_node.object_store.storage import Storage

SCRUB_FILE: Final = "scrub.json"


@dataclass(frozen=True, slots=True)
class ScrubState:
    """The contents of `scrub.json`.

    Attributes:
        epoch: The last epoch that the scrub has read.
        time_s: When that epoch was due, in Unix seconds.
        damaged: The epochs that a scrub or a repair has found damaged.
        running_until_s: The writer has stopped unless it extends this time. It is None if no
            writer has said so, as up to 0.10.0.
    """

    epoch: int = 0
    time_s: float = 0.0
    damaged: frozenset[int] = frozenset()
    running_until_s: int | None = None

    @classmethod
    def read(cls, storage: Storage) -> Self:
        """Returns an archive's state, or the initial one if the file is missing or corrupt."""
        content = storage.read(SCRUB_FILE)
        # Invalid JSON raises ValueError, or RecursionError if it is nested too deeply. A value of
        # the wrong type raises TypeError or AttributeError, and an infinite integer OverflowError.
        with suppress(ValueError, TypeError, AttributeError, OverflowError, RecursionError):
            stored = json.loads(content or b"")
            until_s = stored.get("running_until_s")
            return cls(
                int(stored.get("epoch", 0)),
                float(stored.get("time_s", 0)),
                frozenset(map(int, stored.get("damaged", ()))),
                None if until_s is None else int(until_s),
            )
        return cls()

    def write(self, storage: Storage) -> None:
        content = {"epoch": self.epoch, "time_s": self.time_s, "damaged": sorted(self.damaged)}
        lease = {} if self.running_until_s is None else {"running_until_s": self.running_until_s}
        storage.write(SCRUB_FILE, json.dumps(content | lease).encode())

    def has_writer_stopped(self, now_s: int) -> bool:
        return self.running_until_s is not None and self.running_until_s <= now_s


def record_damage(storage: Storage, number: int) -> None:
    """Names an epoch as damaged, so that the writer, restores and repairs all read it."""
    state = ScrubState.read(storage)
    replace(state, damaged=state.damaged | {number}).write(storage)
