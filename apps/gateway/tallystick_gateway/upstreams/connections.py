"""Opens connections to model servers, and tracks what a request has done on its connection."""

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from math import inf
from weakref import WeakSet

import aiohttp
from aiohttp.abc import AbstractStreamWriter, ResolveResult
from aiohttp.client_proto import ResponseHandler
from aiohttp.connector import Connection
from aiohttp.tracing import Trace

from tallystick_gateway import limits
from tallystick_gateway.upstreams.networks import WrongNetwork, network_of


class JsonBody(aiohttp.BytesPayload):
    """Notes when it is sent, which costs less than aiohttp's tracing.

    `reused_at` is when it got a connection that an earlier request had used.
    """

    def __init__(self, data: bytes, on_sent: Callable[[], None]) -> None:
        super().__init__(data, content_type="application/json")
        self.reused_at = -inf
        self._on_sent = on_sent

    async def write_with_length(
        self, writer: AbstractStreamWriter, content_length: int | None
    ) -> None:
        self._on_sent()
        await super().write_with_length(writer, content_length)

    def met_stale_connection(self, error: aiohttp.ClientConnectionError) -> bool:
        """Whether the server has probably closed an idle connection as this request was sent."""
        if isinstance(error, aiohttp.ServerDisconnectedError) and type(error.message) is not str:
            return False  # the message is the start of a response
        return asyncio.get_running_loop().time() < self.reused_at + limits.STALE_CONNECTION_S


class _RestrictedResolver(aiohttp.ThreadedResolver):
    def __init__(self, networks: frozenset[str]) -> None:
        super().__init__()
        self._networks = networks

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        found = await super().resolve(host, port, family)
        if any(network_of(each["host"]) not in self._networks for each in found):
            raise WrongNetwork
        return found


class _ResponseHandler(ResponseHandler):
    def data_received(self, data: bytes) -> None:
        """After a malformed chunk, aiohttp closes the connection, but lets its reader wait."""
        super().data_received(data)
        if self.exception() and self._payload and not self._payload.is_eof():
            self._payload.set_exception(aiohttp.ClientPayloadError())


class _Connector(aiohttp.TCPConnector):
    def __init__(self, networks: frozenset[str] | None, *, keeps_alive: bool) -> None:
        super().__init__(
            limit=0,
            force_close=not keeps_alive,
            keepalive_timeout=limits.UPSTREAM_IDLE_S if keeps_alive else None,
            resolver=None if networks is None else _RestrictedResolver(networks),
        )
        self._factory = partial(_ResponseHandler, loop=self._loop)  # type: ignore[assignment]
        self._used: WeakSet[object] = WeakSet()

    async def connect(
        self,
        req: aiohttp.ClientRequest,
        traces: list[Trace],
        timeout: aiohttp.ClientTimeout,  # noqa: ASYNC109 - aiohttp's signature
    ) -> Connection:
        connection = await super().connect(req, traces, timeout)
        if connection.protocol not in self._used:
            self._used.add(connection.protocol)
        elif isinstance(req.body, JsonBody):
            req.body.reused_at = asyncio.get_running_loop().time()
        return connection


def open_session(networks: frozenset[str] | None, *, keeps_alive: bool) -> aiohttp.ClientSession:
    """Returns a session that connects only into these kinds of network, or into any if None."""
    return aiohttp.ClientSession(
        connector=_Connector(networks, keeps_alive=keeps_alive),
        timeout=aiohttp.ClientTimeout(connect=limits.CONNECT_S),
        auto_decompress=False,  # no compression is requested, so nothing can blow up
        cookie_jar=aiohttp.DummyCookieJar(),  # a cookie would pass between customers
        read_bufsize=limits.STREAM_SLICE_BYTES,
    )
