"""Creates, extends and settles the holds that pay for calls.

    hold = await holds.reserve(payer, payee, pricing, amount)  # the most that it can cost
    hold.record(used)                                   # before each write to the client
    charge = await hold.settle(used)                    # captures it and releases the rest

Invariants:

- Nothing is served before the ledger has created the hold, or after it has expired. No more is
  charged than it holds.
- Every hold that can exist is in the journal, from before its RESERVE is sent until it has ended.
  After a crash, `Holds.recover` charges what the journal recorded.
- A charge is retried until the ledger has answered, however long that takes.
- A worker ends only the holds in its own journal, so workers can share accounts. An open hold that
  is in no journal is an orphan. It is released at startup, unless other machines may have it.
- An x402 payment is served once: only while its hold is open, and only by the worker that has
  claimed it in the database (see `x402.py`).
- One signer's trouble never marks the ledger as unreachable.

Charges run as background tasks. A caller waits a limited time for the receipt.
"""

import asyncio
import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Any, Final, TypeVar

from tallystick import (
    AccountId,
    AsyncClient,
    ConnectionFailed,
    HoldId,
    HoldNotFound,
    IdConflict,
    InvalidEnvelope,
    MandateId,
    Meter,
    NoLeader,
    OutcomeUnknown,
    Overloaded,
    Quote,
    QuoteNotFound,
    Receipt,
    RecordRefused,
    StorageFull,
    TallystickError,
    TooLate,
    UnknownKey,
    Unpriced,
    Usage,
    X402Payment,
)
from tallystick.statements._charges import billed
from tallystick_gateway import limits
from tallystick_gateway.billing.funds_wait_queue import WaitQueue
from tallystick_gateway.billing.hold_journal import Journal, OpenHold, Used
from tallystick_gateway.billing.payer import Payee, Payer
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.errors import JournalFull, PaymentRefused, Throttled

_LOG: Final = logging.getLogger("tallystick.gateway")
_NS_PER_S: Final = 1_000_000_000
_NO_MANDATE: Final = MandateId(bytes(16))
_T = TypeVar("_T")
PAYMENT_IN_USE: Final = "This payment is already being used by another request."
# After these errors, an x402 payment certainly holds no money for this call.
PAYMENT_FAILED: Final = (
    PaymentRefused,
    RecordRefused,
    UnknownKey,
    TooLate,
    IdConflict,
    InvalidEnvelope,
)


@dataclass(frozen=True, slots=True)
class Charge:
    """What a call was charged.

    Attributes:
        amount: In minor units.
        receipt: The CAPTURE's receipt; None for a free call, or if the ledger has not answered yet.
        loss: What the usage cost beyond the hold, which the provider bears.
    """

    amount: int = 0
    receipt: Receipt | None = None
    loss: int = 0


class Hold:
    """The hold of one call. `settle` must be called exactly once.

    `amount` is in minor units. In loop time, `renew_at` is when to extend its lifetime, and
    `serve_until` when to stop serving if that has failed.
    """

    def __init__(
        self,
        holds: "Holds",
        hold: HoldId,
        parties: tuple[Payer, Payee],
        pricing: Pricing,
        at_ns: int,
        amount: int,
    ) -> None:
        self.id = hold
        self.payer, self.payee = parties
        self.amount = amount
        self.renew_at = self.serve_until = 0.0
        self._holds = holds
        self._pricing = pricing
        self._created_at_ns = at_ns
        # The smallest extension that was refused. A refusal is a record, so none is repeated.
        self._refused = inf if self.payer.signer or self.payer.mandate else 0
        self._most = inf if self.payee.is_own else limits.MAX_HOLD_FACTOR * amount

    def cost(self, usage: Usage) -> int:
        """Returns the price of a usage, in minor units."""
        return self._pricing.bill(usage, self._created_at_ns)[0]

    async def cover(self, usage: Usage) -> bool:
        """Increases the hold if a usage costs more than the reserved amount. Returns whether the
        hold now covers the cost.
        """
        return await self._grow_to(self.cost(usage))

    async def _grow_to(self, amount: int) -> bool:
        missing = amount - self.amount
        if missing <= 0:
            return True
        if missing >= self._refused or amount > self._most:
            return False
        try:
            await self._holds.extend(self, missing, limits.RESERVE_DEADLINE_S)
        except TallystickError as error:
            self._refused = missing if isinstance(error, RecordRefused) else 0
            _LOG.info("Cannot extend the hold %s: %s", self.id.hex(), error)
            return False
        self.amount += missing
        self._refused -= missing
        return True

    def record(self, used: Used) -> None:
        """Writes the usage so far to the journal on disk, so that it is charged even after a crash.

        Raises:
            JournalFull: It was not written. Serve no more.
        """
        self._holds.journal.record(self.id, Used(self._pricing.fit(used.usage), used.source))

    def record_more(self, output_tokens: int) -> None:
        """Writes to the journal the estimated output produced since the last call to `record`."""
        if Meter.OUTPUT in self._pricing.meters:
            self._holds.journal.record_more(self.id, output_tokens)

    @property
    def recorded(self) -> Used | None:
        """The call's usage as last written to the journal."""
        return self._holds.journal.open_holds[self.id].used

    async def settle(self, used: Used | None, model: str | None = None) -> Charge:
        """Captures the cost of `used`, up to the hold's amount, and releases the rest. If `used` is
        None, the call is free.
        """
        if used is not None:
            entry = self._holds.journal.open_holds[self.id]
            entry.model = model
            try:
                amount, served = self._pricing.bill(used.usage, self._created_at_ns)
            except TallystickError as error:  # a rate card with a gap in a finer meter or a band
                self._holds.count_uncharged(self.id, error)
            else:
                entry.cost = amount
                with suppress(JournalFull):  # it is charged all the same
                    self.record(used)
                await self._grow_to(int(min(amount, self._most)))
                capture = partial(
                    self._holds.client.holds.capture,
                    self.id,
                    amount,
                    usage=served,
                    source=used.source,
                    final=True,
                    signer=self.payee.signer,
                    deadline_s=limits.END_DEADLINE_S,
                )
                receipt = await self._holds.end(self, capture, amount)
                return Charge(billed(amount, self.amount), receipt, max(0, amount - self.amount))
        await self._holds.end(self, None)
        return Charge()


class Holds:
    """Manages one worker's holds. `uncharged` counts the calls whose charge the ledger rejected,
    and `unreported` has the time, hold, journal entry and reason of the latest ones.
    """

    def __init__(self, client: AsyncClient, journal: Journal, queue: WaitQueue) -> None:
        self.client = client
        self.journal = journal
        self.uncharged = 0
        self.unreported: deque[tuple[int, str, OpenHold, str]] = deque(maxlen=limits.MAX_UNCHARGED)
        self._queue = queue
        self._active: dict[HoldId, Hold] = {}
        self._tasks: set[asyncio.Task[Any]] = set()
        self._endings: set[asyncio.Task[Any]] = set()
        self._reachable = asyncio.Event()
        self._reachable.set()
        self._probe: asyncio.Task[None] | None = None
        self._throttled: dict[bytes, float] = {}  # until when, by principal or public key

    @property
    def is_unreachable(self) -> bool:
        return not self._reachable.is_set()

    @property
    def ending(self) -> int:
        """The number of holds whose capture or release is still pending on the ledger."""
        return max(0, len(self.journal.open_holds) - len(self._active))

    def held_for(self, account: AccountId) -> int:
        """Returns the amount of an account's funds that is on hold for running calls."""
        return sum(x.amount for x in self._active.values() if x.payer.account == account)

    async def reserve(self, payer: Payer, payee: Payee, pricing: Pricing, amount: int) -> Hold:
        """Creates a hold, signed by the payer's SPEND key or under its mandate.

        Raises:
            FundsRefused, LimitExceeded, MandateRefused, FundsBusy: The customer cannot pay.
            Throttled: The customer has used up its quota on the ledger.
            JournalFull, ConnectionFailed: Nothing was sent.
            TallystickError: As `client.holds.reserve`.
        """
        self._check_admission(payer.principal)
        if payer.signer is None:
            payer = replace(payer, mandate=payer.mandate_to(payee))
        hold = await self._queue.reserve(
            payer.account,
            lambda: self._reserve(payer, payee, pricing, amount),
            limits.WAIT_FOR_HOLDS_S,
            spender=(
                payer.account,
                payee,
                payer.signer.public_key if payer.signer else payer.mandate,
            ),
            amount=amount,
        )
        self._active[hold.id] = hold
        now = asyncio.get_running_loop().time()
        hold.renew_at = now + limits.HOLD_LIFE_S / 2
        hold.serve_until = now + limits.HOLD_LIFE_S * 7 / 8
        return hold

    async def _reserve(self, payer: Payer, payee: Payee, pricing: Pricing, amount: int) -> Hold:
        journaled: list[HoldId] = []

        def write_ahead(hold: HoldId) -> None:
            if journaled:  # the SDK retries with a new id only if the last one was not created
                self.journal.remove(journaled.pop())
            valid_ns = int((limits.RESERVE_VALID_S + limits.CLOCK_MARGIN_S) * _NS_PER_S)
            self.journal.add(hold, _entry(payee, time.time_ns() + valid_ns, pricing.quote_hex))
            journaled.append(hold)

        quote = None if pricing.is_redeemed else pricing.quote
        try:
            created = await self.client.holds.reserve(
                payer.account,
                payee.account,
                amount,
                terms=replace(pricing.terms, end_user=payer.tag),
                quote=quote,
                expires_in_s=limits.HOLD_LIFE_S,
                signer=payer.signer or payee.signer,
                note_id=write_ahead,
                valid_for_s=limits.RESERVE_VALID_S,
                deadline_s=limits.RESERVE_DEADLINE_S,
                mandate=payer.mandate or _NO_MANDATE,
            )
        except RecordRefused as error:
            self.journal.remove(journaled[0])
            if not isinstance(error, QuoteNotFound) or quote is pricing.quote:
                raise
            pricing.is_redeemed = False  # as after a restore from a backup
            return await self._reserve(payer, payee, pricing, amount)
        except BaseException as error:  # the ledger may have created it, or may still do so
            for hold in journaled:
                self._spawn(self._end_from_journal(hold, payee))
            self._diagnose(error, payer.principal if payer.signer else None, payee)
            raise
        pricing.is_redeemed = True
        return Hold(self, created.id, (payer, payee), pricing, created.receipt.timestamp_ns, amount)

    async def accept(self, payment: X402Payment, payee: Payee, pricing: Pricing) -> Hold:
        """Submits an x402 payment. The caller must already have checked and claimed it.

        Raises:
            PaymentRefused: It was used before, or names another principal than its signer's.
            Throttled, JournalFull, ConnectionFailed: As `reserve`.
            TallystickError: As `AsyncClient.submit` and `Receipt.require_ok`.
        """
        self._check_admission(payment.signer)  # not the principal, which is only a claim yet
        hold_id, reserve = payment.hold, payment.reserve
        if hold_id in self.journal.open_holds:
            raise PaymentRefused(PAYMENT_IN_USE)
        until_ns = min(payment.valid_until_ns, time.time_ns() + int(limits.HOLD_LIFE_S * _NS_PER_S))
        until_ns += int(limits.CLOCK_MARGIN_S * _NS_PER_S)
        self.journal.add(hold_id, replace(_entry(payee, until_ns), is_unverified=True))
        try:
            receipt = await self._submit(payment, payee)
            self.journal.add(hold_id, _entry(payee, quote=pricing.quote_hex))
        except PAYMENT_FAILED:
            self.journal.remove(hold_id)
            raise
        except BaseException as error:  # the ledger may have created it, or may still do so
            self._spawn(self._end_from_journal(hold_id, payee))
            self._diagnose(error, payment.signer)
            raise
        self._queue.hold_added(reserve.payer_account)
        parties = Payer(reserve.payer_account, payment.principal), payee
        hold = Hold(self, hold_id, parties, pricing, receipt.timestamp_ns, reserve.maximum)
        left_s = (reserve.expires_at_ns - time.time_ns()) / _NS_PER_S
        hold.serve_until = asyncio.get_running_loop().time() + left_s * 7 / 8
        hold.renew_at = inf
        self._active[hold_id] = hold
        return hold

    async def _submit(self, payment: X402Payment, payee: Payee) -> Receipt:
        """Submits an x402 payment, and returns its receipt if the payment's hold is open.

        The hold's id depends on the signer's principal, which the payer only claims. A false claim
        shows in the hold's creation time, because no two records have the same timestamp.
        """
        deadline_s = limits.RESERVE_DEADLINE_S
        receipt = await self.client.submit(payment.envelope, deadline_s=deadline_s)
        receipt.require_ok()
        (row,) = await self.client.holds.get(
            [payment.hold], signer=payee.signer, deadline_s=deadline_s
        )
        if row is None or row.created_at_ns != receipt.timestamp_ns:
            raise PaymentRefused("The payment's principal does not match its signing key.")
        if not row.is_open:
            raise PaymentRefused("This payment was already used. Send a new payment.")
        return receipt

    async def _is_unserved_payment(self, hold: HoldId, payee: Payee, until_ns: int) -> bool:
        """Waits until an unverified x402 payment's hold appears on the ledger, or no longer can.

        The payer only claims the id. A hold on another account is not this payment's, and neither
        is one with an API key's tag, which another worker may be serving.
        """
        pause_s, holds = limits.FIRST_PAUSE_S, self.client.holds
        while not payee.has_left:
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, limits.LONGEST_PAUSE_S)
            has_expired = time.time_ns() > until_ns
            with suppress(TallystickError):
                (row,) = await holds.get([hold], signer=payee.signer)
                if row is not None and row.is_open and row.payee_account == payee.account:
                    (terms,) = await holds.get_terms([hold], signer=payee.signer)
                    return terms is None or not any(terms.end_user)
                if has_expired:
                    break
        return False

    async def extend(self, hold: Hold, additional: int, deadline_s: float) -> None:
        """Adds to a hold's amount, and renews its lifetime."""
        serve_until = asyncio.get_running_loop().time() + limits.HOLD_LIFE_S * 7 / 8
        await self.client.holds.extend(
            hold.id,
            additional,
            expires_in_s=limits.HOLD_LIFE_S,
            under_mandate=hold.payer.signer is None,
            signer=hold.payer.signer or hold.payee.signer,
            deadline_s=deadline_s,
        )
        hold.serve_until = serve_until

    async def end(
        self, hold: Hold, capture: Callable[[], Awaitable[Receipt]] | None, cost: int = 0
    ) -> Receipt | None:
        """Captures or releases a hold in the background, and returns the receipt if it arrives
        within a short wait.
        """

        async def end() -> Receipt | None:
            receipt = await self._end_with_retries(hold.id, hold.payee, capture)
            self._queue.hold_ended(hold.payer.account)
            if receipt is None and not (hold.payee.is_own or hold.payee.has_left):
                await self._check_captured(hold, cost)
            return receipt

        del self._active[hold.id]
        task = self._spawn_ending(end())
        timeout_s = 0 if self.is_unreachable else limits.RECEIPT_WAIT_S
        done, _ = await asyncio.wait([task], timeout=timeout_s)
        return task.result() if done else None

    async def _check_captured(self, hold: Hold, cost: int) -> None:
        """Notices a provider that has captured a hold with its own key. The ledger allows that."""
        with suppress(TallystickError):
            (row,) = await self.client.holds.get([hold.id], signer=hold.payee.signer)
            if row is not None and row.captured > cost:
                hold.payee.has_overcharged = True
                said = hold.payee.signer.name, row.captured, hold.id.hex(), cost
                _LOG.error("The provider %s captured %d of the hold %s, which cost %d.", *said)

    def count_uncharged(self, hold: HoldId, error: Exception) -> None:
        self.uncharged += 1
        entry = self.journal.open_holds[hold]
        self.unreported.append((int(time.time()), hold.hex(), entry, str(error)))
        _LOG.error("The hold %s was not charged: %s", hold.hex(), error)

    def recover(self, payees: Iterable[Payee], orphans: Mapping[HoldId, Payee]) -> None:
        """Ends the holds in the journal, which an earlier process left open, and releases the
        orphans. Call this method before the first `reserve`.
        """
        by_account = {_entry(payee).account: payee for payee in payees}
        for hold, entry in [*self.journal.open_holds.items()]:
            if payee := by_account.get(entry.account):
                self._spawn_ending(self._end_from_journal(hold, payee))
            else:  # the database was restored from a backup without that provider
                self.count_uncharged(hold, LookupError(f"no provider has account {entry.account}"))
                self.journal.remove(hold)
        for hold, payee in orphans.items():
            with suppress(JournalFull):
                self.journal.add(hold, _entry(payee))  # so that it cannot be an x402 payment
            self._spawn_ending(self._end_with_retries(hold, payee, None))
        self._spawn(self._renew_forever())

    async def close(self) -> None:
        """Waits for pending charges. Charges that take too long stay in the journal for the next
        start.
        """
        if self._endings:
            await asyncio.wait(self._endings, timeout=limits.CLOSE_WAIT_S)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self.journal.close()

    async def _end_from_journal(self, hold: HoldId, payee: Payee) -> None:
        entry = self.journal.open_holds[hold]
        if entry.is_unverified and not await self._is_unserved_payment(hold, payee, entry.until_ns):
            self.journal.remove(hold)
            return

        async def capture(used: Used) -> Receipt:
            charged = await self.client.holds.capture_usage(
                hold,
                used.usage,
                source=used.source,
                final=True,
                quote=Quote.from_hex(entry.quote) if entry.quote else None,
                signer=payee.signer,
                deadline_s=limits.END_DEADLINE_S,
            )
            return charged.receipt

        charge = None if entry.used is None else partial(capture, entry.used)
        await self._end_with_retries(hold, payee, charge, entry.until_ns)

    async def _end_with_retries(
        self,
        hold: HoldId,
        payee: Payee,
        capture: Callable[[], Awaitable[Receipt]] | None,
        until_ns: int = 0,
    ) -> Receipt | None:
        """Captures or releases a hold, retrying without limit. Returns the capture's receipt.

        A `capture` of None releases it. The ledger may still create the hold until `until_ns`.
        """
        pause_s, receipt = limits.FIRST_PAUSE_S, None
        while True:
            try:
                if capture is None:
                    await self.client.holds.release(
                        hold, signer=payee.signer, deadline_s=limits.END_DEADLINE_S
                    )
                else:
                    receipt = await capture()
                break
            except (RecordRefused, LookupError, Unpriced) as error:
                may_appear = isinstance(error, HoldNotFound | LookupError)
                if not may_appear or time.time_ns() > until_ns:
                    if capture is None or await self._was_captured(hold, payee):
                        break
                    self.count_uncharged(hold, error)
                    capture = None
                    continue
            except TallystickError as error:
                if not payee.is_own and (isinstance(error, UnknownKey) or payee.has_left):
                    payee.has_left = True  # only the provider can end the hold now
                    if capture is not None:
                        self.count_uncharged(hold, error)
                    break
                self._diagnose(error, payee=payee)
            if self.is_unreachable:
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._reachable.wait(), pause_s)
            else:
                await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, limits.LONGEST_PAUSE_S)
        self.journal.remove(hold)
        return receipt

    async def _was_captured(self, hold: HoldId, payee: Payee) -> bool:
        """Whether an earlier attempt or process has charged the hold."""
        with suppress(TallystickError):
            (row,) = await self.client.holds.get([hold], signer=payee.signer)
            return row is not None and not row.is_open and row.captured > 0
        return False

    async def _renew_forever(self) -> None:
        while True:
            await asyncio.sleep(limits.HOLD_LIFE_S / 8)
            now = asyncio.get_running_loop().time()
            for hold in [each for each in self._active.values() if each.renew_at < now]:
                hold.renew_at = now + limits.HOLD_LIFE_S / 2
                self._spawn(self._renew(hold))

    async def _renew(self, hold: Hold) -> None:
        try:
            await self.extend(hold, 0, limits.END_DEADLINE_S)
        except TallystickError as error:
            hold.renew_at = 0.0  # retry in the next round
            _LOG.warning("Cannot renew the hold %s: %s", hold.id.hex(), error)

    def _check_admission(self, signer: bytes) -> None:
        if self.is_unreachable:
            raise ConnectionFailed("The ledger is unreachable.")
        left_s = self._throttled.get(signer, -inf) - asyncio.get_running_loop().time()
        if left_s > 0:
            raise Throttled(left_s)

    def _diagnose(
        self, error: BaseException, customer: bytes | None = None, payee: Payee | None = None
    ) -> None:
        """Handles a failed envelope: throttles the customer if it exceeded its own quota, or checks
        whether the ledger is available.

        Raises:
            Throttled: The error is about that customer's own quota.
        """
        is_quota = isinstance(error, Overloaded) and not isinstance(error, StorageFull)
        if isinstance(error, Overloaded) and is_quota and customer is not None:
            if len(self._throttled) >= limits.MAX_CACHE_ENTRIES:
                self._throttled.clear()
            self._throttled[customer] = asyncio.get_running_loop().time() + limits.THROTTLE_S
            raise Throttled(max(limits.THROTTLE_S, error.retry_after_s)) from error
        if isinstance(error, ConnectionFailed | NoLeader | OutcomeUnknown | Overloaded):
            # A customer or a joined provider can cause the others, so the probe judges those.
            is_own = customer is None and (payee is None or payee.is_own)
            if is_own or isinstance(error, ConnectionFailed | NoLeader):
                self._mark_unreachable(error)
            if self._probe is None or self._probe.done():
                self._probe = self._spawn(self._probe_until_reachable())

    def _mark_unreachable(self, error: BaseException) -> None:
        if not self.is_unreachable:
            self._reachable.clear()
            _LOG.warning("The ledger does not answer: %s", error)

    async def _probe_until_reachable(self) -> None:
        while True:
            if self.is_unreachable:
                await asyncio.sleep(limits.PROBE_EVERY_S)
            try:
                await self.client.status(linearizable=True, deadline_s=limits.PROBE_DEADLINE_S)
                break
            except TallystickError as error:
                self._mark_unreachable(error)
        if self.is_unreachable:
            self._reachable.set()
            _LOG.warning("The ledger answers again.")

    def _spawn(self, work: Coroutine[Any, Any, _T]) -> "asyncio.Task[_T]":
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def _spawn_ending(self, work: Coroutine[Any, Any, _T]) -> "asyncio.Task[_T]":
        """Starts a background task that closes a hold. `close` waits for the task."""
        task = self._spawn(work)
        self._endings.add(task)
        task.add_done_callback(self._endings.discard)
        return task


def _entry(payee: Payee, until_ns: int = 0, quote: str = "") -> OpenHold:
    return OpenHold(until_ns, quote, account="" if payee.is_own else payee.account.hex())
