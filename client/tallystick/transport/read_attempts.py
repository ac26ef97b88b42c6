"""The overlapping attempts of one read.

A slow attempt stays open while the next node is tried, and the first response wins. gRPC calls this
hedging. Every attempt began after the read did, so any of their responses is linearizable. The
next node is not tried while a large response is arriving, because both would share the link.
"""

import asyncio
from typing import Generic

import grpc

from tallystick.transport.direct_connection import raise_rpc_error
from tallystick.transport.nodes import Node, Response
from tallystick.transport.transfer_watch import timeout_cause


class ReadAttempts(Generic[Response]):
    """Waits for the first response to any of a read's attempts."""

    def __init__(self) -> None:
        self._open: dict[asyncio.Task[Response], Node] = {}

    async def add(
        self, node: Node, call: asyncio.Task[Response], wait_s: float, max_s: float = 0.0
    ) -> tuple[Response, Node]:
        """Adds an attempt, and returns the first response with the node that sent it.

        While a large message is in transit, `wait_s` is extended up to `max_s`.

        Raises:
            grpc.aio.AioRpcError: This attempt failed, or no response arrived within `wait_s`.
        """
        self._open[call] = node
        loop, watch, left_s = asyncio.get_running_loop(), node.watch, wait_s
        latest_s = loop.time() + max_s
        try:
            while True:
                if response := await self.wait(left_s, unless_failed=call):
                    return response
                left_s = min(watch.alive_s + wait_s, latest_s) - loop.time()
                if call.done() or left_s <= 0:
                    break
        finally:
            if not call.done():
                node.replace_if_silent()
        if not call.done():
            raise_rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, timeout_cause(is_slow=watch.is_slow))
        return call.result(), node

    async def wait(
        self, wait_s: float, unless_failed: asyncio.Task[Response] | None = None
    ) -> tuple[Response, Node] | None:
        """Returns the first response and its node, or None after `wait_s`."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + wait_s
        while self._open:
            done, _ = await asyncio.wait(
                self._open, timeout=until_s - loop.time(), return_when=asyncio.FIRST_COMPLETED
            )
            for call in [each for each in self._open if each in done]:
                node = self._open.pop(call)
                if not call.cancelled() and call.exception() is None:
                    return call.result(), node
            if not done or unless_failed in done:
                return None
        await asyncio.sleep(until_s - loop.time())
        return None
