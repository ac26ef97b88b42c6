"""Bounds the requests that handlers take in one iteration of the event loop.

The transport can hand over thousands of requests at once, and a kilobyte can inflate to a megabyte.
Raft's ticks and all payments would wait for them. Requests beyond `REQUESTS_AT_ONCE` therefore wait
for later iterations, in which the hosts take turns.
"""

import asyncio

from tallystick_node.capacities import parse_host
from tallystick_node.fair_queue import FairQueue
from tallystick_node.limits import REQUESTS_AT_ONCE


class ReadTurns:
    """A budget of requests per loop iteration, shared by all calls. Use only on the event loop."""

    def __init__(self) -> None:
        self._spent = 0
        self._waiting: FairQueue[tuple[asyncio.Future[None], int]] = FairQueue(REQUESTS_AT_ONCE)

    async def take(self, connection: str, weight: int) -> None:
        """Waits until a request that counts for `weight` (at most the budget) may be handled."""
        if self._spent < REQUESTS_AT_ONCE:  # then nothing is waiting
            if not self._spent:
                asyncio.get_running_loop().call_soon(self._renew)
            self._spent += weight
            return
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.push(parse_host(connection), (turn, weight), weight)
        await turn

    def _renew(self) -> None:
        self._spent = 0
        while self._spent < REQUESTS_AT_ONCE and (
            found := self._waiting.pop_fitting(REQUESTS_AT_ONCE)
        ):
            turn, weight = found[1]
            if not turn.done():  # otherwise its call was cancelled
                turn.set_result(None)
                self._spent += weight
        if self._spent:
            asyncio.get_running_loop().call_soon(self._renew)
