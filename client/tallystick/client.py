"""The blocking client.

    with Client(endpoints, genesis, tls=ca, signer=alice) as client:
        receipt = client.payments.transfer(mine, theirs, 1_500)
        with client.holds.reserve(mine, theirs, 4_000, payee=provider) as hold:
            hold.capture(1_250)

A `Client` is thread-safe, and envelopes from concurrent threads are batched. Each method runs the
matching `AsyncClient` method on a background event loop.
"""

from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Self

from tallystick import limits
from tallystick.async_client import AsyncClient
from tallystick.base.blocking_calls import (
    Blocking,
    as_coroutine,
    background_loop,
    run,
    start,
    waits,
)
from tallystick.base.connection import Connection
from tallystick.blocking_groups import BlockingOldNames
from tallystick.errors import ConnectionFailed
from tallystick.holding.blocking_hold import BlockingHold
from tallystick.transport.bulk_submit_stream import MessageOutcome, SubmitStream
from tallystick.transport.fork_safety import running_loop
from tallystick_ledger.ids import UnitId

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

    _has_units = False

    def read_amount(self, text: str) -> int:
        """Parses an amount such as `1.50 USD` and returns it in minor units.

        Raises:
            InvalidArgument: The text is malformed, or its unit is unknown.
            ConfigurationError: The address book contradicts the ledger.
        """
        self._load_units()
        return super().read_amount(text)

    def write_amount(self, amount: int, unit: UnitId | str) -> str:
        """Formats an amount in minor units as text, such as `1.50 USD`.

        Raises:
            InvalidArgument: The unit is unknown.
            ConfigurationError: The address book contradicts the ledger.
        """
        self._load_units()
        return super().write_amount(amount, unit)

    def _load_units(self) -> None:
        if self._has_units or self._connection.ids.directory is None:
            return
        if running_loop() is not background_loop():  # which would wait for itself
            with suppress(ConnectionFailed):
                self.units.load(with_own=True, deadline_s=limits.UNIT_CHECK_S)
            self._has_units = True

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
