"""Forwards payees' refunds to the original payers.

A payee refunds the relayer's transfer, and the relayer refunds the same share of the payer's price,
including the fee. The share is rounded down over all of a payment's refunds together.

Each refund is forwarded exactly once. Its idempotency key derives from the payee's ledger and the
refund's sequence number, and its amount from the history alone, so concurrent relayers agree. The
payer never gets more than its share of the refunds that two nodes confirm.
"""

import asyncio
import time
from collections import Counter, defaultdict, deque
from collections.abc import Mapping
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from typing import Final

from tallystick import (
    AccountId,
    Capture,
    Code,
    CorrectionRow,
    Cursor,
    HistoryFilter,
    HistoryRecord,
    HoldId,
    HoldRow,
    Kind,
    Outcome,
    Refund,
    SequenceNumber,
)
from tallystick_bridge import limits, payee_transfers
from tallystick_bridge.ledger_connections import LOG, Ledger, decoded_record, retrying
from tallystick_bridge.metrics import RouteMetrics
from tallystick_bridge.routes import Route
from tallystick_proto.backoff import Backoff

_REFUNDS: Final = HistoryFilter((Kind.REFUND,), Outcome.EXECUTED)
_LEDGER_BYTES: Final = 4


@dataclass(frozen=True, slots=True)
class ReceivedRefund:
    """A refund that the relayer received from a payee.

    `sequence` is on the payee's ledger. `before` totals earlier refunds of the same payment.
    """

    sequence: int
    at_ns: int
    refund: Refund
    before: int


@dataclass(slots=True)
class _RefundQueue:
    """The pending refunds of one payment, with their retry state."""

    refunds: deque[ReceivedRefund] = field(default_factory=deque)
    due_s: float = 0.0
    backoff: Backoff = field(
        default_factory=lambda: Backoff(limits.RETRY_FIRST_S, limits.RETRY_MAX_S)
    )


class RefundNotReady(Exception):  # noqa: N818 - a public name
    """A refund cannot be forwarded yet, because the original payment's hold is still open."""


class Refunds:
    """Forwards one route's refunds from the payee's ledger to the payer's ledger."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._here, self._there = route.source.ledger, route.target.ledger
        self._returned = Counter[int]()  # amounts refunded, by the payment's sequence number
        self._cursor = Cursor.at(1)

    async def unfinished(self) -> list[ReceivedRefund]:
        """Returns the recent refunds that have not been forwarded yet."""
        self._returned.clear()
        self._cursor = await self._there.client.history.cursor()
        passed_on = {
            record.reference: entry.timestamp_ns
            for entry in await _recent_refunds(self._here, self._route.source.account)
            if isinstance(record := decoded_record(entry), Refund)
            and any(each.debit_account == self._route.source.account for each in entry.effects)
        }
        entries = await _recent_refunds(self._there, self._route.target.account)
        received = [
            self._extract_refund(each)
            for each in entries
            if each.sequence < self._cursor.next_sequence
        ]
        return [each for each in received if each and not self._is_forwarded(each, passed_on)]

    def _is_forwarded(self, returned: ReceivedRefund, passed_on: Mapping[int, int]) -> bool:
        """Whether a refund's key is in `passed_on`, which has the time of each key's last use."""
        if self._second_reference(returned) in passed_on:
            return True
        earliest_ns = returned.at_ns if self._cursor.epoch else 0  # earlier: for a lost refund
        return passed_on.get(self._reference(returned), -1) >= earliest_ns

    async def refund_owed(self, returned: ReceivedRefund) -> Refund | None:
        """Returns the refund record that the payer is owed, or None if nothing is owed.

        Raises:
            RefundNotReady: The hold has not been captured yet.
        """
        cited = returned.refund.cited
        (transfer,), (there,) = await asyncio.gather(
            self._there.client.confirmed.records([cited]),
            self._there.client.confirmed.rows(CorrectionRow, [cited]),
        )
        hold = payee_transfers.referenced_hold(self._route, transfer)
        sequence = await self._capture_sequence(hold, there.cited_at_ns) if hold and there else 0
        if not sequence or there is None:
            return None
        (capture,), (here,) = await asyncio.gather(
            self._here.client.confirmed.records([sequence]),
            self._here.client.confirmed.rows(CorrectionRow, [sequence]),
        )
        if not isinstance(capture, Capture) or (capture.hold, capture.delivered) != (hold, cited):
            return None

        def share(amount: int) -> int:
            return capture.amount * amount // there.amount

        own = share(returned.before + returned.refund.amount) - share(returned.before)
        amount = min(own, share(there.corrected) - (0 if here is None else here.corrected))
        if amount <= 0:
            return None
        reference = self._reference(returned)
        return Refund(
            SequenceNumber(sequence), amount, returned.refund.reason, reference, unique=True
        )

    async def forward_forever(self, metrics: RouteMetrics) -> None:
        """Forwards pending and new refunds, until the task is cancelled."""
        while True:
            async with retrying():
                start = await self._here.client.history.cursor()
                await self._forward_until_restore(await self.unfinished(), start, metrics)

    async def _forward_until_restore(
        self, found: list[ReceivedRefund], start: Cursor, metrics: RouteMetrics
    ) -> None:
        # One queue per payment, so that a payee that sends many small refunds delays only itself.
        waiting = defaultdict[int, _RefundQueue](_RefundQueue)
        for each in found:
            waiting[each.refund.cited].refunds.append(each)
        metrics.register_gauge(
            "refunds_waiting", lambda: sum(len(it.refunds) for it in waiting.values())
        )
        news = asyncio.Event()

        async def follow() -> None:
            account = self._route.target.account
            async for entry in self._there.follow(account, _REFUNDS, self._cursor):
                if returned := self._extract_refund(entry):
                    waiting[returned.refund.cited].refunds.append(returned)
                    news.set()

        async with asyncio.TaskGroup() as tasks:
            following = tasks.create_task(follow()), tasks.create_task(self._await_restore(start))
            for task in following:
                task.add_done_callback(lambda _: news.set())
            while not any(task.done() for task in following):
                news.clear()
                due = [cited for cited, it in waiting.items() if it.due_s <= time.monotonic()]
                await self._process_queues(due, waiting, metrics)
                if not due:
                    await (asyncio.sleep(limits.UNREACHABLE_RETRY_S) if waiting else news.wait())
            for task in following:
                task.cancel()

    async def _await_restore(self, start: Cursor) -> None:
        """Returns after a restore of the payer's ledger, which may have lost forwarded refunds."""
        async for _ in self._here.follow(self._route.source.account, _REFUNDS, start):
            pass

    async def _process_queues(
        self, due: list[int], waiting: dict[int, _RefundQueue], metrics: RouteMetrics
    ) -> None:
        for cited in due:
            await self._process_queue(waiting[cited], metrics)
            if not waiting[cited].refunds:
                del waiting[cited]

    async def _process_queue(self, queue: _RefundQueue, metrics: RouteMetrics) -> None:
        async with retrying():
            if await self._send(queue.refunds[0], metrics, is_first=not queue.backoff.bound_s):
                queue.refunds.popleft()
                queue.backoff.reset()
                return
        queue.due_s = time.monotonic() + queue.backoff.next_delay_s()

    async def _send(
        self, returned: ReceivedRefund, metrics: RouteMetrics, *, is_first: bool
    ) -> bool:
        """Forwards one refund, and returns False if it must be retried."""
        decided_ns = self._here.client.now_ns()
        try:
            refund = await self.refund_owed(returned)
        except RefundNotReady:
            return False
        if refund is None:
            return True
        code = (await self._here.send([refund], decided_ns=decided_ns))[0].code
        if code is Code.REFERENCE_USED and await self._is_key_of_another_payment(refund):
            refund = replace(refund, reference=self._second_reference(returned))
            code = (await self._here.send([refund], decided_ns=decided_ns))[0].code
        if code is Code.OK:
            metrics.count_outcome("REFUNDED")
        elif code is not Code.REFERENCE_USED and is_first:
            said = returned.sequence, self._there.name, code.name
            LOG.warning("Failed to forward refund %d on %s: %s.", *said)
        return code in (Code.OK, Code.REFERENCE_USED)

    async def _is_key_of_another_payment(self, refund: Refund) -> bool:
        """Whether a restore of the payee's ledger has reused the sequence number in the key."""
        earlier = (await self._here.client.payments.find(refund.reference, Kind.REFUND)).record
        return isinstance(earlier, Refund) and earlier.cited != refund.cited

    def _extract_refund(self, entry: HistoryRecord) -> ReceivedRefund | None:
        """Returns the refund to the relayer that a history entry contains, and remembers it.
        Returns None for other entries.
        """
        record, account = decoded_record(entry), self._route.target.account
        is_received = any(each.credit_account == account for each in entry.effects)
        if not isinstance(record, Refund) or not is_received:
            return None
        before = self._returned[record.cited]
        self._returned[record.cited] += record.amount
        return ReceivedRefund(entry.sequence, entry.timestamp_ns, record, before)

    def _reference(self, returned: ReceivedRefund) -> int:
        ledger = int.from_bytes(self._there.client.ledger_id[:_LEDGER_BYTES], "little")
        return ledger << 64 | returned.sequence

    def _second_reference(self, returned: ReceivedRefund) -> int:
        """Returns the key for a refund whose sequence number was used before a restore."""
        return self._reference(replace(returned, sequence=returned.at_ns))

    async def _capture_sequence(self, hold: HoldId, paid_ns: int) -> int:
        """Returns the sequence number of a hold's capture, or 0 if there is none.

        Raises:
            RefundNotReady: The hold is still open.
        """
        client, since_ns = self._here.client, self._here.time_of(paid_ns, self._there)
        (row,) = await client.confirmed.rows(HoldRow, [hold])
        if row is not None and row.is_open:
            raise RefundNotReady("its hold is still open")
        until_ns = since_ns + 2 * self._here.genesis.hold_max_lifetime_ns
        if row is not None:
            since_ns, until_ns = row.ended_at_ns, row.ended_at_ns + 1
        wanted = HistoryFilter(
            (Kind.CAPTURE,), Outcome.EXECUTED, since_ns=since_ns, until_ns=until_ns
        )
        history = client.history(
            self._route.source.account,
            wanted=wanted,
            oldest_first=True,
            page_size=limits.ROUND_PAYMENTS,
        )
        async with aclosing(history) as entries:
            async for entry in entries:
                if any(each.origin == hold for each in entry.effects):
                    return entry.sequence
        return 0


async def _recent_refunds(ledger: Ledger, account: AccountId) -> list[HistoryRecord]:
    """Returns an account's refunds from the period in which payments can still be corrected, oldest
    first.
    """
    since_ns = ledger.client.now_ns() - limits.REFUNDS_FOR_S * limits.NS_PER_S
    wanted = replace(_REFUNDS, since_ns=since_ns)
    size = limits.ROUND_PAYMENTS
    history = ledger.client.history(account, wanted=wanted, oldest_first=True, page_size=size)
    return [entry async for entry in history]
