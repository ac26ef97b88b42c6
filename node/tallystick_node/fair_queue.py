"""Fair queuing, per-connection quotas, and tracking of connections that send bad signatures.

Anyone can connect and claim a victim's key. A message is therefore charged to its *connection*
until its signature is verified, and only then to its *signer*. Both are scheduled fairly:

- `FairQueue` is deficit round robin (Shreedhar and Varghese, 1995). Each party with queued items
  gets a quantum of bytes per round, so a party that queues many messages delays only itself.
- `ConnectionTable` tracks each connection's reputation, and its shares of the node's capacities
  (capacities.py).
- A connection without a valid signature so far is *new*: its large messages are sampled first
  (writing/verify.py), and it shares no batch with *known* connections. After an invalid signature
  it is *suspect*: its messages are verified separately, so that they cannot make other clients'
  batches fail. After `MAX_STRIKES` such messages, `MAX_BAD_SIGNATURES` such signatures or an
  entirely invalid sample, it is *barred* (blocked).

All state is bounded. Parties with empty queues and connections with no calls or bytes in flight are
dropped, and the oldest reputation records are evicted first.
"""

import time
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Generic, TypeVar

from tallystick_node.capacities import Pool, new_capacities
from tallystick_node.limits import (
    FAIR_QUANTUM_BYTES,
    MAX_BAD_SIGNATURES,
    MAX_STRIKES,
    MAX_TRACKED_CONNECTIONS,
    MESSAGE_OVERHEAD_BYTES,
    STRIKES_FORGOTTEN_S,
)

Item = TypeVar("Item")


class FairQueue(Generic[Item]):
    """A deficit round-robin queue that gives each party an equal share of bytes."""

    def __init__(self, quantum_bytes: int = FAIR_QUANTUM_BYTES) -> None:
        self._quantum = quantum_bytes
        self._parties: OrderedDict[Hashable, deque[tuple[int, Item]]] = OrderedDict()
        self._credit: dict[Hashable, int] = {}
        self._bytes_of: dict[Hashable, int] = {}
        self.size_bytes = 0
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def push(self, party: Hashable, item: Item, size_bytes: int) -> None:
        queue = self._parties.get(party)
        if queue is None:
            queue = self._parties[party] = deque()
            self._credit[party] = 0
            self._bytes_of[party] = 0
        queue.append((size_bytes, item))
        self._bytes_of[party] += size_bytes
        self.size_bytes += size_bytes
        self._count += 1

    def push_back(self, party: Hashable, item: Item, size_bytes: int) -> None:
        """Returns a popped item to the front of the queue and refunds its cost."""
        queue = self._parties.get(party)
        if queue is None:
            self.push(party, item, size_bytes)
        else:
            queue.appendleft((size_bytes, item))
            self._bytes_of[party] += size_bytes
            self.size_bytes += size_bytes
            self._count += 1
        self._parties.move_to_end(party, last=False)
        self._credit[party] += size_bytes

    def queued_bytes(self, party: Hashable) -> int:
        return self._bytes_of.get(party, 0)

    def pop_fitting(self, room_bytes: int) -> tuple[Hashable, Item] | None:
        """Pops the next item in turn, or returns None if there is none or it does not fit.

        An item larger than `room_bytes` keeps its turn, so small items cannot starve large ones.
        """
        while self._parties:
            party, queue = next(iter(self._parties.items()))
            size, item = queue[0]
            if self._credit[party] < size:
                self._credit[party] += self._quantum
                self._parties.move_to_end(party)
                continue
            if size > room_bytes:
                return None
            queue.popleft()
            self._credit[party] -= size
            self._bytes_of[party] -= size
            self.size_bytes -= size
            self._count -= 1
            if not queue:
                del self._parties[party], self._credit[party], self._bytes_of[party]
            return party, item
        return None

    def drain(self) -> list[Item]:
        items = [item for queue in self._parties.values() for _, item in queue]
        self._parties.clear()
        self._credit.clear()
        self._bytes_of.clear()
        self.size_bytes = 0
        self._count = 0
        return items


class Reputation(Enum):
    """A connection's reputation, based on the signatures that it has sent."""

    NEW = auto()  # no valid signature yet
    KNOWN = auto()  # at least one valid signature, and no recent invalid one
    SUSPECT = auto()  # has sent an invalid signature
    BARRED = auto()  # blocked for too many invalid signatures


@dataclass(slots=True)
class _ReputationEntry:
    reputation: Reputation = Reputation.NEW
    strikes: int = 0
    bad_signatures: int = 0
    struck_s: float = 0.0


class ConnectionTable:
    """Tracks each client connection's reputation, and its shares of the node's `capacities`."""

    def __init__(self, clock_s: Callable[[], float] = time.monotonic) -> None:
        """Creates an empty table. `clock_s` must be monotonic."""
        self._clock_s = clock_s
        self._records: OrderedDict[str, _ReputationEntry] = OrderedDict()
        self.capacities = new_capacities()
        self._bytes = self.capacities[Pool.BYTES]

    def __len__(self) -> int:
        return len(self._records.keys() | self._bytes.holders)

    # -- quotas ----------------------------------------------------------------------------------

    @property
    def in_flight_bytes(self) -> int:
        return self._bytes.taken

    def admit(self, connection: str, size_bytes: int) -> bool:
        """Reserves capacity for a message and returns whether it was within quota.

        The node's own messages have an empty connection name and are always admitted.
        """
        return self._bytes.try_acquire(connection, size_bytes + MESSAGE_OVERHEAD_BYTES)

    def release(self, connection: str, size_bytes: int) -> None:
        """Releases the capacity that `admit` reserved for a message."""
        self._bytes.release(connection, size_bytes + MESSAGE_OVERHEAD_BYTES)

    # -- reputation ------------------------------------------------------------------------------

    def reputation(self, connection: str) -> Reputation:
        """Returns the connection's reputation. Old invalid signatures no longer count against
        it.
        """
        if not connection:
            return Reputation.KNOWN
        record = self._records.get(connection)
        if record is None:
            return Reputation.NEW
        if record.strikes and self._clock_s() - record.struck_s > STRIKES_FORGOTTEN_S:
            del self._records[connection]
            return Reputation.NEW
        return record.reputation

    def mark_trusted(self, connection: str) -> None:
        """Marks a new connection as known after it has sent valid signatures."""
        if connection and connection not in self._records:
            self._record(connection).reputation = Reputation.KNOWN

    def penalize(self, connection: str, bad_signatures: int, *, bar: bool = False) -> None:
        """Records invalid signatures from a connection, and blocks it if over the limit.

        `bar` blocks it immediately. `connection` must not be the node's own (empty) name.
        """
        record = self._record(connection)
        record.strikes += 1
        record.bad_signatures += bad_signatures
        record.struck_s = self._clock_s()
        bar |= record.strikes >= MAX_STRIKES or record.bad_signatures >= MAX_BAD_SIGNATURES
        record.reputation = Reputation.BARRED if bar else Reputation.SUSPECT

    def is_blocked(self, connection: str) -> bool:
        """Returns whether the connection is blocked for sending invalid signatures."""
        return self.reputation(connection) is Reputation.BARRED

    def _record(self, connection: str) -> _ReputationEntry:
        record = self._records.get(connection)
        if record is None:
            record = self._records[connection] = _ReputationEntry()
            if len(self._records) > MAX_TRACKED_CONNECTIONS:
                self._records.popitem(last=False)
        return record
