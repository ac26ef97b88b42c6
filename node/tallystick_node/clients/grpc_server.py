"""The client-facing gRPC server, with per-connection limits and timeouts.

gRPC accepts a call once its headers arrive, and then waits indefinitely for the request. A client
that sends nothing, sends very slowly or never reads responses could hold calls open forever.
`CallLimits` therefore wraps every handler on the port, including health and any service added
later:

1. A call counts against its connection's share of `MAX_OPEN_CALLS` (fair_queue.py). Above the
   share, Submit responds with OVERLOADED, which tells the client that nothing was proposed, so no
   lookup is needed. That requires reading the request, so at most `MAX_TURNED_AWAY` calls get this
   response at once. All others fail unread with RESOURCE_EXHAUSTED and a delay in
   `grpc-retry-pushback-ms`.
2. Calls on a blocked connection wait `BARRED_DELAY_S` and fail with PERMISSION_DENIED. Failing
   immediately would allow retries at full speed.
3. A unary request must arrive within `REQUEST_TIMEOUT_S`. To enforce this, it is read here as a
   stream of one message, which is identical on the wire. A malformed request is INVALID_ARGUMENT.
4. The client must read each streamed response within `ANSWER_WRITE_TIMEOUT_S`, or the call ends
   after that response. No call outlives its connection, which lasts at most
   `MAX_CONNECTION_AGE_MS`.

Client-streaming handlers read their own requests and apply their own idle timeouts.
"""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeAlias, cast

import grpc
from google.protobuf.message import DecodeError
from grpc import aio

from tallystick_ledger.codes import Code
from tallystick_node.clients.access import RULES
from tallystick_node.clients.authentication import abort
from tallystick_node.fair_queue import ConnectionTable
from tallystick_node.limits import (
    ANSWER_WRITE_TIMEOUT_S,
    BARRED_DELAY_S,
    CLIENT_SERVER_OPTIONS,
    MAX_CONCURRENT_CALLS,
    MAX_TURNED_AWAY,
    REQUEST_TIMEOUT_S,
    RETRY_AFTER_MS,
)
from tallystick_node.process_setup import max_client_connections
from tallystick_node.writing.responses import reject_message
from tallystick_proto.transport.wire import SUBMIT_METHOD, SubmitResponse, WireError

Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any]"
Context: TypeAlias = "aio.ServicerContext[Any, Any]"
Work = Callable[..., Any]
"""An RPC handler, which returns an awaitable or an async generator."""
OnRefused: TypeAlias = Callable[[grpc.StatusCode], None]
"""Called with the status of each call that the node ends with an error or turns away."""

PUSHBACK_KEY: Final = "grpc-retry-pushback-ms"
_CONNECTIONS_OPTION: Final = "grpc.max_allowed_incoming_connections"


def create_client_server(
    connections: ConnectionTable, on_refused: OnRefused = lambda _: None
) -> aio.Server:
    """Creates the client-facing gRPC server, with call and connection limits.

    `connections` is shared with the pipeline, which reports invalid signatures to it.
    """
    options = dict(CLIENT_SERVER_OPTIONS) | {_CONNECTIONS_OPTION: max_client_connections()}
    return aio.server(
        interceptors=(CallLimits(connections, on_refused),),
        options=tuple(options.items()),
        maximum_concurrent_rpcs=MAX_CONCURRENT_CALLS,
    )


class CallLimits(aio.ServerInterceptor):
    """An interceptor that enforces per-connection call limits and I/O timeouts."""

    def __init__(self, connections: ConnectionTable, on_refused: OnRefused) -> None:
        self._on_refused = on_refused
        self._connections = connections
        self._turned_away = 0
        self._wrapped_handlers: dict[str, Handler] = {}

    async def intercept_service(
        self,
        continuation: "Callable[[grpc.HandlerCallDetails], Awaitable[Handler | None]]",
        handler_call_details: grpc.HandlerCallDetails,
    ) -> "Handler | None":
        """Returns the method's handler wrapped with limits, or None if it has no rule.

        gRPC reports None as UNIMPLEMENTED, as for an unknown method.
        """
        method = handler_call_details.method
        wrapped = self._wrapped_handlers.get(method)
        if wrapped is None:
            handler = await continuation(handler_call_details)
            if handler is None or method not in RULES:
                return None
            wrapped = self._wrap_with_limits(handler, answers=method == SUBMIT_METHOD)
            self._wrapped_handlers[method] = wrapped
        return wrapped

    def _wrap_with_limits(self, handler: Handler, *, answers: bool) -> Handler:
        reading, writing = handler.request_streaming, handler.response_streaming
        kinds = (
            handler.unary_unary,
            handler.unary_stream,
            handler.stream_unary,
            handler.stream_stream,
        )
        work = cast("Work", next(each for each in kinds if each is not None))
        decode = None if reading else handler.request_deserializer or _pass_through

        async def run(requests: object, context: Context) -> Any:  # noqa: ANN401 - the handler's
            connection = context.peer()
            if not self._connections.begin_call(connection):
                self._on_refused(grpc.StatusCode.RESOURCE_EXHAUSTED)
                return await self._reject_call(context, decode if answers else None)
            try:
                await self._reject_if_blocked(connection, context)
                request = requests if decode is None else decode(await _read(context))
                outcome = work(request, context)
                if not inspect.isasyncgen(outcome):
                    return await outcome
                async for response in outcome:
                    await write(context, response)
            except aio.AbortError:
                self._on_refused(context.code())
                raise
            except (WireError, DecodeError) as error:
                self._on_refused(grpc.StatusCode.INVALID_ARGUMENT)
                await context.abort(grpc.StatusCode.INVALID_ARGUMENT, f"malformed request: {error}")
            finally:
                self._connections.end_call(connection)

        make: Callable[..., Handler] = (
            grpc.stream_stream_rpc_method_handler
            if writing
            else grpc.stream_unary_rpc_method_handler
        )
        return make(
            run,
            request_deserializer=handler.request_deserializer if reading else None,
            response_serializer=handler.response_serializer,
        )

    async def _reject_call(
        self, context: Context, decode: Callable[[bytes], bytes] | None
    ) -> SubmitResponse:
        """Rejects a call over the limit, with OVERLOADED for Submit or else a gRPC error.

        `decode` is the request decoder for a Submit call, and None for all other calls.
        """
        if decode is None or self._turned_away >= MAX_TURNED_AWAY:
            await abort(
                context,
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                "too many concurrent calls on this connection",
                ((PUSHBACK_KEY, str(RETRY_AFTER_MS)),),
            )
        self._turned_away += 1
        try:
            return reject_message(decode(await _read(context)), Code.OVERLOADED)
        except WireError as error:
            await abort(context, grpc.StatusCode.INVALID_ARGUMENT, f"malformed request: {error}")
        finally:
            self._turned_away -= 1

    async def _reject_if_blocked(self, connection: str, context: Context) -> None:
        if self._connections.is_blocked(connection):
            await asyncio.sleep(BARRED_DELAY_S)
            await context.abort(
                grpc.StatusCode.PERMISSION_DENIED,
                "this connection is blocked because it sent too many invalid signatures",
            )


async def _read(context: Context) -> bytes:
    """Reads the call's single request, aborting if it is missing or too slow."""
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            request: object = await context.read()
    except TimeoutError:
        await context.abort(
            grpc.StatusCode.DEADLINE_EXCEEDED,
            f"timed out after {REQUEST_TIMEOUT_S:.0f} s waiting for the request",
        )
    if not isinstance(request, bytes):  # the end of the stream
        await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "missing request message")
    return request


async def write(context: Context, response: object) -> None:
    """Writes a response, then aborts the call if the client was too slow to read it.

    The write itself has no timeout: gRPC cannot send a status while a response is in flight, and
    cancelling the write would leak the call. The call waits, counted against its connection's
    share, until the client reads the response or disconnects. `MAX_CONNECTION_AGE_MS` bounds the
    wait.
    """
    started_s = time.monotonic()
    await context.write(response)
    if time.monotonic() - started_s > ANSWER_WRITE_TIMEOUT_S:
        await context.abort(
            grpc.StatusCode.DEADLINE_EXCEEDED,
            f"the client did not read a response within {ANSWER_WRITE_TIMEOUT_S:.0f} s",
        )


def _pass_through(request: bytes) -> bytes:
    return request
