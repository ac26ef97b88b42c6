"""Pools of pre-signed envelopes for Locust users.

Signing in advance keeps it out of the measurement. A pool that runs empty signs more on demand and
counts them, so that the report can flag the run.
"""

import os
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from tallystick_cluster.population import LIFETIME_NS, Population
from tallystick_loadtests.signing import bulk_messages, single_messages

# Batch sizes for signing. Other greenlets run between batches, since Locust drops a worker that is
# silent for seconds.
SINGLES_PER_SLICE: Final = 100
SINGLES_PER_REFILL: Final = 20
# Envelopes are discarded this long before they expire, since a request may be queued.
MARGIN_NS: Final = 60_000_000_000


@dataclass(slots=True)
class Pool:
    """A queue of pre-signed envelopes that discards those about to expire.

    `make` signs a given number, `per_slice` at a time before yielding to other greenlets.
    """

    make: Callable[[int], list[bytes]]
    per_slice: int
    signed: int = 0
    signed_late: int = 0
    _messages: deque[tuple[int, bytes]] = field(default_factory=deque)

    def fill(self, count: int, give_way: Callable[[], None]) -> None:
        """Signs envelopes until there are `count`, calling `give_way` between batches."""
        self._drop_old()
        while len(self._messages) < count:
            self._add(min(self.per_slice, count - len(self._messages)))
            give_way()

    def take(self) -> bytes:
        """Returns the oldest envelope, signing more first if the pool is empty."""
        self._drop_old()
        if not self._messages:
            self.signed_late += self._add(min(self.per_slice, SINGLES_PER_REFILL))
        return self._messages.popleft()[1]

    def _add(self, count: int) -> int:
        expires_ns = time.time_ns() + LIFETIME_NS - MARGIN_NS
        made = self.make(count)
        self._messages.extend((expires_ns, message) for message in made)
        self.signed += len(made)
        return len(made)

    def _drop_old(self) -> None:
        now_ns = time.time_ns()
        while self._messages and self._messages[0][0] < now_ns:
            self._messages.popleft()


def single_pool(population: Population) -> Pool:
    return Pool(lambda count: single_messages(_seed(), population, count), SINGLES_PER_SLICE)


def bulk_pool(population: Population) -> Pool:
    """Creates a pool of envelopes with 8,190 transfers each."""
    return Pool(
        lambda count: [each for _ in range(count) for each in bulk_messages(_seed(), population)],
        1,
    )


def _seed() -> int:
    return int.from_bytes(os.urandom(8), "little")
