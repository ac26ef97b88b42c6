"""A load driver that sends each pre-signed message in its own unary call.

A fixed number of workers share one channel, and each has one call in flight. An unanswered message
is resent unchanged, and its latency includes the retries.
"""

import asyncio
import time
from typing import Final

from grpc import aio

from tallystick_cluster.raw_submission import AsyncSubmit, async_submitter
from tallystick_loadtests.connection import LeaderTracker, TargetCluster
from tallystick_loadtests.response_counts import Outcome
from tallystick_loadtests.send_schedule import Pacer

ANSWER_TIMEOUT_S: Final = 10.0


class UnaryDriver:
    """Sends messages to the leader from `workers` concurrent tasks."""

    def __init__(self, target: TargetCluster, messages: list[bytes], workers: int) -> None:
        self.outcome = Outcome()
        self._leader = LeaderTracker(target)
        self._target = target
        self._messages = messages
        self._workers = workers
        self._channels: dict[str, aio.Channel] = {}
        self._submits: dict[str, AsyncSubmit] = {}

    async def run(self, pacer: Pacer) -> None:
        """Sends all messages, retrying each one until a leader responds."""
        try:
            self._submit_at(self._leader.address)
            for channel in self._channels.values():
                await asyncio.wait_for(channel.channel_ready(), ANSWER_TIMEOUT_S)
            pacer.start()
            await asyncio.gather(*(self._run_worker(pacer) for _ in range(self._workers)))
            self.outcome.elapsed_s = pacer.elapsed_s
        finally:
            for channel in self._channels.values():
                await channel.close()

    def _submit_at(self, address: str) -> AsyncSubmit:
        if address not in self._submits:
            channel = self._channels[address] = self._target.channel(address)
            self._submits[address] = async_submitter(channel)
        return self._submits[address]

    async def _run_worker(self, pacer: Pacer) -> None:
        outcome, messages = self.outcome, self._messages
        while (turn := await pacer.next()) is not None:
            position, since_s = turn
            while True:
                address = self._leader.address
                try:
                    answer = await self._submit_at(address)(
                        messages[position], timeout=ANSWER_TIMEOUT_S
                    )
                except aio.AioRpcError:
                    hint = None
                else:
                    if outcome.take(answer, position, (time.perf_counter() - since_s) * 1000):
                        break
                    hint = answer.leader
                if self._leader.address == address:  # no other worker has switched nodes yet
                    await asyncio.sleep(self._leader.on_failure(hint))
