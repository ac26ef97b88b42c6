"""Scenario: a city subsidizes one-person companies through grants.

Each company receives a grant from the city's pool. The grant pays a capped share of every charge at
two approved providers, and is applied to the grantee's holds automatically. An independent registry
declares one company related to one of the providers, so the grant pays nothing for that pair. A
second grant with the same exclusivity tag is rejected. In the evening the city claws back the
remainder.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Final

from tallystick import errors
from tallystick.reading.posting import Posting, Side
from tallystick_demo.check_results import Check, check
from tallystick_demo.economy.audit import NOBODY
from tallystick_demo.economy.participants import Party, Registrar
from tallystick_demo.economy.request_plan import Role
from tallystick_demo.economy.scenario_base import ReportTable, Scenario, ScenarioContext
from tallystick_demo.economy.statements import ClosingStatements
from tallystick_demo.log_checks import usd
from tallystick_demo.request_plan import NANO_PER_USD
from tallystick_ledger.ids import AccountId, GrantId
from tallystick_ledger.records import PrincipalType
from tallystick_ledger.results import Cause

SPONSOR: Final = "city"
LISTED: Final = ("deepseek", "mistral")
# The company and provider that the registry declares related.
RELATED_COMPANY: Final = "solo-1"
RELATED_PROVIDER: Final = "deepseek"
GRANT_NANO: Final = NANO_PER_USD // 5
RATIO: Final = Decimal("0.4")
CAP_NANO: Final = NANO_PER_USD // 500
LIFE_S: Final = 3_600.0
EXCLUSIVITY: Final = b"founders of 2026"
PIN: Final = Cause.PIN.name
CAPTURE: Final = Cause.CAPTURE.name


@dataclass(frozen=True, slots=True)
class GrantShare:
    """The part of one hold that a grant reserved and paid, in nano-USD.

    The grant reserved `pinned` out of `whole`, and paid `paid` out of `charge`. `solo` is the
    grantee's name.
    """

    solo: str
    provider: str
    pinned: int
    whole: int
    paid: int
    charge: int

    @property
    def should_be(self) -> int:
        """The amount that the grant should pay, in proportion to its share of the hold."""
        return min(self.charge, self.whole) * self.pinned // self.whole

    @property
    def is_within(self) -> bool:
        """Whether the grant's share of the hold is within its ratio and cap."""
        return self.pinned <= min(int(self.whole * RATIO), CAP_NANO)


@dataclass(slots=True)
class Subsidies(Scenario):
    """Gives each one-person company a grant and claws back the unspent money.

    Attributes:
        grants: Grant ids, by grantee name.
        refused: Result code of the rejected duplicate grant.
    """

    grants: dict[str, GrantId] = field(default_factory=dict)
    refused: str = ""
    _city: Party | None = None

    async def prepare(self, stage: ScenarioContext) -> None:
        """Funds the sponsor and creates the grants, including one rejected duplicate."""
        registrar = Registrar(stage.client, stage.entropy)
        cast, client = stage.cast, stage.client
        city = await registrar.party(SPONSOR, cast.money_unit, [], PrincipalType.ORGANISATION)
        self._city = city
        stage.accounts[city.money] = SPONSOR
        solos = _solo_companies(stage)
        total = GRANT_NANO * (len(solos) + 1)
        await client.units.issue(cast.money_unit, city.money, total, signer=cast.bank)
        listed = await client.grants.make_list(
            [cast.providers[name].owner.principal for name in LISTED], signer=city.owner
        )
        await client.grants.relate(
            next(each for each in solos if each.name == RELATED_COMPANY).owner.principal,
            cast.providers[RELATED_PROVIDER].owner.principal,
            signer=cast.registry,
        )
        for solo in (*solos, solos[0]):
            try:
                made = await client.grants.make(
                    city.money,
                    solo.owner.principal,
                    GRANT_NANO,
                    ends_in_s=LIFE_S,
                    ratio=RATIO,
                    cap=CAP_NANO,
                    providers=listed.id,
                    registrar=cast.registry.principal,
                    exclusivity=EXCLUSIVITY,
                    signer=city.owner,
                )
            except errors.GrantRefused as refused:
                self.refused = refused.code
            else:
                self.grants[solo.name] = made.id
                stage.accounts[AccountId(made.id)] = f"grant to {solo.name}"

    async def finish_day(self, stage: ScenarioContext) -> None:
        """Claws back the unspent balance of every grant."""
        if self._city is None:
            return
        for grant in self.grants.values():
            await stage.client.grants.claw_back(grant, signer=self._city.owner)

    def checks(self, stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
        """Checks the grants' payments, the eligibility rules and the sponsor's balance."""
        shares = self.shares(stage, closing)
        problems = []
        for each in shares:
            what = f"{each.solo}'s grant and {each.provider}"
            if each.paid != each.should_be:
                problems.append(f"{what}: paid {each.paid}, expected {each.should_be}")
            if not each.is_within or each.provider not in LISTED:
                problems.append(f"{what}: reserved {each.pinned} of {each.whole}")
        paid = sum(each.paid for each in shares)
        yield check(
            "grants",
            f"{len(self.grants)} grants paid {paid:,} nano-USD toward {len(shares):,} charges: "
            f"their reserved share of each hold, at most {RATIO * 100:.0f} % and capped, to "
            f"{' and '.join(LISTED)}",
            problems,
            count=sum(each.paid > 0 for each in shares),
        )
        yield check(
            "related",
            f"no grant paid {RELATED_PROVIDER} for its related party {RELATED_COMPANY}, and a "
            f"duplicate grant was rejected ({self.refused or 'no code'})",
            [
                *(
                    f"{each.paid} was paid"
                    for each in shares
                    if (each.solo, each.provider) == (RELATED_COMPANY, RELATED_PROVIDER)
                ),
                *(
                    []
                    if self.refused == "DOUBLE_SUBSIDY"
                    else ["the duplicate grant was not rejected with DOUBLE_SUBSIDY"]
                ),
            ],
        )
        yield self._check_pool(closing, paid)

    def _check_pool(self, closing: ClosingStatements, paid: int) -> Check:
        problems = []
        left = closing.statements[self._city.money].closing.balance if self._city else 0
        if left + paid != GRANT_NANO * (len(self.grants) + 1):
            problems.append(f"unexpected pool balance: {left:,}")
        for name, grant in self.grants.items():
            if closing.statements[AccountId(grant)].closing.balance:
                problems.append(f"{name}'s grant is not empty")
        text = f"unspent grants were clawed back: the city's pool has {left:,} nano-USD"
        return check("pool", text, problems, count=len(self.grants))

    def report_tables(
        self, stage: ScenarioContext, closing: ClosingStatements
    ) -> Iterator[ReportTable]:
        """Yields the report's table of subsidies paid to each provider that the grants allow."""
        rows = []
        shares = self.shares(stage, closing)
        for provider in LISTED:
            to = [each for each in shares if each.provider == provider and each.paid]
            rows.append(
                (
                    provider,
                    f"{len({each.solo for each in to}):,}",
                    f"{len(to):,}",
                    usd(sum(each.charge for each in to)),
                    usd(sum(each.paid for each in to)),
                )
            )
        columns = ("the city's grants, USD", "companies", "charges", "charged", "paid")
        yield ReportTable(columns, tuple(rows))

    def shares(self, stage: ScenarioContext, closing: ClosingStatements) -> list[GrantShare]:
        """Returns the grant's share of every subsidized hold, read from the postings."""
        names = {party.money: name for name, party in stage.cast.providers.items()}
        found = []
        for solo in _solo_companies(stage):
            grant = self.grants.get(solo.name)
            if grant is None:
                continue
            own = _totals_by_hold(closing.postings[solo.money])
            for hold, (pinned, paid, payee) in _totals_by_hold(
                closing.postings[AccountId(grant)]
            ).items():
                own_pinned, own_paid, _ = own.get(hold, (0, 0, payee))
                provider = names.get(payee, "nobody")
                whole, charge = pinned + own_pinned, paid + own_paid
                found.append(GrantShare(solo.name, provider, pinned, whole, paid, charge))
        return found


def _solo_companies(stage: ScenarioContext) -> list[Party]:
    pairs = zip(stage.cast.consumers, stage.plan.consumers, strict=True)
    return [party for party, consumer in pairs if consumer.role is Role.SOLO]


def _totals_by_hold(postings: tuple[Posting, ...]) -> dict[bytes, tuple[int, int, AccountId]]:
    """Returns the reserved amount, captured amount and payee of each hold."""
    found: dict[bytes, tuple[int, int, AccountId]] = {}
    for posting in postings:
        if posting.side is not Side.DEBIT or posting.cause not in (PIN, CAPTURE):
            continue
        pinned, paid, _ = found.get(posting.origin, (0, 0, NOBODY))
        if posting.cause == PIN:
            pinned += posting.amount
        else:
            paid += posting.amount
        found[posting.origin] = (pinned, paid, AccountId(posting.counterparty))
    return found
