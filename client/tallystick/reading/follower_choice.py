"""Chooses a follower for long reads of history, so that they do not delay payments on the leader.

A client that reads little never connects to a follower. Once it has read `LONG_READ_BYTES` of
history, it times a linearizable status request at each node, in the background. At a follower, that
time includes the follower's round trip to the leader. The fastest follower is chosen if it is about
as fast as the leader. The choice ends after `FOLLOWER_CHOICE_S`, or at its first failure.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from tallystick import limits
from tallystick.errors import TallystickError
from tallystick.transport.node_pool import NodePool
from tallystick_proto.v1.ledger_pb2 import GetStatusResponse

# The first request may have to connect, and load can delay another.
_PROBES: Final = 3


class FollowerChoice:
    """Tracks how much history a client reads, and where it should read more."""

    def __init__(
        self, pool: NodePool, status_at: Callable[[str], Awaitable[GetStatusResponse]]
    ) -> None:
        """`status_at` sends one linearizable status request to an address."""
        self._pool = pool
        self._status_at = status_at
        self._read_bytes = 0
        self._address: str | None = None
        self._chosen_s = -math.inf
        self._probing: asyncio.Task[None] | None = None

    @property
    def address(self) -> str | None:
        """The follower that should serve the next long read, or None for the presumed leader."""
        age_s = asyncio.get_running_loop().time() - self._chosen_s
        # The second period covers the probes that renew the choice.
        is_valid = age_s < 2 * limits.FOLLOWER_CHOICE_S and self._address in self._pool.addresses
        return self._address if is_valid else None

    def on_response(self, size_bytes: int) -> None:
        """Counts a long read's response, and starts the probes if they are due."""
        loop = asyncio.get_running_loop()
        if loop.time() - self._chosen_s < limits.FOLLOWER_CHOICE_S:
            return
        self._read_bytes += size_bytes
        if self._read_bytes >= limits.LONG_READ_BYTES and len(self._pool.addresses) > 1:
            self._read_bytes, self._chosen_s = 0, loop.time()
            self._probing = loop.create_task(self._choose())

    def on_failure(self) -> None:
        self._address = None

    def close(self) -> None:
        """Stops the probes."""
        if self._probing is not None:
            with suppress(RuntimeError):  # its event loop is closed
                self._probing.cancel()

    async def _choose(self) -> None:
        probes = await asyncio.gather(*map(self._probe, self._pool.addresses))
        leader_s = min((took_s for took_s, _, role in probes if role == "leader"), default=0.0)
        near_s = leader_s * limits.NEAR_FOLLOWER_FACTOR + limits.NEAR_FOLLOWER_MARGIN_S
        near = [each for each in probes if each[2] == "follower" and each[0] <= near_s]
        self._address = min(near)[1] if near else None

    async def _probe(self, address: str) -> tuple[float, str, str]:
        """Returns a node's shortest response time, its address and its role, which is empty if the
        node failed.
        """
        loop, shortest_s = asyncio.get_running_loop(), math.inf
        try:
            for _ in range(_PROBES):
                started_s = loop.time()
                status = await self._status_at(address)
                shortest_s = min(shortest_s, loop.time() - started_s)
        except TallystickError:
            return math.inf, address, ""
        return shortest_s, address, status.role
