"""Scenario: each request is paid with a METER record, signed by the payer or by the provider under
a mandate.

The companies' agents know a request's usage once it completes. Each agent signs a METER record with
its own SPEND key, stating the rate card, model, usage and amount. Every node recomputes the price,
so these charges rest on the payer's signature and not on the provider's claim.

The gateway signs only a mandate, which lets the provider charge it up to a per-charge cap and a
total cap. By the evening the mandate is exhausted, and one further charge is rejected.
"""

import asyncio
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from tallystick import Signer, errors
from tallystick.prices import Served
from tallystick.prices.ledger_records import served_usage
from tallystick_cluster.errors import DemoError
from tallystick_demo.check_results import Check, check
from tallystick_demo.economy import audit
from tallystick_demo.economy.hold_payments import ATTEMPTS, WAIT_S
from tallystick_demo.economy.job_scheduler import run_paced
from tallystick_demo.economy.rate_cards import max_price_nano
from tallystick_demo.economy.request_plan import Job, PaymentMethod
from tallystick_demo.economy.scenario_base import Scenario, ScenarioContext
from tallystick_demo.economy.statements import ClosingStatements
from tallystick_ledger.ids import NO_ID, MandateId, TimestampNs

# Index of the gateway in the list of consumers.
GATEWAY: Final = 0
MANDATE_S: Final = 3_600.0
NO_MANDATE: Final = MandateId(NO_ID)


@dataclass(slots=True)
class MeteredPayments(Scenario):
    """Pays for each metered request of the demo with a single METER record, without a hold.

    Attributes:
        cap: The mandate's total cap, in nano-USD.
        refused_after: Result code of the charge that exceeded the cap.
        signers: Keys that pay in place of a consumer's own keys, by consumer index.
        refused: Requests rejected by a spending limit, by request number.
        metered: The charges that the auditor found.
    """

    cap: int = 0
    refused_after: str = ""
    signers: dict[int, tuple[Signer, ...]] = field(default_factory=dict)
    refused: dict[int, errors.LimitExceeded] = field(default_factory=dict)
    metered: audit.MatchedCharges = audit.NOTHING_READ
    _mandate: MandateId = NO_MANDATE

    async def prepare(self, stage: ScenarioContext) -> None:
        """Creates a mandate for charging the demo's gateway, capped at the total cost of the
        gateway's metered requests.
        """
        jobs = _mandate_jobs(stage)
        if not jobs:
            raise DemoError("the gateway has no metered requests; increase --requests")
        gateway = stage.cast.consumers[GATEWAY]
        costs = [max_price_nano(stage.books, job.offer, job.usage) for job in jobs]
        self.cap = sum(costs)
        made = await stage.client.mandates.give(
            gateway.money,
            stage.cast.providers[jobs[0].offer.provider].owner.principal,
            self.cap,
            cap_each=max(costs),
            expires_in_s=MANDATE_S,
            signer=gateway.owner,
        )
        self._mandate = made.id

    async def day(self, stage: ScenarioContext) -> None:
        async def settle(job: Job) -> None:
            await self._settle(stage, job)

        await run_paced(stage, stage.plan.paid_by(PaymentMethod.METER), settle)

    async def _settle(self, stage: ScenarioContext, job: Job) -> None:
        for _ in range(ATTEMPTS):
            try:
                if job.consumer == GATEWAY:
                    await self._claim(stage, job)
                else:
                    own = stage.cast.consumers[job.consumer].workers
                    agents = self.signers.get(job.consumer, own)
                    await self.pay(stage, job, agents[job.number % len(agents)])
            except errors.LimitExceeded as refused:
                self.refused[job.number] = refused
                return
            except (errors.FundsHeld, errors.CardRefused, errors.PriceRefused):
                await asyncio.sleep(WAIT_S)
            else:
                return
        raise DemoError(f"failed to meter request {job.number} after {ATTEMPTS} attempts")

    async def _claim(self, stage: ScenarioContext, job: Job, *, is_again: bool = False) -> None:
        """Charges the demo's gateway for a request, with a record that the provider signs under the
        gateway's mandate.
        """
        biller = stage.cast.providers[job.offer.provider].biller
        await self.pay(stage, job, biller, self._mandate, is_again=is_again)

    async def pay(
        self,
        stage: ScenarioContext,
        job: Job,
        signer: Signer,
        mandate: MandateId = NO_MANDATE,
        *,
        is_again: bool = False,
    ) -> None:
        """Submits a METER record that pays for a simulated request at the prices of the current
        rate card.
        """
        now_ns = time.time_ns()
        version = stage.tariffs.effective_card(job.offer.provider, now_ns)
        terms = stage.tariffs.terms(version, job.offer)
        served = Served(job.offer.model, now_ns)
        await stage.client.payments.meter(
            stage.cast.consumers[job.consumer].money,
            stage.cast.providers[job.offer.provider].money,
            stage.tariffs.price(version, job.offer, job.usage, now_ns),
            card=terms.card,
            model=terms.model,
            usage=served_usage(job.usage, served, stage.tariffs.names),
            idempotency_key=None if is_again else job.number,
            occurred_at_ns=TimestampNs(stage.day.occurred_at_ns(job.day_ms)),
            mandate=mandate,
            signer=signer,
        )

    async def finish_day(self, stage: ScenarioContext) -> None:
        """Attempts one charge over the mandate's cap, then ends the mandate."""
        try:
            await self._claim(stage, _mandate_jobs(stage)[0], is_again=True)
        except errors.MandateRefused as refused:
            self.refused_after = refused.code
        await stage.client.mandates.end(self._mandate, signer=stage.cast.consumers[GATEWAY].owner)

    def checks(self, stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
        self.metered = audit.read_metered(stage, closing, self.refused)
        charged = self.metered.charged
        claimed = [each for each in charged if each.job.consumer == GATEWAY]
        yield check(
            "metered",
            f"{len(charged):,} requests were priced and paid in one step, exactly once; agents "
            f"signed {len(charged) - len(claimed):,} of them",
            self.metered.problems,
            count=len(charged),
        )
        total = sum(each.amount for each in claimed)
        problems = []
        if total != self.cap or self._mandate_total(stage, closing) != total:
            problems.append(f"expected the mandate's cap of {self.cap:,}")
        if self.refused_after != "MANDATE_EXCEEDED":
            problems.append("the charge over the cap was not rejected")
        yield check(
            "mandate",
            f"{len(claimed):,} were charged under the gateway's mandate, up to its cap of "
            f"{total:,} nano-USD; one more was rejected ({self.refused_after or 'no code'})",
            problems,
            count=len(claimed),
        )

    def _mandate_total(self, stage: ScenarioContext, closing: ClosingStatements) -> int:
        postings = closing.postings[stage.cast.consumers[GATEWAY].money]
        return sum(each.amount for each in postings if each.origin == self._mandate)


def _mandate_jobs(stage: ScenarioContext) -> list[Job]:
    return [job for job in stage.plan.paid_by(PaymentMethod.METER) if job.consumer == GATEWAY]
