"""Processes one route's holds, so that each is either paid to the payee or returned to the payer,
exactly once.

The worker runs in rounds, each on the oldest holds that are due:

1. Two nodes of the payer's ledger confirm that the hold is open, and its destination.
2. If the payee's ledger may have forgotten the hold's idempotency key, its history is searched for
   an earlier transfer.
3. The worker pays the payee, with the hold's ID as the idempotency key. If the terms forbid the
   payment or the payee cannot receive it, it sends the mark with that key instead
   (`payee_transfers.py`). If the key is already used, a look-up shows which of the two used it.
4. It captures paid holds and releases marked ones.

The payee's ledger thus decides each hold exactly once, even across restarts, concurrent relayers
and envelopes in flight. Step 4 only follows that decision, so a round can stop at any point and no
state needs to be stored.

A payment starts only while its hold outlives the route's margin. Insufficient funds, a limit, a
rejected key or an outage never release a hold: the payment waits, and is returned only when it is
too late to start.
"""

import asyncio
import math
import time
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from tallystick import (
    Capture,
    CaptureSource,
    Code,
    Destination,
    DestinationRow,
    HistoryRecord,
    HoldId,
    HoldRow,
    HoldStatus,
    Record,
    Release,
    ReturnReason,
)
from tallystick_bridge import incoming_holds, limits, payee_transfers
from tallystick_bridge.ledger_connections import LOG, retrying
from tallystick_bridge.metrics import RouteMetrics
from tallystick_bridge.payee_transfers import ConfirmedTransfer
from tallystick_bridge.routes import Route, describe_blocked
from tallystick_proto.backoff import Backoff

# Rejections that may be due to the payee. If the relayer's account is the cause, the mark fails
# too.
PAYEE_RETURN_REASONS: Final = {
    Code.CREDIT_NOT_FOUND: ReturnReason.PAYEE_UNKNOWN,
    Code.UNIT_MISMATCH: ReturnReason.PAYEE_UNIT,
    Code.ACCOUNT_CLOSED: ReturnReason.PAYEE_REFUSES,
    Code.ACCOUNT_FROZEN: ReturnReason.PAYEE_REFUSES,
    Code.ISSUANCE_ACCOUNT: ReturnReason.PAYEE_REFUSES,
    Code.GRANT_ACCOUNT: ReturnReason.PAYEE_REFUSES,
    Code.NOT_A_MEMBER: ReturnReason.PAYEE_REFUSES,
    Code.AMOUNT_OVERFLOW: ReturnReason.PAYEE_REFUSES,
}
_ENDED: Final = (Code.OK, Code.HOLD_ENDED, Code.HOLD_EXPIRED, Code.HOLD_NOT_FOUND)
_ARRIVAL_WEIGHT: Final = 0.2  # the latest round's weight in the moving average of arrival times


@dataclass(slots=True)
class _PaymentState:
    """The relayer's in-memory state for one open hold.

    Attributes:
        hold: The hold's ID.
        may_pay: Whether the payer is allowed to use the route.
        seen_s: When the hold was found, by the monotonic clock.
        due_s: When it is next processed.
        row: The hold's row, once confirmed.
        destination: The confirmed destination. None until then, or if the hold has none.
        reason: The reason to return the payment, as of this round.
        done: The transfer that used the hold's idempotency key.
        read_until_ns: The payee ledger's history has no such transfer before this time.
        at_risk: The amount that may have been paid but is not yet captured.
        cause: The reason that the payment is blocked, if it is.
        is_ended: Whether one node reported the hold closed. The next round confirms it.
    """

    hold: HoldId
    may_pay: bool
    seen_s: float
    due_s: float = 0.0
    backoff: Backoff = field(
        default_factory=lambda: Backoff(limits.RETRY_FIRST_S, limits.RETRY_MAX_S)
    )
    row: HoldRow | None = None
    destination: Destination | None = None
    reason: ReturnReason | None = None
    done: ConfirmedTransfer | None = None
    read_until_ns: int = 0
    at_risk: int = 0
    cause: str = ""
    is_ended: bool = False

    @property
    def is_paid(self) -> bool:
        return bool(self.done and self.destination and self.done.pays(self.destination))


class PaymentWorker:
    """Processes one route's holds in batches, either paying the payee or returning the funds to the
    payer.
    """

    def __init__(self, route: Route, metrics: RouteMetrics) -> None:
        self._route, self._metrics = route, metrics
        self._here, self._there = route.source.ledger, route.target.ledger
        self._payments: dict[HoldId, _PaymentState] = {}
        self._news = asyncio.Event()
        self._at_risk = 0
        self._marks, self._marks_s = float(limits.MARKS_AT_ONCE), time.monotonic()
        metrics.register_gauge("under_way", lambda: len(self._in_flight()))
        metrics.register_gauge(
            "waiting", lambda: sum(bool(each.cause) for each in self._in_flight())
        )
        metrics.register_gauge("oldest_seconds", self._oldest_age_s)

    async def find(self) -> None:
        """Queues the route's open holds, and then new ones as they arrive.

        A restore can reopen holds, so it starts the search again.
        """
        while True:
            async with retrying(f"Route {self._route.name}"):
                cursor = await self._here.client.history.cursor()
                for entry in await incoming_holds.open_holds(self._route):
                    await self._add(entry)
                async for entry in incoming_holds.new_holds(self._route, cursor):
                    await self._add(entry)

    async def process_forever(self) -> None:
        """Processes due payments in rounds, until the task is cancelled."""
        while True:
            self._news.clear()
            now_s = time.monotonic()
            due = (each for each in self._payments.values() if each.due_s <= now_s)
            if taken := list(islice(due, limits.ROUND_PAYMENTS)):
                async with retrying(f"Route {self._route.name}"):
                    await self._process_batch(taken)
                continue
            next_s = min((each.due_s for each in self._payments.values()), default=math.inf)
            with suppress(TimeoutError):
                async with asyncio.timeout(min(next_s - now_s, limits.RETRY_MAX_S)):
                    await self._news.wait()

    async def _add(self, entry: HistoryRecord) -> None:
        while len(self._payments) >= limits.MAX_HOLDS:  # noqa: ASYNC110 - rare, and not urgent
            await asyncio.sleep(limits.RETRY_FIRST_S)
        payers, ledger_id = self._route.payers, self._here.client.ledger_id
        may_pay = payers is None or any(entry.is_made_by(each, ledger_id) for each in payers)
        hold = HoldId(entry.made)
        self._payments.setdefault(hold, _PaymentState(hold, may_pay, time.monotonic()))
        self._news.set()

    async def _process_batch(self, taken: list[_PaymentState]) -> None:
        here_ns, there_ns = self._here.client.now_ns(), self._there.client.now_ns()
        is_stopped = await self._confirm_holds(taken)
        taken = [each for each in taken if each.hold in self._payments]
        undecided = []
        for each in taken:
            if each.row is None or each.done is not None:
                continue
            if each.destination is None or not each.destination.is_on(self._there.client.ledger_id):
                each.reason = ReturnReason.NO_ROUTE
                continue
            each.reason = self._route.refusal(
                each.row, each.destination, here_ns, may_pay=each.may_pay
            )
            if is_stopped:
                each.reason = ReturnReason.CLOSED
            elif each.reason is ReturnReason.TOO_LATE and each.cause:
                each.reason = ReturnReason.BUSY
            undecided.append(each)
        if undecided:
            # captures need only the payer's ledger, so continue after a failure
            async with retrying(f"Route {self._route.name}"):
                await self._pay_or_cancel(undecided, there_ns)
        await self._close_holds([each for each in taken if each.hold in self._payments])

    async def _confirm_holds(self, taken: list[_PaymentState]) -> bool:
        """Confirms the payments' holds with two nodes and drops those that are closed. Returns True
        if capturing the holds would fail.
        """
        source = self._route.source
        rows, account, _ = await asyncio.gather(
            self._here.client.confirmed.rows(HoldRow, [each.hold for each in taken]),
            source.row(),
            self._read_destinations(taken),
        )
        # a missing destination counts only if read after the hold was seen
        await self._read_destinations(taken)
        for each, row in zip(taken, rows, strict=True):
            if row is not None and row.is_open and row.payee_account == source.account:
                each.row, each.is_ended = row, False
                continue
            self._forget(each)
            if each.is_paid and row is not None and row.status is not HoldStatus.CAPTURED:
                self._alarm("paid_not_captured", each, "was paid, but closed without a capture")
            elif each.cause and row is not None and row.status is HoldStatus.EXPIRED:
                self._alarm("expired", each, "has expired")
        return bool(describe_blocked(source, account))

    async def _read_destinations(self, payments: list[_PaymentState]) -> None:
        if new := [each for each in payments if each.row is None and each.destination is None]:
            rows = await self._here.client.confirmed.rows(DestinationRow, [it.hold for it in new])
            for each, named in zip(new, rows, strict=True):
                each.destination = each.destination if named is None else named.destination

    async def _pay_or_cancel(self, payments: list[_PaymentState], decided_ns: int) -> None:
        """Pays or cancels each payment on the payee's ledger, unless it is already paid or
        cancelled.
        """
        position = await self._route.position(2 * limits.POSITION_EVERY_S)
        until_ns = decided_ns - limits.REMEMBERED_S * limits.NS_PER_S
        for is_read in (True, False):  # separately, or a new hold would restart an old one's search
            await self._look_up([p for p in payments if bool(p.read_until_ns) is is_read], until_ns)
        payments = [each for each in payments if each.done is None]
        if not position.is_safe:
            await self._look_up(payments)
        if not position.is_safe or describe_blocked(self._route.target, position.target):
            # One attempt reveals any earlier payment. More would only fill the log.
            for each in payments:
                if each.done is None and (each.cause or not position.is_safe):
                    self._wait(each, position.obstacle)
            payments = [each for each in payments if not each.cause and each.done is None]
        paying = self._within_in_flight_limit([each for each in payments if each.reason is None])
        for each, code in await self._transfer(paying, decided_ns):
            each.reason = PAYEE_RETURN_REASONS.get(code)
            if each.reason is None:
                self._wait(each, f"{self._route.target} cannot pay: {code.name}")
        going_back = [each for each in payments if each.reason and each.done is None]
        for each, code in await self._transfer(
            await self._within_cancel_limit(going_back), decided_ns
        ):
            self._wait(
                each,
                f"{self._route.target} cannot send the transfer that marks the payment as "
                f"returned: {code.name}",
            )

    def _within_in_flight_limit(self, payments: list[_PaymentState]) -> list[_PaymentState]:
        """Returns the payments that fit within `max_in_flight`, the limit on amounts paid but not
        yet captured, and counts them against it.
        """
        fitting: list[_PaymentState] = []
        for each in payments:
            amount = 0 if each.at_risk or each.destination is None else each.destination.amount
            if not amount or self._at_risk + amount <= self._route.max_in_flight:
                self._set_at_risk(each, each.at_risk + amount)
                fitting.append(each)
            elif not fitting:  # otherwise this round frees up room
                self._wait(each, "paid but uncaptured holds have reached max_in_flight")
        return fitting

    async def _within_cancel_limit(self, payments: list[_PaymentState]) -> list[_PaymentState]:
        """Returns the payments that can be cancelled without exceeding the rate limit on
        cancellations.

        The others are left to expire, unless they were already paid.
        """
        now_s = time.monotonic()
        grown = self._marks + (now_s - self._marks_s) * limits.MARKS_PER_S
        self._marks, self._marks_s = min(grown, limits.MARKS_AT_ONCE), now_s
        count = max(0, int(self._marks))
        await self._look_up(payments[count:])
        for each in payments[count:]:
            if each.done is None and not each.at_risk:
                self._forget(each)
                self._metrics.alarm("too_many_returns")
        return [each for each in payments if each.done is None and each.hold in self._payments]

    async def _transfer(
        self, payments: list[_PaymentState], decided_ns: int
    ) -> list[tuple[_PaymentState, Code]]:
        """Submits payment or cancellation transfers, and returns the rejected ones with their
        result codes.
        """
        if not payments:
            return []
        route = self._route
        records = [
            payee_transfers.build_cancellation(route, each.hold)
            if each.reason or each.destination is None
            else payee_transfers.build_payment(route, each.hold, each.destination)
            for each in payments
        ]
        receipt = await self._there.send(records, decided_ns=decided_ns, signer=self._there.spender)
        results = list(zip(payments, receipt.results, strict=True))
        self._marks -= sum(result.ok for each, result in results if each.reason)
        self._record_delivery([each for each, result in results if result.ok and not each.reason])
        done = await payee_transfers.confirm(
            route, {each.hold: result.sequence for each, result in results if result.ok}
        )
        await self._look_up([each for each, said in results if said.code is Code.REFERENCE_USED])
        refused: list[tuple[_PaymentState, Code]] = []
        for each, result in results:
            each.done = done.get(each.hold, each.done)
            if result.code not in (Code.OK, Code.REFERENCE_USED):
                self._set_at_risk(each, 0)
                refused.append((each, result.code))
            elif each.done is None:
                each.reason = None
                self._wait(each, f"its transfer is missing from the history of {route.target}")
        return refused

    async def _look_up(self, payments: list[_PaymentState], until_ns: int = 0) -> None:
        """Finds the payments' earlier transfers, by key or else in the payee ledger's history."""
        if payments and not until_ns:
            paid = await payee_transfers.find_payments(self._route, [it.hold for it in payments])
            for each in payments:
                each.done = paid.get(each.hold)
            payments = [each for each in payments if each.done is None]
        made_ns = min((each.row.created_at_ns for each in payments if each.row), default=0)
        since_ns = min((each.read_until_ns for each in payments if until_ns), default=0)
        wanted = {each.hold for each in payments}
        found = await payee_transfers.look_up(
            self._route, wanted, made_ns=made_ns, since_ns=since_ns, until_ns=until_ns
        )
        for each in payments:
            each.done = found.done.get(each.hold)
            each.read_until_ns = max(each.read_until_ns, until_ns)
            if each.done is not None and each.hold in found.refused:
                each.reason = PAYEE_RETURN_REASONS.get(found.refused[each.hold], each.reason)

    async def _close_holds(self, payments: list[_PaymentState]) -> None:
        """Captures the holds of delivered payments, and releases the holds of cancelled
        payments.
        """
        ending = [
            (each, end) for each in payments if (end := self._closing_record(each)) is not None
        ]
        if not ending:
            return
        now_ns = self._here.client.now_ns()
        receipt = await self._here.send([end for _, end in ending], decided_ns=now_ns)
        for (each, end), result in zip(ending, receipt.results, strict=True):
            if result.code not in _ENDED:
                self._wait(each, f"{self._route.source} cannot close the hold: {result.code.name}")
                continue
            self._set_at_risk(each, 0)
            each.is_ended, each.due_s = True, time.monotonic() + limits.RETRY_FIRST_S
            if result.ok:
                is_back = isinstance(end, Release)
                self._metrics.count_outcome(
                    (each.reason or ReturnReason.NONE).name if is_back else "PAID"
                )

    def _closing_record(self, payment: _PaymentState) -> Record | None:
        """Returns the record that closes a payment's hold, or None if the hold cannot be closed
        yet.
        """
        done, row = payment.done, payment.row
        if payment.reason is ReturnReason.NO_ROUTE or (done is not None and done.is_mark):
            return Release(payment.hold, reason=payment.reason or ReturnReason.NONE)
        if done is None or row is None:
            return None
        if not payment.is_paid:
            self._wait(
                payment,
                f"record {done.sequence} on {self._there.name} does not match the hold's "
                "destination",
            )
            return None
        self._set_at_risk(payment, done.amount)
        return Capture(
            payment.hold,
            row.maximum,
            CaptureSource.PROVIDER_REPORTED,
            final=True,
            destination=payment.destination,
            delivered=done.sequence,
        )

    def _wait(self, payment: _PaymentState, cause: str) -> None:
        if cause != payment.cause:
            LOG.warning(
                "Hold %s of %s is blocked: %s.", payment.hold.hex(), self._route.name, cause
            )
        payment.cause, payment.due_s = cause, time.monotonic() + payment.backoff.next_delay_s()

    def _set_at_risk(self, payment: _PaymentState, amount: int) -> None:
        self._at_risk += amount - payment.at_risk
        payment.at_risk = amount

    def _forget(self, payment: _PaymentState) -> None:
        self._set_at_risk(payment, 0)
        del self._payments[payment.hold]

    def _alarm(self, kind: str, payment: _PaymentState, what: str) -> None:
        self._metrics.alarm(kind)
        LOG.error("Hold %s of %s %s.", payment.hold.hex(), self._route.name, what)

    def _record_delivery(self, payments: list[_PaymentState]) -> None:
        route, now_s = self._route, time.monotonic()
        for each in payments:
            self._metrics.observe_latency(now_s - each.seen_s)
        if prompt := [each for each in payments if not each.cause]:
            weight = 1 if route.arrival_s == limits.FIRST_ARRIVAL_S else _ARRIVAL_WEIGHT
            route.arrival_s += weight * (now_s - prompt[-1].seen_s - route.arrival_s)

    def _in_flight(self) -> list[_PaymentState]:
        return [each for each in self._payments.values() if not each.is_ended]

    def _oldest_age_s(self) -> float:
        now_ns, rows = self._here.client.now_ns(), (each.row for each in self._in_flight())
        made_ns = min((row.created_at_ns for row in rows if row is not None), default=now_ns)
        return max(0, now_ns - made_ns) / limits.NS_PER_S
