"""Tells a slow transfer from a dead node or connection.

gRPC shows nothing of a large message until all of it has arrived, and a probe on the same
connection would wait behind the message. So while a transfer lasts, the node is probed on a second
connection, and timeouts count from the last response to a probe. That connection stays open, so
whatever drops the first connection silently, such as a restarted NAT, drops the second too.

A node that responds to probes may still withhold its response, so every wait also has a maximum.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, TypeVar, cast

import grpc
import grpc.aio

from tallystick import limits
from tallystick.transport.direct_connection import make_rpc_error, raise_rpc_error
from tallystick_proto.transport import wire

_Answer = TypeVar("_Answer")
_PROBE_METHOD: Final = f"/{wire.SERVICE}/GetStatus"
SLOW_LINK: Final = (
    "the node responds, but a large message was still in transit, so the link to it or between the "
    "nodes may be too slow"
)


class TransferWatch:
    """Tracks the large messages in transit on one gRPC channel.

    Attributes:
        alive_s: When the node last responded to a probe, in event loop time.
    """

    def __init__(self, dial: Callable[[], grpc.aio.Channel]) -> None:
        """Creates the watch. `dial` creates the second channel, when it is first needed."""
        self.alive_s = -math.inf
        self._dial = dial
        self._channel: grpc.aio.Channel | None = None
        self._prober: asyncio.Task[None] | None = None
        self._in_transit_bytes = 0
        self._overdue_count = 0  # of the transfers that have lasted a probe interval

    @property
    def is_busy(self) -> bool:
        return self._in_transit_bytes > 0

    @property
    def is_slow(self) -> bool:
        """Whether a transfer has just been found to be slow, on a node that is alive."""
        return asyncio.get_running_loop().time() - self.alive_s < limits.SILENCE_S

    @property
    def allowance_s(self) -> float:
        """The time in which the least supported bandwidth commits the messages in transit."""
        crossing_s = self._in_transit_bytes / limits.SUPPORTED_BYTES_PER_S
        return min(limits.CROSSINGS_PER_COMMIT * crossing_s, limits.MAX_TRANSFER_S)

    def connect(self) -> grpc.aio.Channel:
        """Returns the second channel, which starts to connect if necessary."""
        if self._channel is None:
            self._channel = self._dial()
        self._channel.get_state(try_to_connect=True)
        return self._channel

    @contextmanager
    def transfer(self, size_bytes: int) -> Iterator[None]:
        """Marks a message as in transit. The node is probed unless that ends quickly."""
        is_overdue = False

        def start_probes() -> None:
            nonlocal is_overdue
            is_overdue = True
            self._overdue_count += 1
            self._prober = self._prober or loop.create_task(self._probe())

        loop = asyncio.get_running_loop()
        timer = loop.call_later(limits.PROBE_INTERVAL_S, start_probes)
        self._in_transit_bytes += size_bytes
        try:
            yield
        finally:
            timer.cancel()
            self._in_transit_bytes -= size_bytes
            self._overdue_count -= is_overdue
            if self._prober is not None and not self._overdue_count:
                self._prober.cancel()
                self._prober = None

    async def _probe(self) -> None:
        while True:
            probe: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]
            probe = self.connect().unary_unary(_PROBE_METHOD)
            with suppress(grpc.aio.AioRpcError):
                await probe(b"", timeout=limits.DEFAULT_ATTEMPT_TIMEOUT_S)
                self.alive_s = asyncio.get_running_loop().time()
            await asyncio.sleep(limits.PROBE_INTERVAL_S)

    async def wait(self, call: Awaitable[_Answer], timeout_s: float, max_s: float) -> _Answer:
        """Awaits a call for at most `max_s`, and at most `timeout_s` without a sign of life.

        Raises:
            grpc.aio.AioRpcError: The call failed or timed out.
        """
        loop = asyncio.get_running_loop()
        latest_s = loop.time() + max_s
        timer: asyncio.TimerHandle

        def extend_or_expire() -> None:
            nonlocal timer
            due_s = min(self.alive_s + timeout_s, latest_s)
            if due_s > loop.time():
                timer = loop.call_at(due_s, extend_or_expire)  # noqa: F821 - deleted below
            else:
                limit.reschedule(due_s)

        timer = loop.call_later(min(timeout_s, max_s), extend_or_expire)
        try:
            async with asyncio.timeout(None) as limit:
                return await call
        except TimeoutError:
            pass
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED or not self.is_slow:
                raise
        finally:
            timer.cancel()
            del extend_or_expire  # its reference cycle would keep the response in memory
        raise make_rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, timeout_cause(is_slow=self.is_slow))

    async def download(self, call: "grpc.aio.UnaryStreamCall[bytes, _Answer]") -> _Answer:
        """Returns a call's only response, which is in transit once its headers have arrived."""
        try:
            await call.initial_metadata()
            with self.transfer(limits.MAX_MESSAGE_BYTES):
                answer = await call.read()
                is_last = answer is not grpc.aio.EOF and await call.read() is grpc.aio.EOF
        finally:
            call.cancel()
        if answer is None or not is_last:
            raise_rpc_error(grpc.StatusCode.INTERNAL, "the response is malformed")
        return cast("_Answer", answer)

    async def close(self) -> None:
        if self._prober is not None:
            self._prober.cancel()
        if self._channel is not None:
            await self._channel.close()


def timeout_cause(*, is_slow: bool) -> str:
    return f"({SLOW_LINK})" if is_slow else "Deadline Exceeded"
