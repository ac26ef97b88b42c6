"""The overlapping attempts of one read.

A slow attempt stays open while the next node is tried, and the first response wins. gRPC calls this
hedging. Every attempt began after the read did, so any of their responses is linearizable.
"""

import asyncio
from typing import Generic

import grpc

from tallystick.transport.direct_connection import raise_rpc_error
from tallystick.transport.nodes import Answer, Node


class ReadAttempts(Generic[Answer]):
    """Waits for the first response to any of a read's attempts."""

    def __init__(self) -> None:
        self._open: dict[asyncio.Task[Answer], Node] = {}

    async def add(
        self, node: Node, call: asyncio.Task[Answer], wait_s: float
    ) -> tuple[Answer, Node]:
        """Adds an attempt, and returns the first response with the node that sent it.

        Raises:
            grpc.aio.AioRpcError: This attempt failed, or no response arrived within `wait_s`.
        """
        self._open[call] = node
        try:
            if response := await self.wait(wait_s, unless_failed=call):
                return response
        finally:
            if not call.done():
                node.replace_if_silent()
        if not call.done():
            raise_rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
        return call.result(), node

    async def wait(
        self, wait_s: float, unless_failed: asyncio.Task[Answer] | None = None
    ) -> tuple[Answer, Node] | None:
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
