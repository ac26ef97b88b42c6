"""Fair queuing, per-connection quotas, and tracking of connections that send bad signatures.

Anyone can connect and claim a victim's key. A message is therefore charged to its *connection*
until its signature is verified, and only then to its *signer*. Both are scheduled fairly:

- `FairQueue` is deficit round robin (Shreedhar and Varghese, 1995). Each party with queued items
  gets a quantum of bytes per round, so a party that queues many messages delays only itself.
- `ConnectionTable` tracks each connection's in-flight bytes, open calls and reputation. Both
  capacities are shared by *dynamic thresholds* (Choudhury and Hahne, 1998): a connection may use as
  much as remains free. One connection gets half, a hundred get about a hundredth each, and an equal
  share always stays free, so a new client's small message always fits. The same limit applies to
  all connections of one host together (`parse_host`), so opening more connections gains nothing.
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
from collections.abc import Callable, Hashable, KeysView
from dataclasses import dataclass
from enum import Enum, auto
from functools import lru_cache
from ipaddress import IPv6Address
from typing import Generic, TypeVar
from urllib.parse import unquote

from tallystick_node.limits import (
    FAIR_QUANTUM_BYTES,
    MAX_BAD_SIGNATURES,
    MAX_CONNECTION_BYTES,
    MAX_IN_FLIGHT_BYTES,
    MAX_OPEN_CALLS,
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
    standing: Reputation = Reputation.NEW
    strikes: int = 0
    bad_signatures: int = 0
    struck_s: float = 0.0


def connection_name(host: str, port: int) -> str:
    """Returns the name under which a client's connection is tracked, in gRPC's peer syntax."""
    return f"ipv6:[{host}]:{port}" if ":" in host else f"ipv4:{host}:{port}"


@lru_cache(maxsize=MAX_TRACKED_CONNECTIONS)
def parse_host(connection: str) -> str:
    """Returns the host of a gRPC peer name. IPv6 addresses are grouped by /64.

    A single host commonly controls a whole /64. Peer names look like `ipv4:192.0.2.1:5000` or
    `ipv6:%5B2001:db8::1%5D:5000`.
    """
    address = connection.rpartition(":")[0] or connection
    if not address.startswith("ipv6:"):
        return address
    text = unquote(address.removeprefix("ipv6:")).strip("[]").partition("%")[0]
    host = IPv6Address(text)
    if host.ipv4_mapped is not None:
        return f"ipv4:{host.ipv4_mapped}"
    return f"ipv6:{host.exploded[:19]}"


class SharedCapacity:
    """A capacity shared by connections and hosts, each of which may hold at most as much as is
    still free.
    """

    def __init__(self, size: int, most_of_one: int) -> None:
        self._size = size
        self._most_of_one = most_of_one
        self._of_connections: dict[str, int] = {}
        self._of_hosts: dict[str, int] = {}
        self.taken = 0

    @property
    def connections(self) -> KeysView[str]:
        """The connections that currently hold a share."""
        return self._of_connections.keys()

    def try_acquire(self, connection: str, amount: int) -> bool:
        """Reserves `amount` for a connection and returns whether it was within quota.

        The node's own requests have an empty connection name and always succeed.
        """
        host, free = parse_host(connection), self._size - self.taken
        of_connection = self._of_connections.get(connection, 0) + amount
        of_host = self._of_hosts.get(host, 0) + amount
        if connection and (of_connection > min(self._most_of_one, free) or of_host > free):
            return False
        self._of_connections[connection] = of_connection
        self._of_hosts[host] = of_host
        self.taken += amount
        return True

    def release(self, connection: str, amount: int) -> None:
        """Releases an amount reserved by `try_acquire`."""
        self.taken -= amount
        for shares, name in (
            (self._of_connections, connection),
            (self._of_hosts, parse_host(connection)),
        ):
            shares[name] -= amount
            if not shares[name]:
                del shares[name]


class ConnectionTable:
    """Tracks each client connection's in-flight bytes, open calls and reputation.

    A connection's name includes its port, which another client may reuse after it closes. The table
    is not notified of closes, so strikes expire instead.
    """

    def __init__(self, clock_s: Callable[[], float] = time.monotonic) -> None:
        """Creates an empty table. `clock_s` must be monotonic."""
        self._clock_s = clock_s
        self._records: OrderedDict[str, _ReputationEntry] = OrderedDict()
        self._bytes = SharedCapacity(MAX_IN_FLIGHT_BYTES, MAX_CONNECTION_BYTES)
        self._calls = SharedCapacity(MAX_OPEN_CALLS, MAX_OPEN_CALLS)

    def __len__(self) -> int:
        return len(self._records.keys() | self._bytes.connections | self._calls.connections)

    # -- quotas ----------------------------------------------------------------------------------

    @property
    def in_flight_bytes(self) -> int:
        return self._bytes.taken

    @property
    def open_calls(self) -> int:
        return self._calls.taken

    def admit(self, connection: str, size_bytes: int) -> bool:
        """Reserves capacity for a message and returns whether it was within quota.

        The node's own messages have an empty connection name and are always admitted.
        """
        return self._bytes.try_acquire(connection, size_bytes + MESSAGE_OVERHEAD_BYTES)

    def release(self, connection: str, size_bytes: int) -> None:
        """Releases the capacity that `admit` reserved for a message."""
        self._bytes.release(connection, size_bytes + MESSAGE_OVERHEAD_BYTES)

    def begin_call(self, connection: str) -> bool:
        """Counts a new call and returns whether it is within the connection's quota."""
        return self._calls.try_acquire(connection, 1)

    def end_call(self, connection: str) -> None:
        """Releases a call counted by `begin_call`."""
        self._calls.release(connection, 1)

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
        return record.standing

    def mark_trusted(self, connection: str) -> None:
        """Marks a new connection as known after it has sent valid signatures."""
        if connection and connection not in self._records:
            self._record(connection).standing = Reputation.KNOWN

    def penalize(self, connection: str, bad_signatures: int, *, bar: bool = False) -> None:
        """Records invalid signatures from a connection, and blocks it if over the limit.

        `bar` blocks it immediately. `connection` must not be the node's own (empty) name.
        """
        record = self._record(connection)
        record.strikes += 1
        record.bad_signatures += bad_signatures
        record.struck_s = self._clock_s()
        bar |= record.strikes >= MAX_STRIKES or record.bad_signatures >= MAX_BAD_SIGNATURES
        record.standing = Reputation.BARRED if bar else Reputation.SUSPECT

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
