"""The client-facing gRPC server, with per-connection limits and timeouts.

The transport (`core/server`) speaks TLS and HTTP/2 on a thread of its own. It enforces the limits
in `TransportLimits`, deadlines and cancellation, and hands over its events in batches. This module
accepts the connections, and runs each call's handler in a task. These rules apply to every handler,
including health and any service added later:

1. A call counts against a pool (capacities.py) until its response has reached the socket. Above its
   host's share of calls, Submit responds with OVERLOADED, which tells the client that nothing was
   proposed, so no lookup is needed. That requires reading the request, so at most `MAX_TURNED_AWAY`
   calls get this response at once. All others fail unread with RESOURCE_EXHAUSTED and a delay in
   `grpc-retry-pushback-ms`. The handler of a long stream calls `Call.move_to`.
2. Calls on a blocked connection wait `BARRED_DELAY_S` and fail with PERMISSION_DENIED. Failing
   immediately would allow retries at full speed.
3. A unary request must arrive within `REQUEST_TIMEOUT_S`. A malformed request is INVALID_ARGUMENT.
4. The client must read each streamed response within `ANSWER_WRITE_TIMEOUT_S`, or the call ends
   after that response. No call outlives its connection, which lasts at most
   `MAX_CONNECTION_AGE_MS`.
5. A handler's task is cancelled when its call is cancelled or expires.
6. Handlers take only so many requests in one iteration of the event loop (read_turns.py).

Client-streaming handlers read their own requests and apply their own idle timeouts.
"""

import asyncio
import inspect
import socket
from collections.abc import Callable, Iterable, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final, TypeAlias, cast

import grpc
import structlog
from google.protobuf.message import DecodeError
from grpc import aio
from tallystick_core import GrpcTransport, ServerCertificate

from tallystick_ledger.codes import Code
from tallystick_node import limits
from tallystick_node.capacities import Pool, connection_name
from tallystick_node.clients.access import RULES
from tallystick_node.clients.grpc_call import Call, CallAbortedError, Handler, Metadata
from tallystick_node.clients.port_quotas import PortQuotas, Slot
from tallystick_node.clients.read_turns import ReadTurns
from tallystick_node.fair_queue import ConnectionTable
from tallystick_node.fatal_errors import is_failure
from tallystick_node.limits import (
    BARRED_DELAY_S,
    MAX_TURNED_AWAY,
    REQUEST_TIMEOUT_S,
    RETRY_AFTER_MS,
    STATUS_TIMEOUT_S,
)
from tallystick_node.listener import Listener
from tallystick_node.portability import set_user_timeout
from tallystick_node.writing.responses import reject_message
from tallystick_proto.transport.wire import SUBMIT_METHOD, WireError

OnRefused: TypeAlias = Callable[[grpc.StatusCode], None]
"""Called with the status of each call that the node ends with an error or turns away."""

PUSHBACK_KEY: Final = "grpc-retry-pushback-ms"
# The kinds of the transport's events.
OPENED, MESSAGE, COMPRESSED_MESSAGE, END_OF_INPUT, WRITTEN, CLOSED, DISCONNECTED = range(7)
_STATUS_CODES: Final = {code.value[0]: code for code in grpc.StatusCode}

_log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class TransportLimits:
    """The limits that the transport enforces. `tallystick_core._server` describes them."""

    max_streams: int = limits.MAX_CONNECTION_STREAMS
    max_message_bytes: int = limits.MAX_REQUEST_BYTES
    max_metadata_bytes: int = limits.MAX_METADATA_BYTES
    max_pending_calls: int = limits.MAX_PENDING_CALLS
    max_pending_bytes: int = limits.MAX_PENDING_BYTES
    handshake_timeout: timedelta = timedelta(milliseconds=limits.HANDSHAKE_TIMEOUT_MS)
    idle_timeout: timedelta = timedelta(milliseconds=limits.IDLE_CONNECTION_MS)
    max_age: timedelta = timedelta(milliseconds=limits.MAX_CONNECTION_AGE_MS)
    grace: timedelta = timedelta(milliseconds=limits.CONNECTION_GRACE_MS)
    status_timeout: timedelta = timedelta(seconds=STATUS_TIMEOUT_S)
    keepalive: timedelta = timedelta(milliseconds=limits.CLIENT_KEEPALIVE_MS)
    keepalive_timeout: timedelta = timedelta(milliseconds=limits.CLIENT_KEEPALIVE_TIMEOUT_MS)
    ping_interval: timedelta = timedelta(milliseconds=limits.CLIENT_PING_INTERVAL_MS)
    write_timeout: timedelta = timedelta(seconds=limits.ANSWER_WRITE_TIMEOUT_S)


@dataclass(frozen=True)
class _MethodName(grpc.HandlerCallDetails):
    method: str
    invocation_metadata: tuple[tuple[str, str | bytes], ...] = ()


class ClientServer:
    """Serves the RPCs that have an access rule. Use only on the event loop."""

    _transport: GrpcTransport

    def __init__(
        self, connections: ConnectionTable, on_refused: OnRefused = lambda _: None
    ) -> None:
        """`connections` is shared with the pipeline, which reports invalid signatures to it."""
        self._connections = connections
        self._on_refused = on_refused
        self._quotas = PortQuotas(connections.capacities)
        self._disconnected = asyncio.Event()
        self._listener = Listener(self._accept, waits_for_data=False)
        self._handlers: dict[str, Handler] = {}
        self._calls: dict[int, Call] = {}
        self._cancelled: set[asyncio.Task[None]] = set()
        self._turned_away: set[int] = set()
        self._turns = ReadTurns()
        self._is_flush_due = False

    # -- lifecycle -------------------------------------------------------------------------------

    def add_generic_rpc_handlers(self, services: Iterable[grpc.GenericRpcHandler]) -> None:
        """Adds the services' methods. One without an access rule stays UNIMPLEMENTED."""
        for service in services:
            for method in RULES:
                if (handler := service.service(_MethodName(method))) is not None:
                    self._handlers[method] = handler

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, Handler]) -> None:
        """Does nothing. Generated code calls this with the handlers that it has just added."""

    def services(self) -> list[str]:
        """Returns the full names of the services that have been added."""
        return sorted({method.split("/")[1] for method in self._handlers})

    def listen(
        self,
        address: str,
        certificate: Callable[[], ServerCertificate],
        transport_limits: TransportLimits | None = None,
    ) -> int:
        """Starts serving on HOST:PORT or a Unix socket, and returns the bound port or 0.

        `certificate` is called for each new connection. Call `stop` even if this fails.

        Raises:
            OSError: The address is in use or is not local.
        """
        self._certificate = certificate
        self._limits = transport_limits or TransportLimits()
        self._transport = transport = GrpcTransport(self._limits)
        loop = asyncio.get_running_loop()
        loop.add_reader(transport.fileno(), lambda: self.dispatch(transport.take_events()))
        return self._listener.open(address)

    async def stop(self, grace_s: float) -> None:
        """Refuses new calls, and ends those that are open after `grace_s` with UNAVAILABLE."""
        self._listener.close()
        self._commands().drain()
        connected = self._connections.capacities[Pool.CONNECTIONS].holders
        await self._wait_for_disconnects(lambda: not connected, grace_s)
        self._commands().end_calls()
        busy = {call.peer() for call in self._calls.values()}
        await self._wait_for_disconnects(lambda: connected.isdisjoint(busy), STATUS_TIMEOUT_S)
        asyncio.get_running_loop().remove_reader(self._transport.fileno())
        self._transport.close()
        self.dispatch(self._transport.take_events())
        await asyncio.gather(*self._cancelled, return_exceptions=True)

    async def _wait_for_disconnects(self, is_done: Callable[[], bool], timeout_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not is_done():
                    self._disconnected.clear()
                    await self._disconnected.wait()

    def _accept(self, connection: socket.socket, host: str) -> None:
        # Closing does nothing once the transport has the socket. An error means the client is gone.
        with connection, suppress(OSError):
            port = 0
            if connection.family != socket.AF_UNIX:
                port = connection.getpeername()[1]
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                # Ends a connection whose client takes no data, which a ping could not overtake.
                timeout_ms = self._limits.keepalive_timeout // timedelta(milliseconds=1)
                set_user_timeout(connection, timeout_ms)
            name = connection_name(host, port)
            if self._quotas.try_acquire(Slot(Pool.CONNECTIONS, name)):
                self._commands().adopt(connection, name, self._certificate())

    # -- the transport's events and commands -----------------------------------------------------

    def dispatch(self, events: list[tuple[int, int, Any]]) -> None:
        """Handles a batch of the transport's events."""
        for kind, number, value in events:
            if kind == OPENED:
                self._on_opened(number, *value)
            elif kind == CLOSED:
                self._on_closed(number, value)
            elif kind == DISCONNECTED:
                self._quotas.release(Slot(Pool.CONNECTIONS, value))
                self._disconnected.set()
            elif (call := self._calls.get(number)) is None:
                pass
            elif kind == END_OF_INPUT:
                call.on_end_of_input(value and (_STATUS_CODES[value[0]], value[1]))
            elif kind == WRITTEN:
                call.on_written()
            else:
                call.on_message(value, is_compressed=kind == COMPRESSED_MESSAGE)
        if self._is_flush_due:  # the transport reads a refused call until it learns of the refusal
            self._transport.flush()

    def _commands(self) -> GrpcTransport:
        """Returns the transport, which gets all commands of a loop iteration in one batch."""
        if not self._is_flush_due:
            self._is_flush_due = True
            asyncio.get_running_loop().call_soon(self._flush)
        return self._transport

    def _flush(self) -> None:
        self._is_flush_due = False
        self._transport.flush()

    def _on_opened(
        self, number: int, peer: str, method: str, headers: list[tuple[str, bytes]]
    ) -> None:
        handler = self._handlers.get(method)
        if handler is None:
            code = grpc.StatusCode.UNIMPLEMENTED
            self._commands().finish(number, code.value[0], "Method not found!", ())
            return
        call = Call(number, peer, headers, handler, self._commands, self._turns, self._quotas)
        if call.slot is None:
            self._on_refused(grpc.StatusCode.RESOURCE_EXHAUSTED)
            if method != SUBMIT_METHOD or len(self._turned_away) >= MAX_TURNED_AWAY:
                why = Slot(Pool.CALLS, peer).refusal
                pushback = ((PUSHBACK_KEY, str(RETRY_AFTER_MS)),)
                call.finish(grpc.StatusCode.RESOURCE_EXHAUSTED, why, pushback)
                return
            self._turned_away.add(number)
        self._calls[number] = call
        call.task = asyncio.get_running_loop().create_task(self._run(call, handler))

    def _on_closed(self, number: int, refusal: int) -> None:
        if refusal:
            self._on_refused(_STATUS_CODES[refusal])
        call = self._calls.pop(number, None)
        if call is None:
            return
        call.release_slot()
        self._turned_away.discard(number)
        if call.task.cancel():
            self._cancelled.add(call.task)
            call.task.add_done_callback(self._cancelled.discard)
        del call.task  # a cancelled task's traceback refers to the call

    # -- handlers --------------------------------------------------------------------------------

    async def _run(self, call: Call, handler: Handler) -> None:
        """Runs a call's handler, and ends the call with the resulting status."""
        try:
            if call.slot is not None:
                await self._serve(call, handler)
            else:
                message = cast("bytes", await _read_request(call))
                call.respond(reject_message(message, Code.OVERLOADED))
        except CallAbortedError as error:
            self._refuse(call, error.code, error.details, error.metadata)
        except (WireError, DecodeError) as error:
            self._refuse(call, grpc.StatusCode.INVALID_ARGUMENT, f"malformed request: {error}")
        except BaseException as error:  # includes Rust panics
            if not is_failure(error):
                call.finish(grpc.StatusCode.CANCELLED)
                raise
            _log.exception("a call's handler failed")
            call.finish(grpc.StatusCode.UNKNOWN, "the call failed: the node's log has the reason")
        else:
            call.finish(grpc.StatusCode.OK)

    def _refuse(self, call: Call, code: grpc.StatusCode, why: str, metadata: Metadata = ()) -> None:
        if call.slot is not None:  # otherwise it was reported when it was turned away
            self._on_refused(code)
        call.finish(code, why, metadata)

    async def _serve(self, call: Call, handler: Handler) -> None:
        if self._connections.is_blocked(call.peer()):
            await asyncio.sleep(BARRED_DELAY_S)
            raise CallAbortedError(
                grpc.StatusCode.PERMISSION_DENIED,
                "this connection is blocked because it sent too many invalid signatures",
            )
        work = cast(
            "Callable[[object, Call], Any]",
            handler.unary_unary
            or handler.unary_stream
            or handler.stream_unary
            or handler.stream_stream,
        )
        outcome = work(None if handler.request_streaming else await _read_request(call), call)
        if not handler.response_streaming:
            call.respond(await outcome)
        elif inspect.isasyncgen(outcome):
            async with aclosing(outcome):
                async for response in outcome:
                    await call.write(response)
        else:
            await outcome


async def _read_request(call: Call) -> object:
    """Reads the call's single request, aborting if it is missing or too slow."""
    if call.has_input:
        request = await call.read()
    else:
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                request = await call.read()
        except TimeoutError:
            raise CallAbortedError(
                grpc.StatusCode.DEADLINE_EXCEEDED,
                f"timed out after {REQUEST_TIMEOUT_S:.0f} s waiting for the request",
            ) from None
    if request is aio.EOF:
        raise CallAbortedError(grpc.StatusCode.INVALID_ARGUMENT, "missing request message")
    call.discard_input()
    return request
