"""The process of the delaying proxy, which `DelayingProxy` starts.

It reads one request as a line of JSON from stdin: a `Route`, or the name of a link. It replies with
a line of JSON: an error message, or the link's byte counts. It exits when stdin closes, so it never
outlives its parent.
"""

import asyncio
import json
import select
import selectors
import socket
import sys
from collections import defaultdict, deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final, cast

import psutil

# Per connection and direction. At a round trip of 300 ms, this allows over 200 MB/s.
MAX_DELAYED_BYTES: Final = 32 << 20
_BACKLOG: Final = 1024
_MS_PER_S: Final = 1000
_BYTES_PER_MBIT: Final = 125_000
# Connections take turns of this length on a limited link.
_TURN_S: Final = 0.02
_MAX_READ_BYTES: Final = 256 << 10
# With loopback's own sizes, the kernel would buffer megabytes in front of a limited link.
_SEGMENT_BYTES: Final = 1400
_RECEIVE_BUFFER_BYTES: Final = 64 << 10


@dataclass(frozen=True, slots=True)
class Route:
    """Forwards connections from the address `listen` to the address `target`.

    Attributes:
        rtt_ms: The round trip that the proxy adds.
        rtt_ms_by_caller: Other round trips for some calling processes. Each process is identified
            by an address on which it listens.
        link: The name of the link. All connections of the routes with this name share it.
        mbit_per_s: The link's bandwidth in each direction, or None for no limit.
    """

    listen: str
    target: str
    rtt_ms: float
    rtt_ms_by_caller: dict[str, float] = field(default_factory=dict)
    link: str = ""
    mbit_per_s: float | None = None


@dataclass(slots=True)
class _Direction:
    """One direction of a link."""

    bytes_per_s: float | None = None
    carried_bytes: int = 0
    busy_until_s: float = 0.0

    def transmit(self, size_bytes: int, now_s: float) -> float:
        """Queues bytes behind those of all connections. Returns when the last will be sent."""
        self.carried_bytes += size_bytes
        if self.bytes_per_s is None:
            return now_s
        self.busy_until_s = max(now_s, self.busy_until_s) + size_bytes / self.bytes_per_s
        return self.busy_until_s


class _Side(asyncio.BufferedProtocol):
    """One socket of a forwarded connection. Writes what it receives to `other`, after a delay."""

    _buffer: Final = memoryview(bytearray(_MAX_READ_BYTES))
    transport: asyncio.Transport
    other: "_Side"
    rtt_s: Callable[[], float]

    def __init__(self, direction: _Direction, on_connected: Callable[["_Side"], None]) -> None:
        self._direction = direction
        self._on_connected = on_connected
        self._loop = asyncio.get_running_loop()
        # Chunks with their due times. An empty chunk is the end of input, and None a lost socket.
        self._delayed: deque[tuple[float, bytes | None]] = deque()
        self._delayed_bytes = 0
        self._is_joined = False
        self._awaits_turn = False
        self.is_full = False
        self.has_ended = False

    def join(self, other: "_Side", rtt_s: Callable[[], float]) -> None:
        self.other, self.rtt_s, self._is_joined = other, rtt_s, True
        self.apply_backpressure()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self._on_connected(self)

    def get_buffer(self, _size_hint: int) -> memoryview:
        rate = self._direction.bytes_per_s
        return self._buffer if rate is None else self._buffer[: max(1, int(rate * _TURN_S))]

    def buffer_updated(self, nbytes: int) -> None:
        self._delayed_bytes += nbytes
        next_turn_s = self._delay(bytes(self._buffer[:nbytes])) - _TURN_S / 2
        if next_turn_s > self._loop.time():
            self._awaits_turn = True
            self._loop.call_at(next_turn_s, self._take_turn)
        self.apply_backpressure()

    def _take_turn(self) -> None:
        self._awaits_turn = False
        self.apply_backpressure()

    def eof_received(self) -> bool:
        self._delay(b"")
        return True

    def connection_lost(self, _error: Exception | None) -> None:
        if self._is_joined:
            self._delay(None)

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False
        self.other.apply_backpressure()

    def apply_backpressure(self) -> None:
        if self._delayed_bytes >= MAX_DELAYED_BYTES or self.other.is_full or self._awaits_turn:
            self.transport.pause_reading()
        else:
            self.transport.resume_reading()

    def _delay(self, chunk: bytes | None) -> float:
        """Schedules the delivery of a chunk. Returns when the link will have sent it."""
        sent_s = self._direction.transmit(len(chunk or b""), self._loop.time())
        due_s = sent_s + self.rtt_s() / 2
        if not self._delayed:
            self._loop.call_at(due_s, self._deliver_due)
        self._delayed.append((due_s, chunk))
        return sent_s

    def _deliver_due(self) -> None:
        now_s = self._loop.time()
        while self._delayed and self._delayed[0][0] <= now_s:
            _, chunk = self._delayed.popleft()
            self._delayed_bytes -= len(chunk or b"")
            if not self.other.transport.is_closing():
                self._deliver(chunk)
        if self._delayed:
            self._loop.call_at(self._delayed[0][0], self._deliver_due)
        self.apply_backpressure()

    def _deliver(self, chunk: bytes | None) -> None:
        receiver = self.other.transport
        if chunk:
            receiver.write(chunk)
        elif chunk is None or self.other.has_ended:
            receiver.close()
        else:
            self.has_ended = True
            try:
                receiver.write_eof()
            except OSError:  # the receiver has disconnected
                receiver.close()


class _Forwarder:
    def __init__(self) -> None:
        self._routes: dict[str, Route] = {}
        self._servers: dict[str, asyncio.Server] = {}
        # Each link's directions: to the targets, and back.
        self.links: dict[str, tuple[_Direction, _Direction]] = defaultdict(
            lambda: (_Direction(), _Direction())
        )
        self._connecting: set[asyncio.Task[None]] = set()
        self._loop = asyncio.get_running_loop()

    async def set_route(self, route: Route) -> None:
        def accept(near: _Side) -> None:
            task = self._loop.create_task(self._connect(near, route.listen))
            self._connecting.add(task)
            task.add_done_callback(self._connecting.discard)

        if route.listen not in self._routes:
            host, port = split_address(route.listen)
            self._servers[route.listen] = await self._loop.create_server(
                lambda: _Side(self.links[route.link][0], accept), host, port, backlog=_BACKLOG
            )
        self._routes[route.listen] = route
        for direction in self.links[route.link]:
            direction.bytes_per_s = route.mbit_per_s and route.mbit_per_s * _BYTES_PER_MBIT
        if route.mbit_per_s:
            for listening in self._servers[route.listen].sockets:
                _shrink_buffers(listening)

    async def _connect(self, near: _Side, listen: str) -> None:
        """Connects an accepted socket to its target, after the round trip of TCP's handshake."""
        near.transport.pause_reading()
        accepted_s, caller = self._loop.time(), ""
        if callers := self._routes[listen].rtt_ms_by_caller:
            ends = near.transport.get_extra_info("peername"), split_address(listen)
            caller = await asyncio.to_thread(_find_caller, *ends, callers)

        def rtt_s() -> float:
            route = self._routes[listen]
            return route.rtt_ms_by_caller.get(caller, route.rtt_ms) / _MS_PER_S

        def join(far: _Side) -> None:
            far.join(near, rtt_s)
            near.join(far, rtt_s)

        await asyncio.sleep(accepted_s + rtt_s() - self._loop.time())
        route, far_socket = self._routes[listen], socket.socket(proto=socket.IPPROTO_TCP)
        far_socket.setblocking(False)
        if route.mbit_per_s:
            _shrink_buffers(far_socket)
        try:
            await self._loop.sock_connect(far_socket, split_address(route.target))
            back = self.links[route.link][1]
            await self._loop.create_connection(lambda: _Side(back, join), sock=far_socket)
        except OSError:
            far_socket.close()
            near.transport.abort()


def _shrink_buffers(unconnected: socket.socket) -> None:
    unconnected.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, _SEGMENT_BYTES)
    unconnected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)


def split_address(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


def _find_caller(
    source: tuple[str, int] | None, destination: tuple[str, int], callers: Collection[str]
) -> str:
    """Returns the address in `callers` on which a connection's calling process listens, or ""."""
    if source is None:  # already disconnected
        return ""
    sockets = psutil.net_connections("tcp")
    # Only ports are compared, because gRPC's sockets have IPv4-mapped IPv6 addresses.
    ports = source[1:] + destination[1:]
    owners = {each.pid for each in sockets if each.laddr[1:] + each.raddr[1:] == ports}
    listening = {
        tuple(each.laddr)
        for each in sockets
        if each.pid in owners and each.status == psutil.CONN_LISTEN
    }
    return next((each for each in callers if split_address(each) in listening), "")


class _PreciseSelector(selectors.EpollSelector):
    """Waits with select(2), because epoll rounds each timeout up to a millisecond."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready, _, _ = select.select([self.fileno()], [], [], timeout)
        return super().select(0) if ready else []


async def _serve() -> None:
    forwarder = _Forwarder()
    while line := await asyncio.to_thread(sys.stdin.readline):
        request = json.loads(line)
        reply: str | list[int] = ""
        if isinstance(request, str):
            reply = [each.carried_bytes for each in forwarder.links[request]]
        else:
            try:
                await forwarder.set_route(Route(**request))
            except OSError as error:
                reply = str(error)
        sys.stdout.write(f"{json.dumps(reply)}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(_PreciseSelector())) as main:
        main.run(_serve())
