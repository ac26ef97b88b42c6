"""The blocking client.

    with Client(endpoints, genesis, tls=ca, signer=alice) as client:
        receipt = client.payments.transfer(mine, theirs, 1_500)
        with client.holds.reserve(mine, theirs, 4_000, payee=provider) as hold:
            hold.capture(1_250)

A `Client` is thread-safe, and envelopes from concurrent threads are batched. Each method runs the
matching `AsyncClient` method on a background event loop.
"""

from types import TracebackType
from typing import TYPE_CHECKING, Self

from tallystick.async_client import AsyncClient
from tallystick.base.blocking_calls import Blocking, as_coroutine, run, start, waits
from tallystick.base.connection import Connection
from tallystick.blocking_groups import BlockingOldNames
from tallystick.holding.blocking_hold import BlockingHold
from tallystick.transport.bulk_submit_stream import MessageOutcome, SubmitStream

if TYPE_CHECKING:
    import asyncio
    from concurrent.futures import Future

__all__ = ["BlockingHold", "BlockingStream", "Client"]


class Client(BlockingOldNames, Blocking[AsyncClient]):
    """A blocking client for a Tallystick ledger."""

    close = waits(AsyncClient.close)
    send = waits(AsyncClient.send)
    submit = waits(AsyncClient.submit)
    submit_many = waits(AsyncClient.submit_many)
    resolve = waits(AsyncClient.resolve)
    get_envelope = waits(AsyncClient.get_envelope)
    status = waits(AsyncClient.status)
    health = waits(AsyncClient.health)

    def stream(self) -> "BlockingStream":
        """Returns a context manager for bulk submission. See `AsyncClient.stream`."""
        return BlockingStream(run(_open_stream(self._twin)))

    def __enter__(self) -> Self:
        """Returns the client."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Closes the client."""
        self.close()

    def _bind_connection(self, connection: Connection) -> Self:
        twin = AsyncClient.__new__(AsyncClient)
        self._twin = twin._bind_connection(connection)  # noqa: SLF001 - a client, too
        return super()._bind_connection(connection)


class BlockingStream(Blocking[SubmitStream]):
    """The blocking version of `SubmitStream`."""

    def __init__(self, inner: SubmitStream) -> None:
        """Wraps an async stream."""
        super().__init__(inner)

    def __enter__(self) -> Self:
        """Opens the stream."""
        run(self._twin.__aenter__())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Waits for all responses, unless the `with` body raised, and closes the stream."""
        run(self._twin.__aexit__(kind, error, traceback))

    def send(self, message: bytes) -> "Future[MessageOutcome]":
        """Sends a message once the limit on in-flight messages allows, and returns a future for its
        outcome.
        """
        answer = run(_send_message(self._twin, message))
        return start(as_coroutine(answer.future))

    drain = waits(SubmitStream.drain)


async def _open_stream(client: AsyncClient) -> SubmitStream:
    return client.stream()  # created in the loop that will run it


class _FutureWrapper:
    """Wraps a future so that a coroutine can return it without awaiting it."""

    def __init__(self, future: "asyncio.Future[MessageOutcome]") -> None:
        self.future = future


async def _send_message(inner: SubmitStream, message: bytes) -> _FutureWrapper:
    return _FutureWrapper(await inner.send(message))
