"""A simulated network with delays, bandwidth, loss, duplication and one-way partitions.

`Network.carry` delivers or drops a message. Addresses are Raft ids, and clients are at 0. Peer
frames may be lost, duplicated or reordered. A call's messages stay in order, as on a connection,
and nothing arrives after a lost one.

A message is handled in its receiver's context. It is dropped if that process has exited, and
deferred while the process is paused.
"""

from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass
from random import Random
from typing import Final

from tests.simulator.virtual_loop import VirtualLoop

CLIENT: Final = 0
_PACKET_BYTES: Final = 1_500


@dataclass(slots=True)
class Weather:
    """The network's latency, loss and duplication.

    Attributes:
        late_s: The average latency. The minimum is a tenth of it.
        lost: The fraction of messages that are dropped.
        doubled: The fraction of frames that arrive twice.
    """

    late_s: float = 0.001
    lost: float = 0.0
    doubled: float = 0.0


Stops = Callable[[int, int, bytes], bool]
"""A predicate that selects which frames between two nodes to drop."""


class Network:
    """The network shared by all nodes and clients.

    Attributes:
        weather: The current conditions.
        round_trip_s: The steady distance between any two nodes, which no repair removes.
        client_round_trip_s: The same between the clients and each node.
        mbit_per_s: The bandwidth from each node to each other node, or 0 for no limit.
        client_mbit_per_s: The same between the clients and each node.
        cuts: The (sender, receiver) pairs that are blocked.
        later_s: Extra latency for peer frames, by (sender, receiver).
        stops: Selects additional peer frames to drop, for scenes that need it.
    """

    def __init__(self, loop: VirtualLoop, chance: Random) -> None:
        self._loop = loop
        self._chance = chance
        self.weather = Weather()
        self.round_trip_s = self.client_round_trip_s = 0.0
        self.mbit_per_s = self.client_mbit_per_s = 0.0
        self._busy_until_s: dict[tuple[int, int], float] = {}
        self.cuts: dict[tuple[int, int], None] = {}
        self.later_s: dict[tuple[int, int], float] = {}
        self.stops: Stops = lambda _, __, ___: False

    @property
    def leader_change_s(self) -> float:
        """What the distance adds to a payment that meets a leadership transfer."""
        return 4 * (self.round_trip_s + self.client_round_trip_s)

    def cut(self, sender: int, to: int) -> None:
        """Blocks one direction between two addresses. Messages in flight still arrive."""
        self.cuts[sender, to] = None

    def isolate(self, place: int, others: "list[int]") -> None:
        """Blocks an address in both directions."""
        for other in others:
            if other != place:
                self.cut(place, other)
                self.cut(other, place)

    def repair(self) -> None:
        """Removes all partitions."""
        self.cuts.clear()
        self.later_s.clear()
        self.stops = lambda _, __, ___: False

    def passes(self, sender: int, to: int) -> bool:
        """Whether a message sent now would arrive."""
        lost = self.weather.lost
        return (sender, to) not in self.cuts and not (lost and self._chance.random() < lost)

    def delay_s(self, sender: int, to: int) -> float:
        """Returns the latency of the next message."""
        late_s = self.weather.late_s
        round_trip_s = self.client_round_trip_s if CLIENT in (sender, to) else self.round_trip_s
        return round_trip_s / 2 + late_s / 10 + self._chance.expovariate(1 / late_s) * 0.9

    def transmit(self, sender: int, to: int, size_bytes: int) -> float:
        """Queues bytes on a link, and returns the time until the last of them has been sent."""
        mbit_per_s = self.client_mbit_per_s if CLIENT in (sender, to) else self.mbit_per_s
        if not mbit_per_s:
            return 0.0
        now_s = self._loop.time()
        start_s = max(now_s, self._busy_until_s.get((sender, to), 0.0))
        self._busy_until_s[sender, to] = start_s + 8 * size_bytes / (mbit_per_s * 1e6)
        return self._busy_until_s[sender, to] - now_s

    def carry(
        self,
        sender: int,
        to: int,
        frame: bytes,
        arrive: Callable[[], None],
        context: Context,
        *,
        bulk: bool = False,
    ) -> None:
        """Delivers a peer frame, unless it is dropped.

        Args:
            sender: The sender's address.
            to: The receiver's address.
            frame: The frame.
            arrive: The callback that handles the frame.
            context: The receiver's context.
            bulk: Whether the frame waits for earlier bulk frames. Control frames overtake them.
        """
        if self.stops(sender, to, frame) or not self.passes(sender, to):
            return
        doubled, later_s = self.weather.doubled, self.later_s.get((sender, to), 0.0)
        if bulk and self.mbit_per_s:  # in order, or the bandwidth would go to needless resends
            later_s += self.round_trip_s / 2 + self.transmit(sender, to, len(frame))
            self._loop.call_later(later_s + self.weather.late_s, arrive, context=context.copy())
            return
        for _ in range(1 + bool(doubled and self._chance.random() < doubled)):
            self._loop.call_later(
                self.delay_s(sender, to) + later_s, arrive, context=context.copy()
            )

    def way(self, sender: int, to: int) -> "Way":
        """Returns one direction of a connection."""
        return Way(self, self._loop, sender, to)


class Way:
    """One direction of a connection, which delivers messages in order.

    Attributes:
        on_loss: Called for each message that will not arrive.
    """

    def __init__(self, network: Network, loop: VirtualLoop, sender: int, to: int) -> None:
        self._network = network
        self._loop = loop
        self._places = sender, to
        self._free_s = 0.0
        self._is_lost = False
        self.on_loss: Callable[[], object] = lambda: None

    def carry(self, arrive: Callable[[], None], context: Context, size_bytes: int = 0) -> None:
        """Sends the next message. A single packet does not wait for other connections."""
        self._is_lost = self._is_lost or not self._network.passes(*self._places)
        if self._is_lost:
            self.on_loss()
        else:
            delay_s = self._network.delay_s(*self._places)
            if size_bytes > _PACKET_BYTES:
                delay_s += self._network.transmit(*self._places, size_bytes)
            self._free_s = max(self._free_s, self._loop.time() + delay_s)
            self._loop.call_at(self._free_s, arrive, context=context.copy())
