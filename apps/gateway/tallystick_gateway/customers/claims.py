"""Ends the claims of the gateway's late captures, and returns what grants would have paid.

After a long outage, a capture comes after its hold has expired. Its grants may no longer pay, and a
claim that it leaves stops all of the customer's calls to that provider. If no grant has paid, the
seller bears their share. So for each late capture:

1. The claim is waived if the grants' share covers it, since it can only be waived whole.
2. Otherwise a managed customer pays it, once it has the funds. If these suffice only for the
   customer's own part, it pays that, and the rest is waived.
3. Once the claim has ended, what the customer has paid beyond its own part is refunded.

Invariants:

- Only a capture that the gateway has stored is acted on, and only while its claim has the amount
  that this capture left. A provider cannot make the gateway pay more than a call has cost.
- Nothing is waived or refunded for a joined provider, because its captures have no share.
- Each step follows from the ledger's present state, and each refund has an idempotency key. So
  workers can repeat steps, also at the same time, and the share is still returned once.
- A round reads each payer's claims in one request, and its funds once and after each payment or
  refund. A claim is read again before a step, because that first reading can be seconds old.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from tallystick import (
    AccessDenied,
    AccountId,
    AsyncClient,
    ClaimRow,
    CorrectionReason,
    HoldId,
    RecordRefused,
    ReferenceUsed,
    Signer,
    TallystickError,
)
from tallystick.reading.whole_calls import spread_refund
from tallystick_gateway import limits
from tallystick_gateway.billing.late_captures import LateCapture, read_payments
from tallystick_gateway.billing.payer import Payee, Payer, read_claims
from tallystick_gateway.store import late_captures, members
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_ledger.ids import NS_PER_S

_LOG: Final = logging.getLogger("tallystick.gateway")
# Another worker was faster, or the block was full. The next round sees what is left to do.
_TRANSIENT: Final = frozenset({"CLAIM_ENDED", "CLAIM_EXCEEDS", "CITATIONS_FULL", "CITED_NOT_FOUND"})


class Step(Enum):
    WAIVE = auto()
    PAY = auto()
    REFUND = auto()


class _Next(Enum):
    """Whether an open claim can be waived or paid now."""

    POSSIBLE = auto()
    AWAITS_FUNDS = auto()
    NONE = auto()


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why the ledger has refused a step. `receipt` is the payment that a refund cites."""

    reason: str
    amount: int
    receipt: int
    retry_at_ns: int


class _Funds:
    """A managed customer's OWNER key and available balance, which are read when first needed."""

    def __init__(self, read: Callable[[], Awaitable[tuple[Signer | None, int]]]) -> None:
        self._read = read
        self._known: tuple[Signer | None, int] | None = None

    async def get(self) -> tuple[Signer | None, int]:
        self._known = self._known or await self._read()
        return self._known

    def forget(self) -> None:
        self._known = None


class Claims:
    """One worker's view of the late captures.

    Attributes:
        unsettled: The late captures that still have an open claim, or a share to refund.
        refusals: This worker's latest refusal of each of their steps.
    """

    def __init__(
        self,
        client: AsyncClient,
        database: AsyncDatabase,
        find_payee: Callable[[AccountId], Payee | None],
    ) -> None:
        self.unsettled: dict[HoldId, LateCapture] = {}
        self.refusals: dict[tuple[HoldId, Step], Refusal] = {}
        self._client = client
        self._database = database
        self._find_payee = find_payee
        self._unfunded: set[HoldId] = set()  # whose claims only lacked funds at the last attempt
        self._awaiting: set[tuple[AccountId, AccountId]] = set()  # by payer and payee
        self._read_until = 0  # the number of the last audit log entry that `refresh` has read
        self._reading = asyncio.Lock()
        # One lock for each payer, so that this worker settles a payer's captures one at a time.
        self._turns = WeakValueDictionary[AccountId, asyncio.Lock]()

    async def note(self, capture: LateCapture) -> None:
        """Stores a late capture, and settles it if that is possible now."""
        await self._database.run(partial(late_captures.add, self._database.blocking, capture))
        with suppress(TallystickError):  # the next round repeats it
            await self.refresh()
            await self._settle_account(capture.payer, [capture])

    async def clear(self, payer: Payer, payee: Payee) -> bool:
        """Settles a payer's late captures, and returns whether the payee has no claim left on it.

        A call waits for this, so it gives up after `CLAIM_WAIT_S`. A timeout or an error returns
        False, because the claim may still be open.
        """
        self._awaiting.discard((payer.account, payee.account))
        with suppress(TimeoutError, TallystickError):
            async with asyncio.timeout(limits.CLAIM_WAIT_S):
                while True:
                    await self.refresh()
                    own = {x: y for x, y in self.unsettled.items() if y.payer == payer.account}
                    await self._settle_account(payer.account, own.values())
                    rows = await read_claims(self._client, payer.account, payer.signer, [payee])
                    # A new claim without a stored capture may come from a worker that is about to
                    # store the capture. Only such a claim is worth waiting for.
                    unknown = (x for x in rows if HoldId(x.claim) not in own)
                    if not any(map(self.is_new, unknown)):
                        if rows and all(HoldId(x.claim) in self._unfunded for x in rows):
                            self._awaiting.add((payer.account, payee.account))
                        return not rows
                    await asyncio.sleep(limits.PROBE_EVERY_S)
        return False

    def awaits_funds(self, payer: Payer, payee: Payee) -> bool:
        """Whether funds would have ended all the claims that `clear` has just left open."""
        return (payer.account, payee.account) in self._awaiting

    async def settle_all(self) -> None:
        """Tries once to settle each late capture. A background job calls this periodically."""
        with suppress(TallystickError):  # other jobs report outages
            await self.refresh()
        by_payer: dict[AccountId, list[LateCapture]] = {}
        for late in self.unsettled.values():
            by_payer.setdefault(late.payer, []).append(late)
        for account, captures in by_payer.items():
            try:
                await self._settle_account(account, captures)
            except TallystickError as error:
                if error.retryable:  # a temporary failure, so the next round continues
                    return
                _LOG.error("Cannot settle the claims of account %s: %s", account.hex(), error)

    def is_new(self, claim: ClaimRow) -> bool:
        """Whether a worker may have just caused this claim, and be about to end it."""
        return self._client.now_ns() < claim.opened_at_ns + limits.CLAIM_WAIT_S * NS_PER_S

    async def refresh(self) -> None:
        """Updates `unsettled` from the audit log, and drops the `refusals` of settled captures."""
        async with self._reading:
            read = partial(late_captures.changes, self._database.blocking, self._read_until)
            changes, self._read_until = await self._database.run(read)
            for hold, late in changes.items():
                if late is not None:
                    self.unsettled[hold] = late
                    continue
                self.unsettled.pop(hold, None)  # a worker has settled it since the last read
                self._unfunded.discard(hold)
                for step in Step:
                    self.refusals.pop((hold, step), None)

    async def _settle_account(self, account: AccountId, captures: Collection[LateCapture]) -> None:
        """Settles a payer's captures. It repeats while that returns shares, because one call's
        refund can pay another's claim.
        """
        async with self._turns.setdefault(account, asyncio.Lock()):
            funds, has_refunded = _Funds(partial(self._managed_funds, account)), True
            while has_refunded:
                has_refunded = False
                for late, payee, claim in await self._read_claims(captures):
                    try:
                        is_settled = await self._settle(late, payee, claim, funds)
                    except TallystickError as error:
                        if error.retryable:
                            raise
                        _LOG.error("Cannot settle the hold %s: %s", late.hold.hex(), error)
                    else:
                        has_refunded |= is_settled and late.share > 0

    async def _read_claims(
        self, captures: Collection[LateCapture]
    ) -> list[tuple[LateCapture, Payee, ClaimRow | None]]:
        """Returns the captures that can be settled, each with its provider and its claim."""
        by_payee: dict[AccountId, list[LateCapture]] = {}
        # Another task may have settled a capture while this task waited for the payer's lock.
        for late in (each for each in captures if each.hold in self.unsettled):
            by_payee.setdefault(late.payee, []).append(late)
        found: list[tuple[LateCapture, Payee, ClaimRow | None]] = []
        for account, own in by_payee.items():
            payee = self._find_payee(account)
            if payee is None or payee.is_key_revoked:  # the steps need the provider's key
                continue
            with suppress(AccessDenied):  # it has just been revoked
                holds = [each.hold for each in own]
                rows = await self._client.rows.get(ClaimRow, holds, signer=payee.signer)
                found += [(late, payee, row) for late, row in zip(own, rows, strict=True)]
        return found

    async def _settle(
        self, late: LateCapture, payee: Payee, claim: ClaimRow | None, funds: _Funds
    ) -> bool:
        """Takes the steps that are possible now, and returns whether this has settled a capture."""
        if claim and claim.is_open:
            next_step = await self._next_step(late, claim, funds)
            # This changes only after the reading of the funds, because a refused call may look.
            if next_step is _Next.AWAITS_FUNDS:
                self._unfunded.add(late.hold)
                return False
            self._unfunded.discard(late.hold)
            if next_step is _Next.NONE or not await self._end_claim(late, payee, funds):
                return False
            claim = await self._read_claim(late, payee) if late.share else claim
        if not await self._refund(late, payee, claim, funds):
            return False
        database = self._database
        await database.run(partial(late_captures.mark_settled, database.blocking, late.hold))
        await self.refresh()
        return True

    async def _read_claim(self, late: LateCapture, payee: Payee) -> ClaimRow | None:
        (claim,) = await self._client.rows.get(ClaimRow, [late.hold], signer=payee.signer)
        return claim

    async def _next_step(self, late: LateCapture, claim: ClaimRow, funds: _Funds) -> _Next:
        if claim.amount != late.owed:  # the provider has captured more
            return _Next.NONE
        if claim.rest <= late.share and not self._is_delayed(late, Step.WAIVE):
            return _Next.POSSIBLE
        owner, available = await funds.get()
        if owner is None or self._is_delayed(late, Step.PAY):
            return _Next.NONE
        return _Next.POSSIBLE if _payment(late, claim, available) else _Next.AWAITS_FUNDS

    async def _end_claim(self, late: LateCapture, payee: Payee, funds: _Funds) -> bool:
        """Waives or pays a capture's claim if possible, and returns whether the claim has ended.

        `late.share` is what grants would have paid, and so the most that may be waived.
        """
        client, hold, claim = self._client, late.hold, await self._read_claim(late, payee)
        if claim is None or not claim.is_open:
            return True
        if claim.amount != late.owed:
            return False
        waive = partial(client.claims.waive, hold, signer=payee.signer)
        is_covered = claim.rest <= late.share
        if is_covered and await self._send(late, Step.WAIVE, claim.rest, waive):
            return True
        owner, available = await funds.get()
        if owner is None or not (amount := _payment(late, claim, available)):
            return False
        funds.forget()
        pay = partial(client.claims.pay, hold, amount, late.payer, signer=owner)
        if not await self._send(late, Step.PAY, amount, pay):
            return False
        return amount == claim.rest or await self._send(late, Step.WAIVE, late.share, waive)

    async def _managed_funds(self, account: AccountId) -> tuple[Signer | None, int]:
        """Returns a managed customer's OWNER key, and what the customer can pay now.

        Returns `(None, 0)` if the gateway has no working OWNER key for the account.
        """
        read = partial(members.owners, self._database.blocking, account.hex())
        if owners := await self._database.run(read):
            owner = owners[0]
            with suppress(AccessDenied):  # the customer has just taken its account over
                row = await self._client.accounts.get(account, signer=owner)
                return owner, 0 if row is None or row.is_frozen else row.available
        return None, 0

    async def _refund(
        self, late: LateCapture, payee: Payee, claim: ClaimRow | None, funds: _Funds
    ) -> bool:
        """Refunds what the customer has paid beyond its own part, and returns whether that is done.

        The customer's own part is the call's cost less the grants' share. Earlier waivers and
        refunds reduce what is due, so the seller can also make a refused refund by hand.
        """
        if not late.share:
            return True
        payments = await read_payments(self._client, late, payee, claim)
        paid = min(late.cost, sum(each.amount for each in payments))
        excess = paid - sum(each.refunded for each in payments) - (late.cost - late.share)
        for receipt, amount in spread_refund(excess, payments):
            funds.forget()
            refund = partial(
                self._client.payments.refund,
                receipt,
                amount,
                CorrectionReason.ERROR,
                idempotency_key=f"late capture {late.hold.hex()} {receipt}",
                signer=payee.signer,
            )
            if not await self._send(late, Step.REFUND, amount, refund, receipt):
                return False
        return True

    def _is_delayed(self, late: LateCapture, step: Step, receipt: int = 0) -> bool:
        """Whether the ledger has refused a step so recently that it is not sent again yet."""
        last = self.refusals.get((late.hold, step))
        if last is None or last.receipt != receipt:
            return False
        return self._client.now_ns() < last.retry_at_ns

    async def _send(
        self,
        late: LateCapture,
        step: Step,
        amount: int,
        send: Callable[[], Awaitable[object]],
        receipt: int = 0,
    ) -> bool:
        """Sends a step's record unless it was refused recently, and returns whether it is done.

        `receipt` is the sequence number of the payment that a refund cites. A refusal for one
        payment does not delay the refund of another. A lasting refusal is stored in `refusals`,
        together with `amount`, for the watchdog to report.
        """
        if self._is_delayed(late, step, receipt):
            return False
        try:
            await send()
        except ReferenceUsed:
            pass  # another worker has sent this refund
        except RecordRefused as error:
            # Each refused attempt is a record in the log, so a lasting refusal delays the next one.
            if error.code not in _TRANSIENT:
                retry_at_ns = self._client.now_ns() + int(limits.CLAIM_RETRY_S * NS_PER_S)
                self.refusals[late.hold, step] = Refusal(error.code, amount, receipt, retry_at_ns)
            return False
        self.refusals.pop((late.hold, step), None)
        return True


def _payment(late: LateCapture, claim: ClaimRow, available: int) -> int:
    """Returns what a managed customer pays of a claim now, or 0.

    It pays all of the claim if it can, and the share is then refunded. Otherwise it pays all but
    the share, which is then waived.
    """
    amount = claim.rest if available >= claim.rest else claim.rest - late.share
    return amount if 0 < amount <= available else 0
