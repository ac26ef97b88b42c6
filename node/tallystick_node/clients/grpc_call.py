"""One call on the client port, as its handler sees it.

`Call` has the methods of `grpc.aio.ServicerContext` that the node's services and gRPC's health and
reflection services use. It turns them into commands for the transport (`core/server`).
"""

import asyncio
import binascii
import zlib
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn, TypeAlias

import grpc
from grpc import aio
from tallystick_core import GrpcTransport

from tallystick_node.capacities import Pool
from tallystick_node.clients.port_quotas import PortQuotas, Slot
from tallystick_node.clients.read_turns import ReadTurns
from tallystick_node.limits import (
    INFLATED_BYTES_PER_REQUEST,
    MAX_REQUEST_BYTES,
    MAX_UNCONFIRMED_BYTES,
    MIN_RESPONSE_CHARGE_BYTES,
)

Metadata: TypeAlias = Sequence[tuple[str, str]]
Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any]"

_MAX_DEFLATE_RATIO: Final = 1_032
_ZLIB_FORMATS: Final = {b"deflate": zlib.MAX_WBITS, b"gzip": 16 + zlib.MAX_WBITS}


class CallAbortedError(aio.AbortError):
    """Unwinds a handler, and has the status that ends its call."""

    def __init__(self, code: grpc.StatusCode, details: str, metadata: Metadata = ()) -> None:
        super().__init__(details)
        self.code, self.details, self.metadata = code, details, metadata


class Call:
    """A call's input and output. One task may read while another writes.

    Attributes:
        task: Runs the call's handler.
        slot: What the call counts against, or None if it is over its host's quota.
    """

    task: asyncio.Task[None]

    def __init__(
        self,
        number: int,
        peer: str,
        headers: list[tuple[str, bytes]],
        handler: Handler,
        commands: Callable[[], GrpcTransport],
        turns: ReadTurns,
        quotas: PortQuotas,
    ) -> None:
        """`commands` returns the transport, and has it flushed soon."""
        self._number = number
        self._peer = peer
        self._headers = headers
        self._decode = handler.request_deserializer
        self._encode = handler.response_serializer
        self._commands = commands
        self._turns = turns
        self._input_error: tuple[grpc.StatusCode, str] | None = None
        self._messages: deque[tuple[bytes, bool]] = deque()
        self._is_input_complete = False
        self._is_read_pending = False
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None
        self._unconfirmed_bytes = 0
        self._quotas = quotas
        slot = Slot(Pool.CALLS, peer)
        self.slot = slot if quotas.try_acquire(slot) else None

    # -- for handlers ----------------------------------------------------------------------------

    def peer(self) -> str:
        return self._peer

    def invocation_metadata(self) -> list[tuple[str, str | bytes]]:
        """Returns the request's metadata. A binary value that is not base64 becomes empty."""
        return [
            (name, _decode_binary(value) if name.endswith("-bin") else value.decode("latin-1"))
            for name, value in self._headers
        ]

    def move_to(self, pool: Pool, holder: str) -> None:
        """Counts this call as a long stream from now on, which frees its slot for payments.

        Raises:
            CallAbortedError: `holder` has used up its share of the pool.
        """
        slot = Slot(pool, holder)
        if not self._quotas.try_acquire(slot):
            raise CallAbortedError(grpc.StatusCode.RESOURCE_EXHAUSTED, slot.refusal)
        self.release_slot()
        self.slot = slot

    @property
    def has_input(self) -> bool:
        """Whether `read` returns without waiting."""
        return bool(self._messages) or self._is_input_complete

    async def read(self) -> object:
        """Returns the next request, or `aio.EOF` after the last one.

        Raises:
            CallAbortedError: The message is too large, badly framed or cannot be decompressed.
            WireError, DecodeError: The request is malformed.
        """
        while not self._messages:
            if self._input_error is not None:
                raise CallAbortedError(*self._input_error)
            if self._is_input_complete:
                return aio.EOF
            if not self._is_read_pending:
                self._is_read_pending = True
                self._commands().read(self._number)
            self._reader = asyncio.get_running_loop().create_future()
            await self._reader
        message, is_compressed = self._messages[0]
        inflated_bytes = min(len(message) * _MAX_DEFLATE_RATIO, MAX_REQUEST_BYTES) * is_compressed
        await self._turns.take(self._peer, 1 + inflated_bytes // INFLATED_BYTES_PER_REQUEST)
        self._messages.popleft()
        if is_compressed:
            message = _decompress(message, dict(self._headers).get("grpc-encoding", b"identity"))
        return message if self._decode is None else self._decode(message)

    async def send_initial_metadata(self, metadata: Metadata) -> None:
        self._commands().send_headers(self._number, metadata)

    async def write(self, response: object) -> None:
        """Sends a response of a stream, and waits if the client has left too much unread."""
        message = self._serialize(response)
        self._unconfirmed_bytes += max(len(message), MIN_RESPONSE_CHARGE_BYTES)
        confirm = self._unconfirmed_bytes >= MAX_UNCONFIRMED_BYTES
        self._commands().write(self._number, message, confirm=confirm)
        if confirm:
            del message  # the transport has a copy
            self._unconfirmed_bytes = 0
            self._writer = asyncio.get_running_loop().create_future()
            await self._writer

    async def abort(
        self, code: grpc.StatusCode, details: str = "", trailing_metadata: Metadata = ()
    ) -> NoReturn:
        raise CallAbortedError(code, details, trailing_metadata)

    # -- for the server --------------------------------------------------------------------------

    def release_slot(self) -> None:
        if self.slot is not None:
            self._quotas.release(self.slot)

    def discard_input(self) -> None:
        """Drops whatever the client sends after its single request."""
        self._messages.clear()
        if not self._is_input_complete:
            self._commands().discard_input(self._number)

    def respond(self, response: object) -> None:
        """Sends the response of a unary call."""
        self._commands().respond(self._number, self._serialize(response))

    def finish(self, code: grpc.StatusCode, details: str = "", metadata: Metadata = ()) -> None:
        self._messages.clear()
        self._commands().finish(self._number, code.value[0], details, metadata)

    def on_message(self, message: bytes, *, is_compressed: bool) -> None:
        self._messages.append((message, is_compressed))
        self._is_read_pending = False
        _wake(self._reader)

    def on_end_of_input(self, error: tuple[grpc.StatusCode, str] | None) -> None:
        self._input_error = error
        self._is_input_complete = True
        _wake(self._reader)

    def on_written(self) -> None:
        _wake(self._writer)

    def _serialize(self, response: Any) -> bytes:  # noqa: ANN401 - the handler's own type
        message: bytes = response if self._encode is None else self._encode(response)
        return message


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)


def _decode_binary(value: bytes) -> bytes:
    try:
        return binascii.a2b_base64(value + b"==")  # gRPC clients may omit the padding
    except binascii.Error:
        return b""


def _decompress(message: bytes, encoding: bytes) -> bytes:
    """Returns a message's content, without ever holding more than the limit on its size."""
    if encoding not in _ZLIB_FORMATS:
        raise CallAbortedError(
            grpc.StatusCode.INTERNAL if encoding == b"identity" else grpc.StatusCode.UNIMPLEMENTED,
            f"invalid grpc-encoding of a compressed message: {encoding[:32].decode('latin-1')}. "
            "Expected gzip or deflate",
        )
    decompressor = zlib.decompressobj(_ZLIB_FORMATS[encoding])
    try:
        content = decompressor.decompress(message, MAX_REQUEST_BYTES + 1)
    except zlib.error as error:
        raise CallAbortedError(
            grpc.StatusCode.INTERNAL, f"invalid compressed message: {error}"
        ) from error
    if len(content) > MAX_REQUEST_BYTES:
        raise CallAbortedError(
            grpc.StatusCode.RESOURCE_EXHAUSTED,
            f"Received message larger than max ({MAX_REQUEST_BYTES} bytes) after decompression",
        )
    if not decompressor.eof:
        raise CallAbortedError(grpc.StatusCode.INTERNAL, "invalid compressed message: truncated")
    return content
