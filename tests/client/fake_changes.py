"""A real node's Changes service for fake nodes, on the histories of `fake_history`."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING

import grpc
from tests.client.fake_history import FakeHistory
from tests.client.fake_orders import FakeReads

from tallystick_ledger.governance import restore
from tallystick_node.clients.authentication import Authenticator
from tallystick_node.clients.changes_service import ChangesService
from tallystick_node.errors import NoQuorumError
from tallystick_node.limits import WATCH_PROGRESS_S
from tallystick_node.reading.watch_dispatcher import Change

if TYPE_CHECKING:
    from tests.client.fake_ledger import FakeLedger


class FakeWatches:
    """The part of `WatchDispatcher` that the service uses. Any block may affect any account."""

    def __init__(self, ledger: "FakeLedger") -> None:
        self._ledger, self._decisions = ledger, ledger.decisions

    @contextmanager
    def subscribe(self, accounts: Sequence[bytes]) -> Iterator[SimpleNamespace]:
        changed = asyncio.Event()
        wake = partial(asyncio.get_running_loop().call_soon_threadsafe, changed.set)
        self._ledger.watchers.append(wake)
        try:
            yield SimpleNamespace(accounts=tuple(accounts), changed=changed, is_progress_due=False)
        finally:
            self._ledger.watchers.remove(wake)

    async def next_change(self, subscription: SimpleNamespace) -> Change:
        with suppress(TimeoutError):
            async with asyncio.timeout(WATCH_PROGRESS_S):
                await subscription.changed.wait()
        if self._ledger.decisions != self._decisions:
            raise NoQuorumError("the node has stopped for a restore")
        accounts = subscription.accounts if subscription.changed.is_set() else ()
        subscription.changed.clear()
        end = self._ledger.state.next_sequence_number
        return Change(accounts, 0, end, is_progress_due=not accounts)


@dataclass
class FakeChanges(grpc.GenericRpcHandler):
    """Creates the service for each call, because a test may restore the ledger under a node."""

    ledger: "FakeLedger"
    authenticator: Authenticator
    before_read: object

    def service(self, details):
        name = details.method.removeprefix(f"/{ChangesService.SERVICE.full_name}/")
        if name not in ChangesService.SERVICE.methods_by_name:
            return None
        ledger = self.ledger
        real = ChangesService(
            FakeReads(ledger),
            self.authenticator,
            ledger.rows,
            history=FakeHistory(ledger),
            watches=FakeWatches(ledger),
            restorations=restore.encode_all(ledger.decisions).encode(),
        ).handlers()[name]

        async def unary(request, context):
            await self.before_read(context)
            return await real.unary_unary(request, context)

        async def stream(request, context):
            await self.before_read(context)
            async for response in real.unary_stream(request, _WithoutQuotas(context)):
                yield response

        if real.response_streaming:
            return real._replace(unary_stream=stream)
        return real._replace(unary_unary=unary)


class _WithoutQuotas:
    """A call's context, with the method that only a real node's server adds."""

    def __init__(self, context) -> None:
        self.invocation_metadata, self.abort = context.invocation_metadata, context.abort

    def move_to(self, *_: object) -> None:
        """Admits any number of watches."""
