"""The process of the delaying proxy, which `DelayingProxy` starts.

It reads one `Route` as a line of JSON from stdin, and replies with an empty line or an error
message. It exits when stdin closes, so it never outlives its parent.
"""

import asyncio
import json
import select
import selectors
import sys
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final, cast

import psutil

# Per connection and direction. At a round trip of 300 ms, this allows over 200 MB/s.
MAX_DELAYED_BYTES: Final = 32 << 20
_BACKLOG: Final = 1024
_MS_PER_S: Final = 1000


@dataclass(frozen=True, slots=True)
class Route:
    """Forwards connections from the address `listen` to the address `target`.

    Attributes:
        rtt_ms: The round trip that the proxy adds.
        rtt_ms_by_caller: Other round trips for some calling processes. Each process is identified
            by an address on which it listens.
    """

    listen: str
    target: str
    rtt_ms: float
    rtt_ms_by_caller: dict[str, float] = field(default_factory=dict)


class _Side(asyncio.Protocol):
    """One socket of a forwarded connection. Writes what it receives to `other`, after a delay."""

    transport: asyncio.Transport
    other: "_Side"
    rtt_s: Callable[[], float]

    def __init__(self, on_connected: Callable[["_Side"], None]) -> None:
        self._on_connected = on_connected
        self._loop = asyncio.get_running_loop()
        # Chunks with their due times. An empty chunk is the end of input, and None a lost socket.
        self._delayed: deque[tuple[float, bytes | None]] = deque()
        self._delayed_bytes = 0
        self._is_joined = False
        self.is_full = False
        self.has_ended = False

    def join(self, other: "_Side", rtt_s: Callable[[], float]) -> None:
        self.other, self.rtt_s, self._is_joined = other, rtt_s, True
        self.apply_backpressure()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self._on_connected(self)

    def data_received(self, data: bytes) -> None:
        self._delayed_bytes += len(data)
        self._delay(data)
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
        if self._delayed_bytes >= MAX_DELAYED_BYTES or self.other.is_full:
            self.transport.pause_reading()
        else:
            self.transport.resume_reading()

    def _delay(self, chunk: bytes | None) -> None:
        due_s = self._loop.time() + self.rtt_s() / 2
        if not self._delayed:
            self._loop.call_at(due_s, self._deliver_due)
        self._delayed.append((due_s, chunk))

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
        self._connecting: set[asyncio.Task[None]] = set()
        self._loop = asyncio.get_running_loop()

    async def set_route(self, route: Route) -> None:
        def accept(near: _Side) -> None:
            task = self._loop.create_task(self._connect(near, route.listen))
            self._connecting.add(task)
            task.add_done_callback(self._connecting.discard)

        if route.listen not in self._routes:
            host, port = split_address(route.listen)
            await self._loop.create_server(lambda: _Side(accept), host, port, backlog=_BACKLOG)
        self._routes[route.listen] = route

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
        host, port = split_address(self._routes[listen].target)
        try:
            await self._loop.create_connection(lambda: _Side(join), host, port)
        except OSError:
            near.transport.abort()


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
        reply = ""
        try:
            await forwarder.set_route(Route(**json.loads(line)))
        except OSError as error:
            reply = str(error)
        sys.stdout.write(f"{reply}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(_PreciseSelector())) as main:
        main.run(_serve())
