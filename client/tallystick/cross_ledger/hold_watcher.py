"""Watches for the holds of cross-ledger payments to close.

All payments from one account through one relayer share a subscription, which runs while any of them
is waiting. It caches recently closed holds, because a hold can close before the payer gets the
receipt for creating it. Events from before the subscription are read from the history.

A node pauses after each subscription response, for longer than a fast relayer needs. The payment
that starts a subscription therefore also polls the history during the first pause.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Final

import tallystick.reading.changes  # noqa: F401 - or the event loop would import it
from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.cross_ledger.history_search import first_confirmed
from tallystick.cross_ledger.payments import BegunPayment
from tallystick.errors import ConnectionFailed, LedgerRestored, TallystickError
from tallystick.keys.keyfile import Signer
from tallystick.reading.change_pages import ChangeQuery
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick.resources.history import History
from tallystick_ledger.results import Cause
from tallystick_ledger.signing.keys import SigningKey

_ENDS: Final = frozenset({Cause.CAPTURE, Cause.RELEASE, Cause.EXPIRY})


class _HistorySubscription:
    """The state of one subscription to account history: the holds seen to close, and the tasks
    waiting for them.

    Every hold that closes from sequence number `since` onward is in `ended` or has yet to arrive.
    """

    def __init__(self, since: int) -> None:
        self.since = since
        self.ended: OrderedDict[bytes, HistoryRecord] = OrderedDict()
        self.waiting: dict[bytes, list[asyncio.Future[HistoryRecord | Exception]]] = {}
        self.task: asyncio.Task[None] | None = None

    def note(self, record: HistoryRecord) -> None:
        for hold in _closed_hold_ids(record):
            self.notify(hold, record)
            self.ended[hold] = record
        while len(self.ended) > limits.MAX_ENDS_KEPT:
            self.since = self.ended.popitem(last=False)[1].sequence + 1

    def fail(self, error: Exception) -> None:
        for hold in self.waiting:
            self.notify(hold, error)

    def notify(self, hold: bytes, news: HistoryRecord | Exception) -> None:
        for each in self.waiting.get(hold, ()):
            if not each.done():
                each.set_result(news)


class HoldWatcher:
    """Waits for holds to close, sharing one subscription per account and relayer."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._history = History(connection)
        self._watches: dict[tuple[bytes, bytes, bytes], _HistorySubscription] = {}

    async def confirmed_closure(
        self, payment: BegunPayment, signer: Signer | SigningKey | None
    ) -> HistoryRecord | None:
        """Returns the record that closed a hold, confirmed by two nodes, or None if the hold is
        still open.
        """
        wanted = replace(_history_filter(payment), since_ns=payment.timestamp_ns)
        return await first_confirmed(
            self._connection,
            payment.account,
            wanted,
            lambda record: payment.hold in _closed_hold_ids(record),
            signer,
        )

    async def _find_closure(
        self, payment: BegunPayment, signer: Signer | SigningKey | None
    ) -> HistoryRecord | int:
        """Returns the record that closed the hold or, if there is none yet, the sequence number to
        continue from.
        """
        wanted, token = replace(_history_filter(payment), since_ns=payment.timestamp_ns), b""
        while True:
            page = await self._history.page(
                payment.account,
                wanted=wanted,
                oldest_first=True,
                page_size=limits.MAX_PAGE_RECORDS,
                page_token=token,
                signer=signer,
            )
            for record in page.records:
                if payment.hold in _closed_hold_ids(record):
                    return record
            if not (token := page.page_token):
                return page.next_sequence

    async def wait(
        self, payment: BegunPayment, signer: Signer | SigningKey | None
    ) -> HistoryRecord:
        """Waits for one node to report the record that closes a payment's hold.

        Raises:
            TallystickError: The key cannot read the history, or the client was closed.
        """
        reader, since = self._connection.signers.key_to_read(signer), payment.sequence + 1
        key = payment.account, payment.agent_account, reader.public_key
        watch, looking = self._watches.get(key), None
        if watch is None or watch.task is None or watch.task.done():
            watch = self._watches[key] = _HistorySubscription(since)
            watch.task = asyncio.create_task(self._follow(watch, payment, reader))
            looking = asyncio.create_task(self._check_hold(watch, payment, reader))
        if payment.hold in watch.ended:
            return watch.ended[payment.hold]
        end: asyncio.Future[HistoryRecord | Exception] = asyncio.Future()
        watch.waiting.setdefault(payment.hold, []).append(end)
        try:
            found = await self._find_closure(payment, signer) if since < watch.since else since
            news = await end if isinstance(found, int) else found
        finally:
            if looking is not None:
                looking.cancel()
            watch.waiting[payment.hold].remove(end)
            if not watch.waiting[payment.hold]:
                del watch.waiting[payment.hold]
            if not watch.waiting and self._watches.get(key) is watch:
                del self._watches[key]
                watch.task.cancel()
        if isinstance(news, Exception):
            raise news
        return news

    async def _check_hold(
        self, watch: _HistorySubscription, payment: BegunPayment, reader: SigningKey
    ) -> None:
        with suppress(TallystickError):  # the subscription reports any error
            for delay_s in limits.FIRST_LOOKS_S:
                await asyncio.sleep(delay_s)
                found = await self._find_closure(payment, reader)
                if not isinstance(found, int):
                    watch.notify(payment.hold, found)
                    return

    async def _follow(
        self, watch: _HistorySubscription, payment: BegunPayment, reader: SigningKey
    ) -> None:
        """Streams the account's history into `watch`, reconnecting after failures.

        Retries indefinitely, because each payment has its own deadline.
        """
        changes, deadline_s = self._connection.changes, self._connection.read_deadline_s
        query, cursor = (
            ChangeQuery((payment.account,), _history_filter(payment), False, reader),
            None,
        )
        while True:
            try:
                if cursor is None:
                    end = await changes.end(reader, deadline_s)
                    cursor = end.moved_to(min(watch.since, end.next_sequence))
                async with aclosing(changes.follow(query, cursor, deadline_s)) as pages:
                    async for page in pages:
                        cursor = page.cursor
                        for _, record in page.entries:
                            watch.note(record)
            except asyncio.CancelledError:  # if there are still waiters, gRPC cancelled the call
                watch.fail(ConnectionFailed("The client was closed."))
                raise
            except LedgerRestored as restored:  # the relayer closes the reopened holds again
                cursor, watch.since = None, min(watch.since, restored.last_sequence + 1)
                watch.ended.clear()
            except TallystickError as error:
                if not isinstance(error, ConnectionFailed) or self._connection.submitter.is_closed:
                    watch.fail(error)
                    return
            await asyncio.sleep(limits.BACKOFF_MAX_S)


def _history_filter(payment: BegunPayment) -> HistoryFilter:
    """Returns a filter for executed records between the payer and the relayer.

    It does not filter by kind, which would omit expired holds.
    """
    return HistoryFilter(outcome=Outcome.EXECUTED, counterparty=payment.agent_account)


def _closed_hold_ids(record: HistoryRecord) -> Iterator[bytes]:
    """Yields the IDs of the holds that a record captured, released or expired.

    The first such record is decisive: no delivery can follow a capture without one.
    """
    return (each.origin for each in record.effects if each.cause in _ENDS)
