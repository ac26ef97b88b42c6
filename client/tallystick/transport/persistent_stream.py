"""A persistent gRPC stream for frequent, sequential submissions.

A gRPC call's overhead (headers, status and their objects) exceeds the cost of a small message. A
message sent soon after the last response therefore reuses an open `SubmitStream`. It carries one
message at a time, so the next response always belongs to it. While it is busy, other messages use
unary calls.

The stream closes after `LINE_IDLE_S` of inactivity or after `LINE_LIFE_S`, well before a node would
close it. If it breaks, its message's outcome is unknown, as with a unary call.
"""

import asyncio
import math
import re
from typing import TYPE_CHECKING, Final

import grpc
import grpc.aio

from tallystick import limits
from tallystick.transport.direct_connection import raise_rpc_error
from tallystick_proto.transport import wire

if TYPE_CHECKING:
    from collections.abc import Callable

    Call = grpc.aio.StreamStreamCall[bytes, wire.SubmitResponse]

# A node sets this key, with a retry delay, when it rejects a call without reading it.
_PUSHBACK_KEY: Final = "grpc-retry-pushback-ms"
_MAX_PORT: Final = 65_535
_PORT_DIGITS: Final = 5
_RAFT_ID: Final = re.compile("[0-9]{1,20}")
_ENDED: Final = "the node ended the call"


class StreamUnavailable(Exception):  # noqa: N818 - a public name; never leaves the SDK
    """The node rejected the persistent stream without reading the message, so the caller should use
    a unary call.
    """


class PersistentStream:
    def __init__(
        self, open_call: "Callable[[], Call]", found_links: "Callable[[int, str], None]"
    ) -> None:
        """Creates the stream without opening it.

        Args:
            open_call: Opens a `SubmitStream` call.
            found_links: Called with the node's port for direct connections, and its TLS name. The
                name is empty if the node is too old to report it.
        """
        self._open_call = open_call
        self._found_links = found_links
        self._call: Call | None = None
        self._is_busy = False
        self._is_over = False  # close as soon as the current request finishes
        self._is_refused = False
        self._is_new = False
        self._opened_s = 0.0
        self._answered_s = -math.inf
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_worthwhile(self) -> bool:
        """Whether the stream is worth using: it is not busy, and the node has responded
        recently.
        """
        if self._is_busy or self._is_refused:
            return False
        return asyncio.get_running_loop().time() - self._answered_s < limits.LINE_IDLE_S

    def on_response(self) -> None:
        self._answered_s = asyncio.get_running_loop().time()

    async def call(self, message: bytes, timeout_s: float) -> wire.SubmitResponse:
        """Sends a message on the stream and returns the response.

        Raises:
            StreamUnavailable: The node does not accept streams.
            grpc.aio.AioRpcError: The stream broke or timed out.
        """
        call = self._current_call()  # first, because a busy stream is not replaced
        self._is_busy = True
        answer: object = None
        try:
            async with asyncio.timeout(timeout_s):
                await call.write(message)
                answer = await call.read()
                await self._discover_direct_port(call)
        except TimeoutError:
            raise_rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, "timed out waiting for a response")
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            # gRPC also raises this when a call ends during a write.
            raise_rpc_error(grpc.StatusCode.UNAVAILABLE, _ENDED)
        except (asyncio.InvalidStateError, grpc.aio.UsageError):
            raise_rpc_error(grpc.StatusCode.UNAVAILABLE, _ENDED)
        except grpc.aio.AioRpcError as error:
            # If the call ends during the write, grpcio may replace its status with INTERNAL
            # (grpc/grpc#36066). That can hide a rejection, but does not prove one.
            self._is_refused = error.code() is grpc.StatusCode.UNIMPLEMENTED or _PUSHBACK_KEY in (
                error.trailing_metadata() or ()
            )
            if self._is_refused:
                raise StreamUnavailable from error
            raise
        finally:
            self._is_busy = False
            if not isinstance(answer, wire.SubmitResponse):
                self._answered_s = -math.inf
                self.end()
            elif self._is_over:
                self.end()
        if not isinstance(answer, wire.SubmitResponse):
            raise_rpc_error(grpc.StatusCode.UNAVAILABLE, _ENDED)
        return answer

    def end(self) -> None:
        """Closes the stream, after the current request if one is in flight."""
        self._is_over = self._is_busy
        if self._is_busy:
            return
        if self._timer is not None:
            self._timer.cancel()
        if self._call is not None:
            self._call.cancel()
        self._timer = self._call = None

    def _current_call(self) -> "Call":
        now_s = asyncio.get_running_loop().time()
        if self._call is not None and (
            self._call.done() or now_s - self._opened_s > limits.LINE_LIFE_S
        ):
            self.end()
        if self._call is None:
            self._call, self._opened_s = self._open_call(), now_s
            self._is_new = True
            self._start_idle_timer(limits.LINE_IDLE_S)
        return self._call

    async def _discover_direct_port(self, call: "Call") -> None:
        if self._is_new:
            self._is_new = False
            # In older versions of grpcio, `dict` takes the pairs of a `Metadata` for its keys.
            metadata = dict(iter(await call.initial_metadata() or ()))
            port = str(metadata.get(wire.LINKS_KEY, ""))
            raft_id = str(metadata.get(wire.LINKS_NODE_KEY, ""))
            name = f"node-{raft_id}" if _RAFT_ID.fullmatch(raft_id) else ""
            if port.isdecimal() and len(port) <= _PORT_DIGITS and int(port) <= _MAX_PORT:
                self._found_links(int(port), name)

    def _start_idle_timer(self, wait_s: float) -> None:
        self._timer = asyncio.get_running_loop().call_later(wait_s, self._close_if_idle)

    def _close_if_idle(self) -> None:
        left_s = self._answered_s + limits.LINE_IDLE_S - asyncio.get_running_loop().time()
        if self._is_busy or left_s > 0:
            self._start_idle_timer(max(left_s, limits.LINE_IDLE_S / 2))
        else:
            self.end()
