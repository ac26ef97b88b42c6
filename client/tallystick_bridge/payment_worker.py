"""Carries the payments of one route, each paid once or given back once.

Theory of operation
-------------------
The carrier works in rounds. Each takes the oldest holds that are due:

1. Two nodes of the payer's ledger confirm that the hold is open, and its destination.
2. If the hold is older than the payee's ledger surely remembers references, the history there says
   whether it was dealt with.
3. The carrier pays the payee, with the hold's id as a UNIQUE reference. If the terms do not allow
   the payment or the payee cannot take it, it sends the mark under that reference instead
   (`deliveries.py`). If the reference is used, the history says by which of the two.
4. It captures what is paid, and releases what is marked.

The payee's ledger thus decides each hold once, whoever asks first: an earlier life of this process,
a copy of it, or an envelope that is still under way. Step 4 only follows that decision. So a round
can end at any point, and nothing has to be stored.

A payment begins only while its hold outlives the route's margin. An empty account, a limit, a
refused key or no answer release nothing: the payment waits, and goes back only when it is too late
to begin.
"""

import asyncio
import math
import time
from contextlib import suppress
from dataclasses import dataclass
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
from tallystick_bridge import deliveries, holds, limits
from tallystick_bridge.deliveries import Done
from tallystick_bridge.ledgers import LOG, retrying
from tallystick_bridge.metrics import RouteMetrics
from tallystick_bridge.routes import Route, stopped

# Refusals that may concern the payee. If they concern the agent's account, the mark fails, too.
OF_THE_PAYEE: Final = {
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
_ARRIVAL_WEIGHT: Final = 0.2  # of the latest round in the usual time of arrival


@dataclass(slots=True)
class _Payment:
    """What this process knows of an open hold.

    Attributes:
        hold: Its id.
        may_pay: Whether its payer may use the route.
        seen_s: When it was found, by the monotonic clock.
        due_s: When a round takes it again.
        delay_s: How long it waited last time; 0 if it never had to.
        row: The hold, once it is confirmed.
        destination: Likewise; None also for a hold without one.
        reason: Why it goes back, by this round.
        done: The transfer that used its reference.
        read_until_ns: The history of the payee's ledger has no such transfer before that time.
        at_risk: What may have been paid for it and is not captured.
        cause: What it waits for.
        is_ended: Whether one node says so. The next round confirms that.
    """

    hold: HoldId
    may_pay: bool
    seen_s: float
    due_s: float = 0.0
    delay_s: float = 0.0
    row: HoldRow | None = None
    destination: Destination | None = None
    reason: ReturnReason | None = None
    done: Done | None = None
    read_until_ns: int = 0
    at_risk: int = 0
    cause: str = ""
    is_ended: bool = False

    @property
    def is_paid(self) -> bool:
        return bool(self.done and self.destination and self.done.pays(self.destination))


class PaymentWorker:
    """Carries the payments of one route."""

    def __init__(self, route: Route, metrics: RouteMetrics) -> None:
        """Reads nothing yet."""
        self._route, self._metrics = route, metrics
        self._here, self._there = route.source.ledger, route.target.ledger
        self._payments: dict[HoldId, _Payment] = {}
        self._news = asyncio.Event()
        self._at_risk = 0
        self._marks, self._marks_s = float(limits.MARKS_AT_ONCE), time.monotonic()
        metrics.watch("under_way", lambda: len(self._under_way()))
        metrics.watch("waiting", lambda: sum(bool(each.cause) for each in self._under_way()))
        metrics.watch("oldest_seconds", self._oldest_s)

    async def find(self) -> None:
        """Finds the open holds, and then new ones, without end."""
        entries = None
        while entries is None:
            async with retrying(f"Route {self._route.name}"):
                sequence = await self._here.next_sequence(self._route.source.account)
                entries = await holds.open_holds(self._route)
        for entry in entries:
            await self._add(entry)
        async for entry in holds.new_holds(self._route, sequence):
            await self._add(entry)

    async def carry(self) -> None:
        """Runs rounds, without end."""
        while True:
            self._news.clear()
            now_s = time.monotonic()
            due = (each for each in self._payments.values() if each.due_s <= now_s)
            if taken := list(islice(due, limits.ROUND_PAYMENTS)):
                async with retrying(f"Route {self._route.name}"):
                    await self._round(taken)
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
        self._payments.setdefault(hold, _Payment(hold, may_pay, time.monotonic()))
        self._news.set()

    async def _round(self, taken: list[_Payment]) -> None:
        here_ns, there_ns = self._here.client.now_ns(), self._there.client.now_ns()
        is_stopped = await self._confirm(taken)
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
            async with retrying(f"Route {self._route.name}"):  # captures need only this side
                await self._decide(undecided, there_ns)
        await self._end([each for each in taken if each.hold in self._payments])

    async def _confirm(self, taken: list[_Payment]) -> bool:
        """Step 1. Forgets holds that have ended; returns whether captures would be refused."""
        source = self._route.source
        rows, account, _ = await asyncio.gather(
            self._here.client.confirmed.rows(HoldRow, [each.hold for each in taken]),
            source.row(),
            self._read_destinations(taken),
        )
        await self._read_destinations(taken)  # "none" counts only after the hold was seen
        for each, row in zip(taken, rows, strict=True):
            if row is not None and row.is_open and row.payee_account == source.account:
                each.row, each.is_ended = row, False
                continue
            self._forget(each)
            if each.is_paid and row is not None and row.status is not HoldStatus.CAPTURED:
                self._alarm("paid_not_captured", each, "is paid, but ended without a capture")
            elif each.cause and row is not None and row.status is HoldStatus.EXPIRED:
                self._alarm("expired", each, "has expired")
        return bool(stopped(source, account))

    async def _read_destinations(self, payments: list[_Payment]) -> None:
        if new := [each for each in payments if each.row is None and each.destination is None]:
            rows = await self._here.client.confirmed.rows(DestinationRow, [it.hold for it in new])
            for each, named in zip(new, rows, strict=True):
                each.destination = each.destination if named is None else named.destination

    async def _decide(self, payments: list[_Payment], decided_ns: int) -> None:
        """Steps 2 and 3."""
        position = await self._route.position(2 * limits.POSITION_EVERY_S)
        until_ns = decided_ns - limits.REMEMBERED_S * limits.NS_PER_S
        for is_read in (True, False):  # or a new hold would make an old one's search begin anew
            await self._look_up([p for p in payments if bool(p.read_until_ns) is is_read], until_ns)
        payments = [each for each in payments if each.done is None]
        if not position.is_safe:
            await self._look_up(payments)
        if not position.is_safe or stopped(self._route.target, position.target):
            # One attempt shows what was paid before; more would only fill the log.
            for each in payments:
                if each.done is None and (each.cause or not position.is_safe):
                    self._wait(each, position.obstacle)
            payments = [each for each in payments if not each.cause and each.done is None]
        paying = self._within_risk([each for each in payments if each.reason is None])
        for each, code in await self._transfer(paying, decided_ns):
            each.reason = OF_THE_PAYEE.get(code)
            if each.reason is None:
                self._wait(each, f"{self._route.target} cannot pay: {code.name}")
        going_back = [each for each in payments if each.reason and each.done is None]
        for each, code in await self._transfer(await self._affordable(going_back), decided_ns):
            self._wait(each, f"{self._route.target} cannot send the mark: {code.name}")

    def _within_risk(self, payments: list[_Payment]) -> list[_Payment]:
        """Returns those that fit into `max_in_flight`, in their order, and counts them."""
        fitting: list[_Payment] = []
        for each in payments:
            amount = 0 if each.at_risk or each.destination is None else each.destination.amount
            if not amount or self._at_risk + amount <= self._route.max_in_flight:
                self._risk(each, each.at_risk + amount)
                fitting.append(each)
            elif not fitting:  # else this round makes room
                self._wait(each, "too much is paid and not captured")
        return fitting

    async def _affordable(self, payments: list[_Payment]) -> list[_Payment]:
        """Returns those for which there are marks. The others expire, unless they are paid."""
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
        self, payments: list[_Payment], decided_ns: int
    ) -> list[tuple[_Payment, Code]]:
        """Sends payments, and marks for those with a reason; returns the refused ones."""
        if not payments:
            return []
        route = self._route
        records = [
            deliveries.mark(route, each.hold)
            if each.reason or each.destination is None
            else deliveries.payment(route, each.hold, each.destination)
            for each in payments
        ]
        receipt = await self._there.send(records, decided_ns=decided_ns, signer=self._there.spender)
        results = list(zip(payments, receipt.results, strict=True))
        self._marks -= sum(result.ok for each, result in results if each.reason)
        self._arrived([each for each, result in results if result.ok and not each.reason])
        done = await deliveries.confirm(
            route, {each.hold: result.sequence for each, result in results if result.ok}
        )
        await self._look_up([each for each, said in results if said.code is Code.REFERENCE_USED])
        refused: list[tuple[_Payment, Code]] = []
        for each, result in results:
            each.done = done.get(each.hold, each.done)
            if result.code not in (Code.OK, Code.REFERENCE_USED):
                self._risk(each, 0)
                refused.append((each, result.code))
            elif each.done is None:
                each.reason = None
                self._wait(each, f"the history of {route.target} lacks its transfer")
        return refused

    async def _look_up(self, payments: list[_Payment], until_ns: int = 0) -> None:
        """Reads from the history what was done for these payments."""
        made_ns = min((each.row.created_at_ns for each in payments if each.row), default=0)
        since_ns = min((each.read_until_ns for each in payments if until_ns), default=0)
        wanted = {each.hold for each in payments}
        found = await deliveries.look_up(
            self._route, wanted, made_ns=made_ns, since_ns=since_ns, until_ns=until_ns
        )
        for each in payments:
            each.done = found.done.get(each.hold)
            each.read_until_ns = max(each.read_until_ns, until_ns)
            if each.done is not None and each.hold in found.refused:
                each.reason = OF_THE_PAYEE.get(found.refused[each.hold], each.reason)

    async def _end(self, payments: list[_Payment]) -> None:
        """Step 4."""
        ending = [(each, end) for each in payments if (end := self._end_of(each)) is not None]
        if not ending:
            return
        now_ns = self._here.client.now_ns()
        receipt = await self._here.send([end for _, end in ending], decided_ns=now_ns)
        for (each, end), result in zip(ending, receipt.results, strict=True):
            if result.code not in _ENDED:
                self._wait(each, f"{self._route.source} cannot end the hold: {result.code.name}")
                continue
            self._risk(each, 0)
            each.is_ended, each.due_s = True, time.monotonic() + limits.RETRY_FIRST_S
            if result.ok:
                is_back = isinstance(end, Release)
                self._metrics.ended((each.reason or ReturnReason.NONE).name if is_back else "PAID")

    def _end_of(self, payment: _Payment) -> Record | None:
        """Returns the record that ends a hold; None while the payee's ledger has not decided."""
        done, row = payment.done, payment.row
        if payment.reason is ReturnReason.NO_ROUTE or (done is not None and done.is_mark):
            return Release(payment.hold, reason=payment.reason or ReturnReason.NONE)
        if done is None or row is None:
            return None
        if not payment.is_paid:
            self._wait(payment, f"record {done.sequence} on {self._there.name} pays something else")
            return None
        self._risk(payment, done.amount)
        return Capture(
            *(payment.hold, row.maximum, CaptureSource.PROVIDER_REPORTED),
            final=True,
            destination=payment.destination,
            delivered=done.sequence,
        )

    def _wait(self, payment: _Payment, cause: str) -> None:
        if cause != payment.cause:
            LOG.warning("Hold %s of %s waits: %s.", payment.hold.hex(), self._route.name, cause)
        payment.delay_s = min(2 * payment.delay_s or limits.RETRY_FIRST_S, limits.RETRY_MAX_S)
        payment.cause, payment.due_s = cause, time.monotonic() + payment.delay_s

    def _risk(self, payment: _Payment, amount: int) -> None:
        self._at_risk += amount - payment.at_risk
        payment.at_risk = amount

    def _forget(self, payment: _Payment) -> None:
        self._risk(payment, 0)
        del self._payments[payment.hold]

    def _alarm(self, kind: str, payment: _Payment, what: str) -> None:
        self._metrics.alarm(kind)
        LOG.error("Hold %s of %s %s.", payment.hold.hex(), self._route.name, what)

    def _arrived(self, payments: list[_Payment]) -> None:
        route, now_s = self._route, time.monotonic()
        for each in payments:
            self._metrics.arrived(now_s - each.seen_s)
        if prompt := [each for each in payments if not each.cause]:
            weight = 1 if route.arrival_s == limits.FIRST_ARRIVAL_S else _ARRIVAL_WEIGHT
            route.arrival_s += weight * (now_s - prompt[-1].seen_s - route.arrival_s)

    def _under_way(self) -> list[_Payment]:
        return [each for each in self._payments.values() if not each.is_ended]

    def _oldest_s(self) -> float:
        now_ns, rows = self._here.client.now_ns(), (each.row for each in self._under_way())
        made_ns = min((row.created_at_ns for row in rows if row is not None), default=now_ns)
        return max(0, now_ns - made_ns) / limits.NS_PER_S
