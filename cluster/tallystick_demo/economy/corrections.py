"""Scenario: one refund and two disputes correct charges of the simulated day.

A correction cites the original payment record and never modifies it.

| correction | signed by | reason |
|---|---|---|
| full refund | the provider | the response was cut off |
| dispute, half accepted | the payer, then the provider | the second catalog has a lower price |
| dispute, rejected | the payer, then the provider | the second catalog has a lower price |
| excess refund | the provider | rejected: corrections cannot total more than the charge |
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from tallystick import errors
from tallystick.prices import Served
from tallystick.reading.posting import Side
from tallystick_cluster.errors import DemoError
from tallystick_demo.check_results import Check, check
from tallystick_demo.economy.hold_payments import CapturedJob, HoldPayments
from tallystick_demo.economy.model_prices import PRICES_AT_NS
from tallystick_demo.economy.participants import Party
from tallystick_demo.economy.scenario_base import Scenario, ScenarioContext
from tallystick_demo.economy.statements import ClosingStatements
from tallystick_ledger.records import CorrectionReason
from tallystick_ledger.results import Cause


@dataclass(frozen=True, slots=True)
class RefundedAmount:
    """An amount in nano-USD returned to a payer through a refund or a dispute."""

    cause: Cause
    payer: Party
    amount: int


@dataclass(slots=True)
class Corrections(Scenario):
    """After the simulated day, refunds one of the charges made by the `requests` scenario and
    disputes two others.

    `given` went back to payers. `rejected` has the amounts of rejected disputes, and `refused` the
    result codes of corrections that the ledger rejected.
    """

    requests: HoldPayments = field(default_factory=HoldPayments)
    given: list[RefundedAmount] = field(default_factory=list)
    rejected: list[int] = field(default_factory=list)
    refused: list[str] = field(default_factory=list)

    async def finish_day(self, stage: ScenarioContext) -> None:
        """Refunds one charge, settles one dispute for half the disputed amount, and rejects another
        dispute.
        """
        await self._refund(stage)
        await self._dispute(stage, "claude-sonnet-5", share=2)
        await self._dispute(stage, "deepseek-chat", share=0)

    async def _refund(self, stage: ScenarioContext) -> None:
        billed = max(self._charges_for_model("gpt-5.6-terra"), key=lambda each: each.amount)
        payer, payee = self._parties(stage, billed)
        await stage.client.payments.refund(
            billed.sequence, billed.amount, CorrectionReason.SERVICE, signer=payee.owner
        )
        self.given.append(RefundedAmount(Cause.REFUND, payer, billed.amount))
        try:
            await stage.client.payments.refund(billed.sequence, 1, signer=payee.owner)
        except errors.CorrectionExceeds as refused:
            self.refused.append(refused.code)

    async def _dispute(self, stage: ScenarioContext, model: str, *, share: int) -> None:
        """Disputes the amount by which a charge exceeds the price in a different price catalog.

        The provider returns 1/`share` of that amount, or nothing if `share` is 0.
        """
        other = stage.books.other_card(self._charges_for_model(model)[0].job.offer.provider)

        def saved(billed: CapturedJob) -> int:
            charge = other.price(billed.job.usage, Served(model, PRICES_AT_NS))
            return billed.amount - charge.amount_nano

        billed = max(self._charges_for_model(model), key=saved)
        payer, payee = self._parties(stage, billed)
        asked = saved(billed)
        if asked <= 0:
            raise DemoError(
                f"no charge for {model} exceeds the second catalog's price; increase --requests"
            )
        given = asked // share if share else 0
        await stage.client.disputes.open(
            billed.sequence, asked, CorrectionReason.PRICE, signer=payer.owner
        )
        await stage.client.disputes.answer(billed.sequence, given, signer=payee.owner)
        if given:
            self.given.append(RefundedAmount(Cause.DISPUTE, payer, given))
        else:
            self.rejected.append(asked)

    def _charges_for_model(self, model: str) -> list[CapturedJob]:
        found = [each for each in self.requests.billed if each.job.offer.model == model]
        if not found:
            raise DemoError(f"no requests for {model}; increase --requests")
        return found

    def _parties(self, stage: ScenarioContext, billed: CapturedJob) -> tuple[Party, Party]:
        job = billed.job
        return stage.cast.consumers[job.consumer], stage.cast.providers[job.offer.provider]

    def checks(self, stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
        problems = []
        for cause in (Cause.REFUND, Cause.DISPUTE):
            for party in stage.cast.consumers:
                should_be = sum(
                    each.amount
                    for each in self.given
                    if each.cause is cause and each.payer is party
                )
                found = sum(
                    posting.amount
                    for posting in closing.postings[party.money]
                    if posting.cause == cause.name and posting.side is Side.CREDIT
                )
                if found != should_be:
                    problems.append(
                        f"{party.name} received {found} by {cause.name}, expected {should_be}"
                    )
        total = sum(each.amount for each in self.given)
        yield check(
            "corrections",
            f"{total:,} nano-USD was returned by a refund and a half-accepted dispute; a dispute "
            f"over {sum(self.rejected):,} was rejected",
            problems,
            count=len(self.given),
        )
        yield check(
            "ceiling",
            f"a refund exceeding the charge was rejected ({', '.join(self.refused) or 'no code'})",
            [] if self.refused == ["CORRECTION_EXCEEDS"] else ["expected CORRECTION_EXCEEDS"],
        )
