"""The SDK's direct connections to nodes, over the simulated network.

Both ends run their real code, except for TLS. A `Socket` acts as a socket until it is passed to
`secure`, and as a transport afterwards.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context, copy_context
from typing import Any, Final

from tests.simulator.network import CLIENT, Network, Way
from tests.simulator.virtual_loop import Process

from tallystick import limits
from tallystick.transport.direct_connection import DirectConnection

PORT: Final = 7402


class Socket:
    """One end of a connection.

    Attributes:
        way: The network path to the other end.
        context: The context of the process that owns this end.
        other: The other end.
        above: The protocol that uses this end.
    """

    other: "Socket"
    above: asyncio.Protocol

    def __init__(self, way: Way, context: Context) -> None:
        self.way = way
        self.context = context
        self._kept: deque[bytes] | None = None  # while reading is paused
        self._is_over = False

    def tell(self, hear: Callable[[], None]) -> None:
        """Runs a callback at the other end after the network delay."""
        self.way.carry(hear, self.other.context)

    def write(self, data: bytes) -> None:
        if not self._is_over:
            self.way.carry(lambda: self.other.receive(data), self.other.context, len(data))

    def receive(self, data: bytes) -> None:
        if self._kept is not None:
            self._kept.append(data)
        elif not self._is_over:
            self.above.data_received(data)

    def pause_reading(self) -> None:
        self._kept = self._kept or deque()

    def resume_reading(self) -> None:
        kept, self._kept = self._kept or (), None
        for data in kept:
            asyncio.get_running_loop().call_soon(self.receive, data)

    def close(self) -> None:
        if not self._is_over:
            self.tell(self.other.break_off)
            self._end(None)

    abort = close

    def break_off(self) -> None:
        """Resets the connection because the other end is gone."""
        if not self._is_over:
            self._end(ConnectionResetError("connection reset"))

    def _end(self, why: Exception | None) -> None:
        self._is_over = True
        if hasattr(self, "above"):
            asyncio.get_running_loop().call_soon(self.above.connection_lost, why)

    def is_closing(self) -> bool:
        return self._is_over

    def get_write_buffer_size(self) -> int:
        return 0

    def getpeername(self) -> tuple[str, int]:
        return "192.0.2.1", 5000


class Listener:
    """Stands in for `tallystick_node.listener.Listener`."""

    def __init__(self, take: Callable[[Any, str], None]) -> None:
        process = Process.current()
        if process is None:
            raise RuntimeError("a port belongs to a process")
        self.context = process.context
        self.is_open = False
        self._take = take
        self._taken: list[Socket] = []

    def open(self, address: str) -> int:
        del address
        self.is_open = True
        return PORT

    def close(self) -> None:
        self.is_open = False

    def take(self, connection: Socket) -> None:
        """Accepts an incoming connection, or closes it if the port is closed."""
        if self.is_open:
            self._taken.append(connection)
            self._take(connection, "192.0.2.1")
        else:
            connection.close()

    def break_off(self) -> None:
        """Resets all connections because the process has exited."""
        self.is_open = False
        for connection in self._taken:
            connection.tell(connection.other.break_off)


async def secure(connection: Socket, above: asyncio.Protocol, *_: object, **__: object) -> None:
    """Stands in for `tallystick_node.peers.tls.start_tls`."""
    connection.above = above
    above.connection_made(connection)  # type: ignore[arg-type]
    connection.tell(connection.other.above.begin)  # type: ignore[attr-defined]


class _Opening(DirectConnection):
    """The SDK's end of a connection, which starts once the node has accepted it."""

    def __init__(self, connection: Socket) -> None:
        super().__init__()
        self._connection = connection
        self.opened: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def begin(self) -> None:
        if not self.opened.done():
            self.connection_made(self._connection)  # type: ignore[arg-type]
            self.opened.set_result(None)


async def open_direct_connection(
    network: Network, place: int, listener: Listener | None
) -> DirectConnection:
    """Opens a simulated direct connection in place of the SDK's real one.

    Args:
        network: The simulated network.
        place: The node's network address.
        listener: The node's listener.

    Raises:
        OSError: The node is not listening.
    """
    if listener is None or not listener.is_open:
        raise ConnectionRefusedError("connection refused")
    here = Socket(network.way(CLIENT, place), copy_context())
    there = Socket(network.way(place, CLIENT), listener.context)
    here.other, there.other = there, here
    here.above = link = _Opening(here)
    here.tell(lambda: listener.take(there))
    async with asyncio.timeout(limits.CONNECT_TIMEOUT_S):
        await link.opened
    return link
