"""Scenario: reserve a hold before each request and capture the actual cost.

The consumer sends a RESERVE under the rate card in effect, for the 95th percentile of past charges
but at most the request's worst-case cost. The provider sends a CAPTURE with the usage, which every
node prices from the card. If the cost exceeds the reserved amount, the consumer first sends an
EXTEND.

A RESERVE whose card is superseded before it is sequenced is rejected and resent under the new card.
Request numbers serve as idempotency keys, so no request can be billed twice.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from tallystick import PastCaptures, RollingP95, errors
from tallystick.holding.reservation import Hold
from tallystick.prices import Served
from tallystick.prices.ledger_records import served_usage
from tallystick_cluster.errors import DemoError
from tallystick_demo.check_results import Check, check
from tallystick_demo.economy import audit
from tallystick_demo.economy.job_scheduler import run_paced
from tallystick_demo.economy.participants import Party
from tallystick_demo.economy.rate_cards import CardVersion
from tallystick_demo.economy.request_plan import Job, PaymentMethod
from tallystick_demo.economy.scenario_base import Scenario, ScenarioContext
from tallystick_demo.economy.statements import ClosingStatements
from tallystick_ledger.ids import SequenceNumber, TimestampNs

# Long enough that no hold expires while its request is in flight.
HOLD_S: Final = 600.0
# Attempts and retry delay for a RESERVE rejected because of held funds or a card change.
ATTEMPTS: Final = 50
WAIT_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class CapturedJob:
    """A job's captured amount in nano-USD and the sequence number of the capture."""

    job: Job
    amount: int
    sequence: SequenceNumber


@dataclass(slots=True)
class HoldPayments(Scenario):
    """Pays for jobs with holds that are sized from recent captures.

    Attributes:
        billed: The captured jobs, in order of completion.
        extended: Number of holds that had to be extended.
        tried_again: Number of retried RESERVE records, by result code.
        lag_s: The longest delay between a request's scheduled and actual start.
        elapsed_s: Time from the first request to the last.
        held: The charges that the auditor found.
    """

    billed: list[CapturedJob] = field(default_factory=list)
    extended: int = 0
    tried_again: Counter[str] = field(default_factory=Counter)
    lag_s: float = 0.0
    elapsed_s: float = 0.0
    held: audit.MatchedCharges = audit.NOTHING_READ
    _past: PastCaptures = field(default_factory=PastCaptures)

    async def day(self, stage: ScenarioContext) -> None:
        """Places and captures a hold for each job at the job's scheduled time."""
        jobs = stage.plan.paid_by(PaymentMethod.HOLD)
        started_s = time.monotonic()
        with stage.screen.progress(len(jobs)) as advance:

            async def settle(job: Job) -> None:
                await self._settle(stage, job)
                advance(len(self.billed))

            self.lag_s = await run_paced(stage, jobs, settle)
        self.elapsed_s = time.monotonic() - started_s

    async def _settle(self, stage: ScenarioContext, job: Job) -> None:
        payee = stage.cast.providers[job.offer.provider]
        hold, version = await self._reserve(stage, job, payee)
        at_ns = hold.receipt.timestamp_ns
        amount = stage.tariffs.price(version, job.offer, job.usage, at_ns)
        if amount > hold.maximum:
            self.extended += 1
            await hold.extend(amount - hold.maximum)
        receipt = await stage.client.holds.capture(
            hold.id,
            amount,
            final=True,
            occurred_at_ns=TimestampNs(stage.day.occurred_at_ns(job.day_ms)),
            usage=served_usage(job.usage, Served(job.offer.model, at_ns), stage.tariffs.names),
            cap=True,  # the hold covers the amount, so no read needs to check that
            signer=payee.biller,
        )
        self._past.add(payee.money, job.offer.model, amount)
        self.billed.append(CapturedJob(job, amount, receipt.sequence))

    async def _reserve(
        self, stage: ScenarioContext, job: Job, payee: Party
    ) -> tuple[Hold, CardVersion]:
        """Places a hold. Retries if other holds tie up the funds or the rate card is changing."""
        payer = stage.cast.consumers[job.consumer]
        spender = payer.workers[job.number % len(payer.workers)]
        for _ in range(ATTEMPTS):
            now_ns = time.time_ns()
            version = stage.tariffs.effective_card(job.offer.provider, now_ns)
            try:
                hold = await stage.client.holds.reserve(
                    payer.money,
                    payee.money,
                    stage.tariffs.price(version, job.offer, job.worst_usage, now_ns),
                    expires_in_s=HOLD_S,
                    idempotency_key=job.number,
                    sizing=RollingP95(self._past, job.offer.model),
                    terms=stage.tariffs.terms(version, job.offer),
                    signer=spender,
                )
            except (errors.FundsHeld, errors.CardRefused) as refused:
                self.tried_again[refused.code] += 1
                await asyncio.sleep(WAIT_S)
            else:
                return hold, version
        raise DemoError(
            f"failed to reserve funds for request {job.number} after {ATTEMPTS} attempts"
        )

    def checks(self, stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
        """Checks that each job was charged exactly once."""
        self.held = audit.read_holds(stage, closing)
        yield check(
            "once",
            f"{len(self.held.charged):,} requests used holds; each was reserved once and billed "
            "once by its provider",
            self.held.problems,
            count=len(self.held.charged),
        )
        self.told |= {
            "holds": f"sized at the 95th percentile or the worst case; {self.extended:,} of "
            f"{len(self.billed):,} were extended",
            "initially rejected": ", ".join(
                f"{code} {count:,}" for code, count in self.tried_again.items()
            )
            or "nothing",
            "latest start": f"{self.lag_s:.2f} s behind schedule",
        }
