"""A gRPC client and server that communicate over the simulated network.

`Server` is a node's real `ClientServer` on a simulated transport.
`Channel` replaces the SDK's channel. They exchange serialised messages, so both ends encode and
decode as usual. A call fails when the node's process exits. A call whose messages are lost gets no
response and ends at its deadline. Only a download also has gRPC's keepalive, because the SDK cannot
tell by itself whether a response that has begun is slow or lost.
"""

import asyncio
import itertools
from base64 import b64encode
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from contextvars import Context, copy_context
from typing import Any, Final

import grpc
import grpc.aio
from tests.simulator.network import CLIENT, Network
from tests.simulator.virtual_loop import Process

from tallystick import limits
from tallystick_node.clients.grpc_server import (
    CLOSED,
    END_OF_INPUT,
    MESSAGE,
    OPENED,
    WRITTEN,
    ClientServer,
)

EOF: Final = grpc.aio.EOF
Status = tuple[grpc.StatusCode, str, Any]
_OK: Final[Status] = (grpc.StatusCode.OK, "", ())
_KEEPALIVE_S: Final = (limits.KEEPALIVE_MS + limits.KEEPALIVE_TIMEOUT_MS) / 1_000


def rpc_error(code: grpc.StatusCode, details: str, trailing: Any = ()) -> grpc.aio.AioRpcError:
    """Builds an error as gRPC would raise it."""
    metadata = grpc.aio.Metadata(*trailing)
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), metadata, details)


class _Inbox:
    """Received messages that have not been read yet, followed by a status.

    Attributes:
        metadata: The call's initial metadata.
    """

    metadata: Any = ()

    def __init__(self) -> None:
        self._has_begun = False
        self._messages: deque[bytes] = deque()
        self._status: Status | None = None
        self._reader: asyncio.Future[None] | None = None

    @property
    def status(self) -> Status | None:
        return self._status

    def put(self, message: bytes) -> None:
        if self._status is None:
            self._messages.append(message)
            self._has_begun = True
            self._wake()

    def end(self, status: Status) -> None:
        if self._status is None:
            self._status = status
            self._wake()

    def _wake(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)

    async def headers(self) -> Any:
        """Returns the initial metadata, once the response has begun."""
        if not self._has_begun:
            await self._wait()
        return self.metadata

    async def _wait(self) -> None:
        while not self._messages and self._status is None:
            self._reader = asyncio.get_running_loop().create_future()
            await self._reader

    async def get(self) -> bytes | None:
        """Returns the next message, or None after the last."""
        await self._wait()
        return self._messages.popleft() if self._messages else None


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

    def enable_keepalive(self) -> None:
        """Fails the call some time after a part of its response is lost."""
        loop, status = asyncio.get_running_loop(), (grpc.StatusCode.UNAVAILABLE, "ping timeout", ())
        if (served := self._there) is not None:
            served.way.on_loss = lambda: loop.call_later(
                _KEEPALIVE_S, self._inbox.end, status, context=self._context.copy()
            )

    def send(self, request: Any) -> None:
        if (served := self._there) is not None:
            message = self._encode(request)
            self._way.carry(lambda: served.receive(MESSAGE, message), served.context, len(message))

    async def write(self, request: Any) -> None:
        if self.done():
            raise asyncio.InvalidStateError("the call has ended")
        self.send(request)

    async def done_writing(self) -> None:
        if (served := self._there) is not None:
            self._way.carry(lambda: served.receive(END_OF_INPUT), served.context)

    async def initial_metadata(self) -> Any:
        return await self._inbox.headers()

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

    def __init__(self, call: Call, timeout_s: float | None) -> None:
        self._work = call.answer(timeout_s)
        self.initial_metadata = call.initial_metadata

    def __await__(self) -> Generator[Any, None, Any]:
        return self._work.__await__()


class _Served:
    """The node's side of a call, which reports the client's actions as the transport's events."""

    def __init__(
        self, server: "Server", path: str, metadata: Any, answers: _Inbox, client: Context
    ) -> None:
        self._server = server
        self._path = path
        self._headers = [(name, b64encode(value)) for name, value in metadata or ()]
        self._answers = answers
        self._client = client
        self.way = server.network.way(server.place, CLIENT)
        self.context = server.process.context
        self.number = next(server.numbers)
        server.calls[self.number] = self  # it may fail before it reaches the node

    def begin(self) -> None:
        if self._server.serves:
            self.receive(OPENED, ("ipv4:192.0.2.1:5000", self._path, self._headers))
        else:
            self.end((grpc.StatusCode.UNAVAILABLE, "the server is stopping", ()))

    def receive(self, kind: int, value: object = None) -> None:
        self._server.dispatch([(kind, self.number, value)])

    def cancel(self) -> None:
        self._server.calls.pop(self.number, None)
        self.receive(CLOSED, 0)

    def send_headers(self, metadata: Any) -> None:
        self.way.carry(lambda: setattr(self._answers, "metadata", metadata), self._client)

    def send(self, message: bytes) -> None:
        self.way.carry(lambda: self._answers.put(message), self._client, len(message))

    def end(self, status: Status) -> None:
        """Sends the call's final status to the client."""
        self._server.calls.pop(self.number, None)
        self.way.carry(lambda: self._answers.end(status), self._client)


class _Transport:
    """Stands in for `GrpcTransport`, without flow control."""

    def __init__(self, calls: dict[int, _Served]) -> None:
        self._calls = calls

    def read(self, call: int) -> None:
        """Does nothing, because each message is delivered as it arrives."""

    def discard_input(self, call: int) -> None:
        """Does nothing, because the SDK sends nothing after a single request."""

    def send_headers(self, call: int, metadata: Any) -> None:
        if served := self._calls.get(call):
            served.send_headers(metadata)

    def respond(self, call: int, message: bytes) -> None:
        if served := self._calls.get(call):
            served.send(message)

    def write(self, call: int, message: bytes, *, confirm: bool) -> None:
        self.respond(call, message)
        if confirm and (served := self._calls.get(call)):
            asyncio.get_running_loop().call_soon(served.receive, WRITTEN)

    def finish(self, call: int, code: int, message: str, metadata: Any) -> None:
        if served := self._calls.get(call):
            status = next(each for each in grpc.StatusCode if each.value[0] == code)
            served.end((status, message, metadata))
            asyncio.get_running_loop().call_soon(served.cancel)

    def flush(self) -> None:
        """Does nothing, because commands take effect at once."""


class Server(ClientServer):
    """A client port on the simulated network."""

    def __init__(self, network: Network, place: int, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.network = network
        self.place = place
        self.numbers = itertools.count()
        self.calls: dict[int, _Served] = {}
        self._transport = _Transport(self.calls)
        process = Process.current()
        if process is None:
            raise RuntimeError("a server belongs to a process")
        self.process = process
        self.serves = False

    def listen(self, *_: object) -> int:
        self.serves = True
        return 0

    async def stop(self, grace_s: float) -> None:
        self.serves = False
        if self._calls:
            await asyncio.sleep(grace_s)
        calls = list(self.calls.values())
        self.break_off()
        for call in calls:
            call.cancel()

    def break_off(self) -> None:
        """Fails all open calls because their connections have closed."""
        self.serves = False
        for call in list(self.calls.values()):
            call.end((grpc.StatusCode.UNAVAILABLE, "connection reset", ()))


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
            return _Answered(made, timeout)

        return call

    def stream_stream(
        self,
        path: str,
        request_serializer: Any = None,
        response_deserializer: Any = None,
    ) -> Callable[..., Call]:
        return lambda: Call(self, path, request_serializer, response_deserializer, ())

    def unary_stream(self, path: str, response_deserializer: Any = None) -> Callable[..., Call]:
        def call(request: Any, *, timeout: float | None = None, metadata: Any = ()) -> Call:
            made = Call(self, path, None, response_deserializer, metadata)
            if timeout is not None:  # a download, for whose timeout the SDK has its own timer
                made.enable_keepalive()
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
