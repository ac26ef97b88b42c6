"""Connects the SDK to fake nodes without sockets, in virtual time.

Time passes only while every task waits, so deadlines are exact and cost nothing. A test that uses
this network cannot use threads.
"""

import asyncio

import grpc.aio
import pytest
from tests.client.sim_cluster import SimNode, StreamedRead, _Call, _Details, rpc_error
from tests.stalls import LoopClock

from tallystick.transport.node_pool import NodePool
from tallystick_proto.transport import wire

in_memory = pytest.mark.usefixtures("network")
_DELAY_S = 0.0001


class MemoryNetwork:
    """Replaces gRPC's servers, the SDK's connections and the running loop's clock."""

    def __init__(self, patch):
        self.now_s = 0.0
        self._servers = {}
        loop = asyncio.get_running_loop()
        patch.setattr(loop, "time", lambda: self.now_s)
        patch.setattr(loop._selector, "select", self._skip)
        patch.setattr(asyncio, "to_thread", _inline)  # time must not pass while a thread works
        patch.setattr(LoopClock, "advance_s", self._skip)
        patch.setattr(grpc.aio, "server", lambda **_: _Server(self._servers))
        patch.setattr(NodePool, "node", self._servers.__getitem__)

    def script(self, method, *responses):
        """Sets each node's response to a read. Earlier nodes respond sooner.

        A response is a message, a function of the request's bytes, a status code, or None for the
        node's own.
        """
        for server, response in zip(self._servers.values(), responses, strict=False):
            server.scripted[method.path] = response

    def _skip(self, seconds):
        assert seconds is not None, "every task waits forever"
        self.now_s += seconds
        return []


async def _inline(function, *arguments):
    return function(*arguments)


class _Server(SimNode):
    """A gRPC server for its fake node, and a connection for the SDK."""

    has_connected = True

    def __init__(self, servers):
        super().__init__(None, 0, 0)
        self._servers, self.scripted = servers, {}

    def add_generic_rpc_handlers(self, handlers):
        (self._handlers,) = handlers

    def add_insecure_port(self, address):
        host, port = address.split(":")
        self._port = int(port) or len(self._servers) + 1
        self.address = f"{host}:{self._port}"
        return self._port

    async def start(self):
        self._servers[self.address] = self

    async def stop(self, _grace):
        self.is_up = False

    async def take(self, message):
        await asyncio.sleep(_DELAY_S)
        request = wire.encode_submit_request(message)
        return await self._handle(f"/{wire.SERVICE}/Submit", request, None)

    async def call(self, method, request, token, timeout_s, _max_s=0.0):
        await asyncio.sleep(_DELAY_S * self._port)
        response = self.scripted.get(method.path)
        if isinstance(response, grpc.StatusCode):
            raise rpc_error(response, "scripted")
        if response is not None:
            return response(request) if callable(response) else response
        try:
            async with asyncio.timeout(timeout_s):
                return await self._handle(method.path, request, token)
        except TimeoutError:
            raise rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, "too slow") from None

    def follow(self, *read):
        return StreamedRead(self._handlers, *read)

    async def _handle(self, path, request, token):
        handler = self._handlers.service(_Details(path))
        if handler is None:
            raise rpc_error(grpc.StatusCode.UNIMPLEMENTED, "no such method")
        decode = handler.request_deserializer or bytes
        return await handler.unary_unary(decode(request), _Call(token))
