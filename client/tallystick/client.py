"""The blocking client.

    with Client(endpoints, genesis, tls=ca, signer=alice) as client:
        receipt = client.payments.transfer(mine, theirs, 1_500)
        with client.holds.reserve(mine, theirs, 4_000, payee=provider) as hold:
            hold.capture(1_250)

A `Client` is thread-safe, and envelopes from concurrent threads are batched. Each method runs the
matching `AsyncClient` method on a background event loop.
"""

from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import cached_property, wraps
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Self, TypeVar

from tallystick import limits
from tallystick.base.async_core import AsyncCore
from tallystick.base.blocking_calls import (
    Blocking,
    as_coroutine,
    background_loop,
    blocking,
    is_background_loop,
    run,
    run_cleanup,
    start,
)
from tallystick.base.client_base import ClientCore
from tallystick.base.connection import Connection
from tallystick.blocking_groups import BlockingGroups
from tallystick.errors import ConnectionFailed
from tallystick.transport.bulk_submit_stream import MessageOutcome, SubmitStream
from tallystick.transport.fork_safety import running_loop
from tallystick_ledger.ids import UnitId

if TYPE_CHECKING:
    import asyncio
    from concurrent.futures import Future

    from tallystick.async_client import AsyncClient

__all__ = ["BlockingStream", "Client"]

_P = ParamSpec("_P")
_T = TypeVar("_T")


def _waits_for_core(
    method: Callable[Concatenate[AsyncCore, _P], Coroutine[Any, Any, _T]],
) -> Callable[Concatenate["Client", _P], _T]:
    """Like `blocking`, but needs no `AsyncClient`, which would import all method groups."""

    @wraps(method)
    def waiting(self: "Client", /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return run(method(self._core, *args, **kwargs))

    return waiting


class Client(BlockingGroups, ClientCore, Blocking["AsyncClient"]):
    """A blocking client for a Tallystick ledger."""

    close = _waits_for_core(AsyncCore.close)
    send = _waits_for_core(AsyncCore.send)
    submit = _waits_for_core(AsyncCore.submit)
    submit_many = _waits_for_core(AsyncCore.submit_many)
    resolve = _waits_for_core(AsyncCore.resolve)
    get_envelope = _waits_for_core(AsyncCore.get_envelope)
    status = _waits_for_core(AsyncCore.status)
    health = _waits_for_core(AsyncCore.health)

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
        return BlockingStream(run(_open_stream(self._core)))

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
        if is_background_loop():  # the garbage collector has closed a generator
            run_cleanup(self._core.close())
        else:
            self.close()

    def _bind_connection(self, connection: Connection) -> Self:
        core = AsyncCore.__new__(AsyncCore)
        self._core = core._bind_connection(connection)  # noqa: SLF001 - a client, too
        return super()._bind_connection(connection)

    @cached_property
    def _async_object(self) -> "AsyncClient":  # type: ignore[override]  # created on first use
        from tallystick.async_client import AsyncClient  # noqa: PLC0415 - imports all groups

        twin = AsyncClient.__new__(AsyncClient)
        return twin._bind_connection(self._connection)  # noqa: SLF001 - a client, too


class BlockingStream(Blocking[SubmitStream]):
    """The blocking version of `SubmitStream`."""

    def __init__(self, inner: SubmitStream) -> None:
        """Wraps an async stream."""
        super().__init__(inner)

    def __enter__(self) -> Self:
        """Opens the stream."""
        run(self._async_object.__aenter__())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Waits for all responses, unless the `with` body raised, and closes the stream."""
        run(self._async_object.__aexit__(kind, error, traceback))

    def send(self, message: bytes) -> "Future[MessageOutcome]":
        """Sends a message once the limit on in-flight messages allows, and returns a future for its
        outcome.
        """
        answer = run(_send_message(self._async_object, message))
        return start(as_coroutine(answer.future))

    drain = blocking(SubmitStream.drain)


async def _open_stream(client: AsyncCore) -> SubmitStream:
    return client.stream()  # created in the loop that will run it


class _FutureWrapper:
    """Wraps a future so that a coroutine can return it without awaiting it."""

    def __init__(self, future: "asyncio.Future[MessageOutcome]") -> None:
        self.future = future


async def _send_message(inner: SubmitStream, message: bytes) -> _FutureWrapper:
    return _FutureWrapper(await inner.send(message))
