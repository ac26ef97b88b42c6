"""Scenario: AI agents spend under a shared daily limit until their keys are revoked.

The agents' keys are delegated from one lead key, which has a daily limit in a named time zone. An
agent's payments count against both its own key and the lead key. The ledger rejects a request that
would exceed the limit, and reports which limit applies and when it resets. In the evening the
company kills the lead key, which also revokes the agents' keys.
"""

import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo

from tallystick import Signer, errors
from tallystick.resources.limits import LimitOf
from tallystick.texts.zone_tables import make
from tallystick_demo.check_results import Check, check
from tallystick_demo.economy.metered_payments import MeteredPayments
from tallystick_demo.economy.participants import Registrar
from tallystick_demo.economy.rate_cards import max_price_nano
from tallystick_demo.economy.request_plan import Job, PaymentMethod
from tallystick_demo.economy.scenario_base import Scenario, ScenarioContext
from tallystick_demo.economy.statements import ClosingStatements
from tallystick_ledger.ids import NS_PER_S
from tallystick_ledger.records import LimitTarget, LimitWindow, Scope

# Index of the agents' company in the list of consumers.
COMPANY: Final = 2
AGENTS: Final = 2
# The daily limit, as a percentage of the agents' total demand.
LIMIT_PERCENT: Final = 80
# Two zones, so that one is always far from midnight and the limit does not reset mid-run.
ZONES: Final = ("Asia/Shanghai", "Europe/Berlin")
_FAR: Final = timedelta(minutes=20)
_TABLE: Final = timedelta(days=400)


@dataclass(slots=True)
class Agents(Scenario):
    """Runs a company's AI agents, whose delegated keys share one daily spending limit. Amounts are
    in nano-USD.

    `metered` pays for their requests. The limit resets at `day_ends_ns`, in `zone`. `refused_after`
    has the result codes of requests sent after the lead key was killed.
    """

    metered: MeteredPayments = field(default_factory=MeteredPayments)
    limit: int = 0
    zone: str = ""
    day_ends_ns: int = 0
    refused_after: list[str] = field(default_factory=list)
    _lead: Signer | None = None
    _agents: tuple[Signer, ...] = ()

    async def prepare(self, stage: ScenarioContext) -> None:
        owner = stage.cast.consumers[COMPANY].owner
        registrar = Registrar(stage.client, stage.entropy)
        self._lead = await registrar.worker(owner, f"{owner.name}-lead", Scope.SPEND)
        agents = []
        for number in range(1, AGENTS + 1):
            agent = await registrar.worker(owner, f"{owner.name}-agent-{number}", Scope.SPEND)
            await stage.client.keys.delegate(agent.public_key, self._lead.public_key, signer=owner)
            agents.append(agent)
        self._agents = tuple(agents)
        self.metered.signers[COMPANY] = self._agents
        await self._publish_zone(stage)
        needed = sum(_max_price(stage, job) for job in self._jobs(stage))
        self.limit = max(1, needed * LIMIT_PERCENT // 100)
        await stage.client.limits.set(
            LimitOf.key(self._lead.public_key),
            stage.cast.money_unit,
            self.limit,
            LimitWindow.DAY,
            zone=self.zone,
            signer=owner,
        )

    async def _publish_zone(self, stage: ScenarioContext) -> None:
        """Publishes a time zone in which midnight does not fall during the demo."""
        now = datetime.fromtimestamp(time.time_ns() // NS_PER_S, UTC)
        ends = {name: _midnight_after(now, name) for name in ZONES}
        self.zone = next(name for name, end in ends.items() if end - now > _FAR)
        self.day_ends_ns = int(ends[self.zone].timestamp()) * NS_PER_S
        since = now.replace(hour=0, minute=0, second=0) - timedelta(days=1)
        await stage.client.zones.publish(self.zone, 1, make(self.zone, since, since + _TABLE))

    async def finish_day(self, stage: ScenarioContext) -> None:
        """Revokes the parent of all the agents' keys, then attempts one more payment with each
        agent's key.
        """
        if self._lead is None:
            return
        owner = stage.cast.consumers[COMPANY].owner
        await stage.client.keys.kill(self._lead.public_key, signer=owner)
        for agent, job in zip(self._agents, self._jobs(stage), strict=False):
            try:
                await self.metered.pay(stage, job, agent)
            except errors.KeyRefused as refused:
                self.refused_after.append(refused.code)

    def checks(self, stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
        del closing
        refused = self.metered.refused
        spent = sum(
            each.amount for each in self.metered.metered.charged if each.job.consumer == COMPANY
        )
        problems = []
        if spent > self.limit:
            problems.append(f"the agents spent {spent:,}")
        for job in self._jobs(stage):
            error = refused.get(job.number)
            if error is None:
                continue
            place = (error.scope, error.window, error.above)
            if place != (LimitTarget.KEY, LimitWindow.DAY, 1):
                problems.append(f"request {job.number} hit a different limit")
            if error.resets_at_ns is None or abs(error.resets_at_ns - self.day_ends_ns) > NS_PER_S:
                problems.append(f"request {job.number} reported the wrong reset time")
            if _max_price(stage, job) <= self.limit - spent:
                problems.append(
                    f"request {job.number} was rejected although it was within the limit"
                )
        name = stage.cast.consumers[COMPANY].name
        yield check(
            "limit",
            f"{name}'s agents spent {spent:,} of their daily limit of {self.limit:,} nano-USD "
            f"({self.zone}); {len(refused):,} requests over the limit were rejected with its "
            "reset time",
            problems,
            count=len(refused),
        )
        yield check(
            "kill",
            f"killing the lead key also revoked its {AGENTS} agent keys "
            f"({', '.join(sorted(set(self.refused_after))) or 'no code'})",
            []
            if self.refused_after == ["KEY_REVOKED"] * AGENTS
            else ["the agents can still spend"],
        )

    def _jobs(self, stage: ScenarioContext) -> list[Job]:
        return [job for job in stage.plan.paid_by(PaymentMethod.METER) if job.consumer == COMPANY]


def _max_price(stage: ScenarioContext, job: Job) -> int:
    return max_price_nano(stage.books, job.offer, job.usage)


def _midnight_after(now: datetime, zone: str) -> datetime:
    local = now.astimezone(ZoneInfo(zone))
    tomorrow = local.date() + timedelta(days=1)
    return datetime(tomorrow.year, tomorrow.month, tomorrow.day, tzinfo=ZoneInfo(zone))
