"""A gRPC client and server that communicate over the simulated network.

`Server` replaces `grpc.aio.server` and runs a node's real handlers through its interceptor.
`Channel` replaces the SDK's channel. They exchange serialised messages, so both ends encode and
decode as usual. A call fails when the node's process exits. A call whose messages are lost gets no
response and ends at its deadline.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass
from typing import Any, Final, NoReturn

import grpc
import grpc.aio
from tests.simulator.network import CLIENT, Network
from tests.simulator.virtual_loop import Process

EOF: Final = grpc.aio.EOF
Status = tuple[grpc.StatusCode, str, Any]
_OK: Final[Status] = (grpc.StatusCode.OK, "", ())


def rpc_error(code: grpc.StatusCode, details: str, trailing: Any = ()) -> grpc.aio.AioRpcError:
    """Builds an error as gRPC would raise it."""
    metadata = grpc.aio.Metadata(*trailing)
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), metadata, details)


class _AbortError(grpc.aio.AbortError):
    """Unwinds a handler after it has set its call's status."""


@dataclass(frozen=True)
class _Details:
    method: str
    invocation_metadata: Any = ()


class _Inbox:
    """Received messages that have not been read yet, followed by a status.

    Attributes:
        metadata: The call's initial metadata.
    """

    metadata: Any = ()

    def __init__(self) -> None:
        self._messages: deque[bytes] = deque()
        self._status: Status | None = None
        self._reader: asyncio.Future[None] | None = None

    @property
    def status(self) -> Status | None:
        return self._status

    def put(self, message: bytes) -> None:
        if self._status is None:
            self._messages.append(message)
            self._wake()

    def end(self, status: Status) -> None:
        if self._status is None:
            self._status = status
            self._wake()

    def _wake(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)

    async def get(self) -> bytes | None:
        """Returns the next message, or None after the last."""
        while not self._messages:
            if self._status is not None:
                return None
            self._reader = asyncio.get_running_loop().create_future()
            await self._reader
        return self._messages.popleft()


class Call:
    """The client's side of a call, also used for calls with a single response."""

    def __init__(
        self,
        channel: "Channel",
        path: str,
        encode: Callable[[Any], bytes] | None,
        decode: Callable[[bytes], Any] | None,
        metadata: Any,
    ) -> None:
        self._network = channel.network
        self._encode, self._decode = encode or bytes, decode or bytes
        self._inbox = _Inbox()
        self._context = copy_context()
        self._there: _Served | None = None
        self._answer: Awaitable[Any] | None = None
        server = channel.network_server
        if server is None:
            self._inbox.end((grpc.StatusCode.UNAVAILABLE, "connection refused", ()))
            return
        self._way = self._network.way(CLIENT, server.place)
        self._there = served = _Served(server, path, metadata, self._inbox, self._context)
        self._way.carry(served.begin, served.context)

    def send(self, request: Any) -> None:
        if (served := self._there) is not None:
            message = self._encode(request)
            self._way.carry(lambda: served.requests.put(message), served.context)

    async def write(self, request: Any) -> None:
        if self.done():
            raise asyncio.InvalidStateError("the call has ended")
        self.send(request)

    async def done_writing(self) -> None:
        if (served := self._there) is not None:
            self._way.carry(lambda: served.requests.end(_OK), served.context)

    async def initial_metadata(self) -> Any:
        return self._inbox.metadata

    async def read(self) -> Any:
        """Returns the next response, or EOF after the last.

        Raises:
            AioRpcError: The call has failed.
        """
        message = await self._inbox.get()
        if message is not None:
            return self._decode(message)
        code, details, trailing = self._inbox.status or _OK
        if code is not grpc.StatusCode.OK:
            raise rpc_error(code, details, trailing)
        return EOF

    async def answer(self, timeout_s: float | None) -> Any:
        """Returns the response of a unary call."""
        try:
            async with asyncio.timeout(timeout_s):
                found = await self.read()
        except TimeoutError:
            raise rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded") from None
        finally:
            self.cancel()
        if found is EOF:
            raise rpc_error(grpc.StatusCode.INTERNAL, "no answer")
        return found

    async def __aiter__(self) -> AsyncIterator[Any]:
        while (found := await self.read()) is not EOF:
            yield found

    def done(self) -> bool:
        return self._inbox.status is not None

    def cancel(self) -> bool:
        """Cancels the call. The node may still process what it has received."""
        if self.done():
            return False
        self._inbox.end((grpc.StatusCode.CANCELLED, "cancelled", ()))
        if (served := self._there) is not None:
            self._way.carry(served.cancel, served.context)
        return True


class _Answered:
    """The result of a unary call, which can be awaited once."""

    def __init__(self, work: Coroutine[Any, Any, Any]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, None, Any]:
        return self._work.__await__()


class _Served:
    """The node's side of a call, which also serves as the servicer context."""

    def __init__(
        self, server: "Server", path: str, metadata: Any, answers: _Inbox, client: Context
    ) -> None:
        self._server = server
        self._path = path
        self._metadata = tuple(metadata or ())
        self._answers = answers
        self._client = client
        self._way = server.network.way(server.place, CLIENT)
        self._task: asyncio.Task[None] | None = None
        self.requests = _Inbox()
        self.context = server.process.context
        server.calls[self] = False  # it may fail before it reaches the node

    def begin(self) -> None:
        self._server.calls[self] = True
        self._task = asyncio.get_running_loop().create_task(self._run())

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def end(self, status: Status) -> None:
        """Sends the call's final status to the client."""
        self._server.calls.pop(self, None)
        self._way.carry(lambda: self._answers.end(status), self._client)

    def break_off(self) -> None:
        """Fails the call because the node's process has exited."""
        self.end((grpc.StatusCode.UNAVAILABLE, "connection reset", ()))

    async def _run(self) -> None:
        status: Status = _OK
        try:
            handler = await self._server.handler(_Details(self._path, self._metadata))
            if handler is None:
                await self.abort(grpc.StatusCode.UNIMPLEMENTED, "no such method")
            self._encode = handler.response_serializer or bytes
            self._decode = handler.request_deserializer or bytes
            if handler.response_streaming:
                await handler.stream_stream(None, self)
            else:
                await self.write(await handler.stream_unary(None, self))
        except _AbortError as error:
            status = error.args[0]
        except asyncio.CancelledError:
            status = (grpc.StatusCode.CANCELLED, "cancelled", ())
        self.end(status)

    # -- as gRPC's ServicerContext -----------------------------------------------------------------

    def peer(self) -> str:
        return "ipv4:192.0.2.1:5000"

    def invocation_metadata(self) -> tuple[tuple[str, Any], ...]:
        return self._metadata

    async def read(self) -> Any:
        message = await self.requests.get()
        return EOF if message is None else self._decode(message)

    async def send_initial_metadata(self, metadata: Any) -> None:
        self._way.carry(lambda: setattr(self._answers, "metadata", metadata), self._client)

    async def write(self, response: Any) -> None:
        message = self._encode(response)
        self._way.carry(lambda: self._answers.put(message), self._client)

    async def abort(self, code: grpc.StatusCode, details: str = "", trailing: Any = ()) -> NoReturn:
        self.code = lambda: code
        raise _AbortError((code, details, trailing))


class Server:
    """Stands in for `grpc.aio.server`."""

    def __init__(self, network: Network, place: int, interceptors: Sequence[Any]) -> None:
        self.network = network
        self.place = place
        self._interceptors = interceptors
        self._services: list[grpc.GenericRpcHandler[Any, Any]] = []
        self.calls: dict[_Served, bool] = {}  # whether each has started here
        process = Process.current()
        if process is None:
            raise RuntimeError("a server belongs to a process")
        self.process = process
        self.serves = False

    def add_generic_rpc_handlers(self, handlers: Sequence[Any]) -> None:
        self._services += handlers

    def add_registered_method_handlers(self, name: str, handlers: object) -> None:
        """Registers the same handlers again, as gRPC does for faster lookup."""

    def add_secure_port(self, address: str, credentials: object) -> int:
        del credentials
        return int(address.rpartition(":")[2])

    async def start(self) -> None:
        self.serves = True

    async def stop(self, grace: float | None) -> None:
        self.serves = False
        if grace and any(self.calls.values()):
            await asyncio.sleep(grace)
        for call in list(self.calls):
            call.cancel()

    def break_off(self) -> None:
        """Fails all open calls because the process has exited."""
        self.serves = False
        for call in list(self.calls):
            call.break_off()

    async def handler(self, details: _Details) -> Any:
        """Looks up a method's handler as gRPC does."""

        async def find(details: Any) -> Any:
            found = (service.service(details) for service in self._services)
            return next((each for each in found if each is not None), None)

        for interceptor in self._interceptors:
            return await interceptor.intercept_service(find, details)
        return await find(details)


class Channel:
    """Stands in for a `grpc.aio.Channel`."""

    def __init__(self, network: Network, find: Callable[[], Server | None]) -> None:
        self.network = network
        self._find = find

    @property
    def network_server(self) -> Server | None:
        """Returns the server that currently listens at the address."""
        server = self._find()
        return server if server is not None and server.serves else None

    def unary_unary(
        self,
        path: str,
        request_serializer: Any = None,
        response_deserializer: Any = None,
    ) -> Callable[..., _Answered]:
        def call(request: Any, *, timeout: float | None = None, metadata: Any = ()) -> _Answered:
            made = Call(self, path, request_serializer, response_deserializer, metadata)
            made.send(request)
            return _Answered(made.answer(timeout))

        return call

    def stream_stream(
        self,
        path: str,
        request_serializer: Any = None,
        response_deserializer: Any = None,
    ) -> Callable[..., Call]:
        return lambda: Call(self, path, request_serializer, response_deserializer, ())

    def unary_stream(self, path: str, response_deserializer: Any = None) -> Callable[..., Call]:
        def call(request: Any, *, metadata: Any = ()) -> Call:
            made = Call(self, path, None, response_deserializer, metadata)
            made.send(request)
            return made

        return call

    def get_state(self, *, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        del try_to_connect
        states = grpc.ChannelConnectivity
        return states.TRANSIENT_FAILURE if self.network_server is None else states.READY

    async def wait_for_state_change(self, state: grpc.ChannelConnectivity) -> None:
        while self.get_state() is state:  # noqa: ASYNC110 - nobody could set an event
            await asyncio.sleep(0.05)

    async def close(self, grace: float | None = None) -> None:
        """Does nothing, because only calls hold resources."""
