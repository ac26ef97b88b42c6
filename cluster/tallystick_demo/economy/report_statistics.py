"""The statistics that the economy demo reports.

Amounts come from the auditor's statements. Token counts come from the traces, for billed requests
only.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from tallystick.reading.posting import Authority
from tallystick_demo.check_results import Check
from tallystick_demo.economy.audit import MatchedCharge, charges_by_offer
from tallystick_demo.economy.request_plan import Role
from tallystick_demo.economy.scenario_base import ReportTable, ScenarioContext
from tallystick_demo.economy.statements import ClosingStatements
from tallystick_ledger.ids import AccountId
from tallystick_ledger.results import Cause


@dataclass(frozen=True, slots=True)
class ModelFigures:
    """The request, token and revenue totals of one model.

    `input_tokens` excludes `cached_tokens`.
    """

    provider: str
    model: str
    requests: int
    input_tokens: int
    cached_tokens: int
    output_tokens: int
    money_nano_usd: int

    @property
    def tokens(self) -> int:
        return self.input_tokens + self.cached_tokens + self.output_tokens


@dataclass(frozen=True, slots=True)
class PartyFigures:
    """The opening and closing balances, credits and debits of one provider, consumer or group over
    the simulated day.

    Credits are claimed by the payee, like captures, or signed by the payer, like vouchers and
    refunds. `back_nano_usd` is the debits for refunds and disputes.
    """

    name: str
    opening_nano_usd: int
    in_nano_usd: int
    out_nano_usd: int
    closing_nano_usd: int
    payee_claimed_nano_usd: int
    payer_signed_nano_usd: int
    back_nano_usd: int

    def as_json(self) -> dict[str, Any]:
        """Returns the fields that `--json` prints: all except `back_nano_usd`."""
        content = asdict(self)
        del content["back_nano_usd"]
        return content


@dataclass(frozen=True, slots=True)
class EconomyStatistics:
    """The statistics and check results of one run of the economy demo.

    `requests` counts planned ones. `consumers` combines one-person companies. Scenarios add
    `tables` and `told`. `day_s` is the simulated day's real duration, and `wall_s` runs from the
    first node's start to the last check.
    """

    requests: int
    models: Sequence[ModelFigures]
    providers: Sequence[PartyFigures]
    consumers: Sequence[PartyFigures]
    tables: Sequence[ReportTable]
    told: Mapping[str, str]
    checks: Sequence[Check]
    day_s: float
    wall_s: float

    @property
    def ok(self) -> bool:
        """Whether at least one check ran and all checks passed."""
        return bool(self.checks) and all(each.ok for each in self.checks)

    @property
    def settled(self) -> int:
        """The number of requests that were paid for."""
        return sum(each.requests for each in self.models)

    @property
    def tokens(self) -> int:
        return sum(each.tokens for each in self.models)

    @property
    def money_nano(self) -> int:
        return sum(each.money_nano_usd for each in self.models)

    def as_json(self) -> dict[str, Any]:
        """Returns the object that `--json` prints, with amounts in minor units."""
        return {
            "ok": self.ok,
            "requests": self.requests,
            "settled": self.settled,
            "tokens": self.tokens,
            "money_nano_usd": self.money_nano,
            "day_s": round(self.day_s, 1),
            "wall_s": round(self.wall_s, 1),
            "models": [asdict(each) for each in self.models],
            "parties": [each.as_json() for each in (*self.providers, *self.consumers)],
            "tables": [asdict(each) for each in self.tables],
            "told": dict(self.told),
            "checks": [asdict(each) for each in self.checks],
        }


def model_totals(charged: Sequence[MatchedCharge]) -> list[ModelFigures]:
    found = []
    for (provider, model), charges in sorted(charges_by_offer(charged).items()):
        arrivals = [each.job.arrival for each in charges]
        found.append(
            ModelFigures(
                provider,
                model,
                len(charges),
                sum(each.input_tokens for each in arrivals),
                sum(each.cached_tokens for each in arrivals),
                sum(each.output_tokens for each in arrivals),
                sum(each.amount for each in charges),
            )
        )
    return found


def provider_totals(stage: ScenarioContext, closing: ClosingStatements) -> list[PartyFigures]:
    parties = stage.cast.providers.values()
    return [_party_totals(party.name, [party.money], closing) for party in parties]


def consumer_totals(stage: ScenarioContext, closing: ClosingStatements) -> list[PartyFigures]:
    """Returns each consumer's totals, with all one-person companies in one row."""
    found, solos = [], []
    for party, consumer in zip(stage.cast.consumers, stage.plan.consumers, strict=True):
        if consumer.role is Role.SOLO:
            solos.append(party.money)
        else:
            found.append(_party_totals(party.name, [party.money], closing))
    found.append(_party_totals(f"{len(solos)} companies of one person", solos, closing))
    return found


def _party_totals(
    name: str, accounts: Sequence[AccountId], closing: ClosingStatements
) -> PartyFigures:
    statements = [closing.statements[account] for account in accounts]
    moved = [each.movements.change for each in statements]

    def credits_authorized_by(authority: Authority) -> int:
        flows = [each.flows["authority"].get(authority.value) for each in statements]
        changes = [flow.change for flow in flows if flow is not None]
        return sum(each.credits_posted for each in changes)

    return PartyFigures(
        name,
        sum(each.opening.balance for each in statements),
        sum(each.credits_posted for each in moved),
        sum(each.debits_posted for each in moved),
        sum(each.closing.balance for each in statements),
        credits_authorized_by(Authority.PAYEE),
        credits_authorized_by(Authority.PAYER),
        sum(
            each.flows["cause"][cause.name].change.debits_posted
            for each in statements
            for cause in (Cause.REFUND, Cause.DISPUTE)
            if cause.name in each.flows["cause"]
        ),
    )
