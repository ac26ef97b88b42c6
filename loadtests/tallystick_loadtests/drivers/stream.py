"""A load driver that sends pre-signed messages over one gRPC stream.

One task writes while the window has room, and another reads the responses, which arrive in order.
If the stream breaks, it is reopened to the new leader, and unanswered messages are resent unchanged
before any new ones. Their latency includes the interruption.
"""

import asyncio
import time
from collections import deque
from typing import Final

from grpc import aio

from tallystick_loadtests.connection import LeaderTracker, StreamCall, TargetCluster, submit_stream
from tallystick_loadtests.response_counts import Outcome
from tallystick_loadtests.send_schedule import Pacer
from tallystick_proto.transport import wire

ANSWER_TIMEOUT_S: Final = 60.0
_BROKEN: Final = (aio.AioRpcError, aio.UsageError, asyncio.InvalidStateError, TimeoutError)

Sent = tuple[int, float]
"""A sent message's index and the time from which its latency is measured."""


class StreamDriver:
    """Streams messages to the leader, with at most `window` of them in flight."""

    def __init__(self, target: TargetCluster, messages: list[bytes], window: int) -> None:
        self.outcome = Outcome()
        self._target = target
        self._leader = LeaderTracker(target)
        self._messages = messages
        self._window = window
        self._again: deque[Sent] = deque()
        self._under_way: deque[Sent] = deque()
        self._hint: wire.LeaderHint | None = None
        self._changed = asyncio.Event()

    async def run(self, pacer: Pacer) -> None:
        """Sends all messages, reconnecting and resending after a failure or redirect."""
        started = False
        while True:
            async with self._target.channel(self._leader.address) as channel:
                if not started:
                    await asyncio.wait_for(channel.channel_ready(), ANSWER_TIMEOUT_S)
                    pacer.start()
                    started = True
                complete = await self._run_stream(submit_stream(channel), pacer)
            if complete:
                break
            self._again.extendleft(reversed(self._under_way))
            self._under_way.clear()
            await asyncio.sleep(self._leader.on_failure(self._hint))
            self._hint = None
        self.outcome.elapsed_s = pacer.elapsed_s

    async def _run_stream(self, call: StreamCall, pacer: Pacer) -> bool:
        """Exchanges messages on one stream and returns False if it was interrupted."""
        room = asyncio.Semaphore(self._window)
        writer = asyncio.create_task(self._write(call, pacer, room))
        writer.add_done_callback(lambda _: self._changed.set())
        try:
            while not (writer.done() and not self._under_way):
                if not self._under_way:
                    self._changed.clear()
                    await self._changed.wait()
                    continue
                answer = await asyncio.wait_for(call.read(), ANSWER_TIMEOUT_S)
                if not isinstance(answer, wire.SubmitResponse) or not self._handle_response(answer):
                    return False
                room.release()
            await writer
        except _BROKEN:
            return False
        finally:
            writer.cancel()
            await asyncio.gather(writer, return_exceptions=True)
            call.cancel()
        return True

    def _handle_response(self, answer: wire.SubmitResponse) -> bool:
        position, since_s = self._under_way[0]
        if not self.outcome.take(answer, position, (time.perf_counter() - since_s) * 1000):
            self._hint = answer.leader
            return False
        self._under_way.popleft()
        return True

    async def _write(self, call: StreamCall, pacer: Pacer, room: asyncio.Semaphore) -> None:
        """Sends retries first and then new messages, while fewer than `window` are in flight."""
        while True:
            await room.acquire()
            turn = self._again.popleft() if self._again else await pacer.next()
            if turn is None:
                return
            self._under_way.append(turn)
            self._changed.set()
            await call.write(self._messages[turn[0]])
