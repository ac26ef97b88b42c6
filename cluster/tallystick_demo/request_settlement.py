"""Settles each request with a RESERVE and a CAPTURE, and records the receipts.

Each request takes two ATOMIC envelopes, each with one record for money and one for tokens. The
consumer reserves the worst case, and the provider captures the actual usage and closes the hold.
Requests run concurrently. The SDK batches their envelopes, finds the leader and resends after a
timeout.

Receipts are stored outside the nodes, keyed by the hash of each envelope's header. FUNDS_HELD means
that other requests have reserved the money, so the request is retried after a short delay. Any
other rejection is final.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

from tallystick import AsyncClient, OutcomeUnknown, Receipt, Stored
from tallystick_cluster.errors import DemoError
from tallystick_demo.log_replay import header_digest
from tallystick_demo.nodes import raise_first_failure
from tallystick_demo.participants import Population
from tallystick_demo.request_plan import WORST_CASE_TOKENS, Job, Plan
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import HoldId, TimestampNs
from tallystick_ledger.records import Capture, CaptureSource, Reserve

# Longer than the whole demo, so that no hold expires while its request is in flight.
HOLD_NS: Final = 600 * 1_000_000_000
# Attempts and retry delay for a request rejected with FUNDS_HELD.
FUNDS_HELD_ATTEMPTS: Final = 5
FUNDS_HELD_WAIT_S: Final = 0.1
# After OutcomeUnknown (about 70 s), resend the same bytes once before the demo fails.
UNKNOWN_ATTEMPTS: Final = 2


@dataclass(slots=True)
class Settlement:
    """The receipts and measurements that the client collected while settling.

    Attributes:
        acknowledged: Receipts by the envelope's header digest, including rejected ones.
        settled: Numbers of the captured requests.
        refusals: Number of rejected RESERVE records, by result code.
        latencies_s: Time from sending each envelope to its receipt, including resends.
        acknowledged_at_s: The monotonic arrival time of each receipt.
        repeated_answers: Number of receipts for envelopes that had already been executed.
        elapsed_s: Time from the first request to the last.
    """

    acknowledged: dict[bytes, Receipt] = field(default_factory=dict)
    settled: set[int] = field(default_factory=set)
    refusals: Counter[Code] = field(default_factory=Counter)
    latencies_s: list[float] = field(default_factory=list)
    acknowledged_at_s: list[float] = field(default_factory=list)
    repeated_answers: int = 0
    elapsed_s: float = 0.0


@dataclass(slots=True)
class Settler:
    """Settles the plan's jobs concurrently through the SDK.

    `client` only provides connections: each envelope has its own signer. `on_done` is called after
    each request with the number completed, including rejected ones.
    """

    client: AsyncClient
    plan: Plan
    population: Population
    on_done: Callable[[int], None]
    settlement: Settlement = field(default_factory=Settlement)
    _done: int = 0

    async def run(self, in_flight: int) -> Settlement:
        """Settles all jobs, with at most `in_flight` running concurrently.

        Raises:
            DemoError: A capture was rejected.
            TallystickError: An envelope was not executed, or its outcome remained unknown.
        """
        started_s = time.monotonic()
        jobs = iter(self.plan.jobs)
        with raise_first_failure():
            async with asyncio.TaskGroup() as group:
                for _ in range(in_flight):
                    group.create_task(self._settle_jobs(jobs))
        self.settlement.elapsed_s = time.monotonic() - started_s
        return self.settlement

    async def _settle_jobs(self, jobs: Iterator[Job]) -> None:
        for job in jobs:
            await self._settle(job)
            self._done += 1
            self.on_done(self._done)

    async def _settle(self, job: Job) -> None:
        for attempt in range(1, FUNDS_HELD_ATTEMPTS + 1):
            holds = await self._reserve(job)
            if not isinstance(holds, Code):
                await self._capture(job, holds)
                self.settlement.settled.add(job.usage.number)
                return
            if holds is not Code.FUNDS_HELD or attempt == FUNDS_HELD_ATTEMPTS:
                return
            await asyncio.sleep(FUNDS_HELD_WAIT_S)

    async def _reserve(self, job: Job) -> tuple[HoldId, HoldId] | Code:
        """Atomically reserves money and tokens, and returns both holds or an error code."""
        payer = self.population.consumers[job.consumer]
        payee = self.population.providers[job.provider]
        expires_at_ns = TimestampNs(time.time_ns() + HOLD_NS)
        number = job.usage.number
        draft = self.client.draft(payer.worker)
        money = Reserve(
            payer.money,
            payee.money,
            self.plan.worst_case_nano(job),
            expires_at_ns,
            reference=number,
            unique=True,
        )
        tokens = Reserve(
            payer.tokens, payee.tokens, WORST_CASE_TOKENS, expires_at_ns, reference=number
        )
        holds = HoldId(draft.add_creating(money)), HoldId(draft.add_creating(tokens))
        receipt = await self._submit(draft.seal(atomic=True))
        refusal = receipt.error()
        if refusal is None:
            return holds
        self.settlement.refusals[refusal.refusal] += 1
        return refusal.refusal

    async def _capture(self, job: Job, holds: tuple[HoldId, HoldId]) -> None:
        """Atomically captures the actual cost and token count from a job's two holds."""
        draft = self.client.draft(self.population.providers[job.provider].worker)
        used = self.plan.cost_nano(job), job.usage.tokens
        for hold, amount in zip(holds, used, strict=True):
            draft.add(Capture(hold, amount, CaptureSource.PROVIDER_REPORTED, final=True))
        receipt = await self._submit(draft.seal(atomic=True))
        refusal = receipt.error()
        if refusal is not None:
            raise DemoError(f"the capture of request {job.usage.number} was rejected: {refusal}")

    async def _submit(self, stored: Stored) -> Receipt:
        """Submits an envelope, resending it if the outcome is unknown, and times it."""
        started_s = time.monotonic()
        for attempt in range(1, UNKNOWN_ATTEMPTS + 1):
            try:
                receipt = await self.client.submit(stored)
                break
            except OutcomeUnknown:
                if attempt == UNKNOWN_ATTEMPTS:
                    raise
        now_s = time.monotonic()
        settlement = self.settlement
        settlement.acknowledged[header_digest(stored.envelope)] = receipt
        settlement.latencies_s.append(now_s - started_s)
        settlement.acknowledged_at_s.append(now_s)
        settlement.repeated_answers += receipt.duplicate
        return receipt
