"""Links of the SDK without a port: what it opens and what a node takes, joined by the network.

Both ends run their own code, but for TLS. A `Socket` is a connection as both have it: a socket
until `secure` is given it, and a transport from then on.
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
        way: From here to the other end.
        context: Of whose end it is.
        other: The other end.
        above: Who uses it.
    """

    other: "Socket"
    above: asyncio.Protocol

    def __init__(self, way: Way, context: Context) -> None:
        self.way = way
        self.context = context
        self._kept: deque[bytes] | None = None  # while nobody reads
        self._is_over = False

    def tell(self, hear: Callable[[], None]) -> None:
        """Has the other end do something, as soon as this has come there."""
        self.way.carry(hear, self.other.context)

    def write(self, data: bytes) -> None:
        if not self._is_over:
            self.tell(lambda: self.other.receive(data))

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
        """The other end is gone."""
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
        """Somebody has come."""
        if self.is_open:
            self._taken.append(connection)
            self._take(connection, "192.0.2.1")
        else:
            connection.close()

    def break_off(self) -> None:
        """The process has ended."""
        self.is_open = False
        for connection in self._taken:
            connection.tell(connection.other.break_off)


async def secure(connection: Socket, above: asyncio.Protocol, *_: object, **__: object) -> None:
    """Stands in for that of `tallystick_node.peers.tls`."""
    connection.above = above
    above.connection_made(connection)  # type: ignore[arg-type]
    connection.tell(connection.other.above.begin)  # type: ignore[attr-defined]


class _Opening(DirectConnection):
    """The SDK's end, which begins once the node has taken it."""

    def __init__(self, connection: Socket) -> None:
        super().__init__()
        self._connection = connection
        self.opened: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def begin(self) -> None:
        if not self.opened.done():
            self.connection_made(self._connection)  # type: ignore[arg-type]
            self.opened.set_result(None)


async def open_link(network: Network, place: int, listener: Listener | None) -> DirectConnection:
    """Stands in for that of the SDK.

    Args:
        network: Of the simulation.
        place: Where the node is.
        listener: Its port.

    Raises:
        OSError: Nobody takes it.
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
