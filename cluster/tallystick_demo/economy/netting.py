"""Scenario: providers forward requests to each other and settle only net amounts.

Every fourth request of the Azure trace is forwarded. The original provider then owes the serving
provider the price on that provider's rate card. These debts are recorded every six simulated hours
as transfers in a deferred unit. In the evening the netting operator closes and settles a window,
and only the net positions are paid in money.

A broker also forwards requests, and cannot pay when its debts are due. The operator marks it as
failed, and the others settle without it. Its debts and the disputed amounts roll over to a second
window, which settles after the bank lends to the broker and the dispute is resolved.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Final

from tallystick import Signer, errors
from tallystick.reading.netting_state import NettingState
from tallystick.reading.posting import Posting, Side
from tallystick_cluster.errors import DemoError
from tallystick_demo.check_results import Check, check
from tallystick_demo.data.request_traces import Trace
from tallystick_demo.economy.audit import catalog_price, rounded
from tallystick_demo.economy.model_prices import OFFERS, Offer
from tallystick_demo.economy.participants import Party, Registrar
from tallystick_demo.economy.request_plan import DAY_MS, Job
from tallystick_demo.economy.scenario_base import ReportTable, Scenario, ScenarioContext
from tallystick_demo.economy.statements import ClosingStatements
from tallystick_demo.log_checks import usd
from tallystick_demo.participants import MONEY_EXPONENT
from tallystick_demo.request_plan import NANO_PER_USD
from tallystick_ledger.ids import AccountId, SequenceNumber, UnitId
from tallystick_ledger.records import CorrectionReason, Kind, PrincipalType, Scope
from tallystick_ledger.results import Cause

SYMBOL: Final = "USD-NET"
BROKER: Final = "broker"
# Every nth request is forwarded, and every mth is forwarded by the broker.
FORWARD_EVERY: Final = 4
BY_BROKER_EVERY: Final = 40
BOOK_EVERY_MS: Final = DAY_MS // 4
NO_UNIT: Final = UnitId(bytes(16))
# Each member's debt limit. It exceeds the cost of the whole day.
MAXIMUM_DEBIT_NANO: Final = 1_000 * NANO_PER_USD


@dataclass(frozen=True, slots=True)
class Debt:
    """What a provider or broker owes to another provider for a request that it forwarded to that
    provider.

    `job` has the model that served it.
    """

    job: Job
    debtor: str
    creditor: str

    @property
    def pair(self) -> tuple[str, str]:
        return self.debtor, self.creditor


@dataclass(frozen=True, slots=True)
class Member:
    party: Party
    account: AccountId


@dataclass(slots=True)
class Netting(Scenario):
    """Records debts between providers and nets them, with one member defaulting.

    Attributes:
        debts: The forwarded requests, in chronological order.
        members: The members, by name.
        gross: Gross debts of each settled window, in nano-USD.
        moved: Money paid to settle each window, in nano-USD.
        failed: Members that defaulted in the first window.
        lent: The bank's loan to the broker, in nano-USD.
        disputed: The amount in dispute when the first window closed.
    """

    debts: list[Debt] = field(default_factory=list)
    members: dict[str, Member] = field(default_factory=dict)
    gross: list[int] = field(default_factory=list)
    moved: list[int] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    lent: int = 0
    disputed: int = 0
    _unit: UnitId = NO_UNIT
    _operator: Signer | None = None
    _sequences: dict[int, SequenceNumber] = field(default_factory=dict)

    async def prepare(self, stage: ScenarioContext) -> None:
        self.debts = forwarded_requests(stage.plan.jobs)
        registrar = Registrar(stage.client, stage.entropy)
        self._operator = await registrar.principal("clearing")
        made = await stage.client.units.create(
            SYMBOL,
            MONEY_EXPONENT,
            self._operator.principal,
            settlement_unit=stage.cast.money_unit,
        )
        self._unit = made.id
        broker = await registrar.party(
            BROKER, stage.cast.money_unit, [Scope.SPEND], PrincipalType.ORGANISATION
        )
        for party in (*stage.cast.providers.values(), broker):
            account = (await stage.client.accounts.open(self._unit, signer=party.owner)).id
            await stage.client.netting.admit(
                self._unit, account, MAXIMUM_DEBIT_NANO, signer=self._operator
            )
            await stage.client.netting.join(
                account, party.money, MAXIMUM_DEBIT_NANO, signer=party.owner
            )
            self.members[party.name] = Member(party, account)
            stage.accounts[account] = f"{party.name}, owed"
        await self._fund_providers(stage)
        stage.units[self._unit] = SYMBOL
        stage.accounts[AccountId(self._unit)] = "clearing"
        stage.accounts[broker.money] = BROKER

    async def _fund_providers(self, stage: ScenarioContext) -> None:
        """Funds the providers, since a cheap provider earns less than it owes the others."""
        for name in stage.cast.providers:
            owes = sum(stage.price(each.job) for each in self.debts if each.debtor == name)
            if owes:
                await stage.client.units.issue(
                    stage.cast.money_unit,
                    self.members[name].party.money,
                    owes,
                    signer=stage.cast.bank,
                )

    async def day(self, stage: ScenarioContext) -> None:
        """Records the accumulated debts every six simulated hours."""
        for until_ms in range(BOOK_EVERY_MS, DAY_MS + 1, BOOK_EVERY_MS):
            await stage.day.wait_for(until_ms)
            of_debtor: dict[str, list[Debt]] = defaultdict(list)
            for debt in self.debts:
                if until_ms - BOOK_EVERY_MS <= debt.job.day_ms < until_ms:
                    of_debtor[debt.debtor].append(debt)
            for debtor, debts in of_debtor.items():
                await self._record_debts(stage, self.members[debtor], debts)

    async def _record_debts(
        self, stage: ScenarioContext, member: Member, debts: list[Debt]
    ) -> None:
        """Records one member's debts as transfers in a single atomic envelope."""
        (receipt,) = await stage.client.payments.transfer_many(
            [member.account] * len(debts),
            [self.members[debt.creditor].account for debt in debts],
            [stage.price(debt.job) for debt in debts],
            atomic=True,
            signer=member.party.owner,
        )
        for index, debt in enumerate(debts):
            self._sequences[debt.job.number] = SequenceNumber(receipt.sequence + index)

    async def finish_day(self, stage: ScenarioContext) -> None:
        """Settles two netting windows, with a dispute and a default in the first."""
        debt = max(
            (each for each in self.debts if each.debtor != BROKER),
            key=lambda each: stage.price(each.job),
        )
        cited, self.disputed = self._sequences[debt.job.number], stage.price(debt.job)
        await stage.client.disputes.open(
            cited,
            self.disputed,
            CorrectionReason.SERVICE,
            signer=self.members[debt.debtor].party.owner,
        )
        await self._settle(stage)
        creditor = self.members[debt.creditor].party
        await stage.client.disputes.answer(cited, 0, signer=creditor.owner)
        await self._lend(stage)
        await self._settle(stage)

    async def _settle(self, stage: ScenarioContext) -> None:
        """Closes and settles the netting window, excluding members that cannot pay."""
        await stage.client.netting.close_window(self._unit, signer=self._operator)
        names = {member.account: name for name, member in self.members.items()}
        for _ in self.members:
            state = await self._state(stage)
            try:
                await stage.client.netting.settle_window(self._unit, state, signer=self._operator)
            except (errors.InsufficientFunds, errors.FundsHeld) as refused:
                account = state.closed[refused.detail].account
                await stage.client.netting.fail_member(self._unit, account, signer=self._operator)
                self.failed.append(names[account])
            else:
                self.gross.append(state.closed_gross)
                self.moved.append(state.closed_moved)
                return
        raise DemoError("failed to settle the netting window: no member can pay")

    async def _state(self, stage: ScenarioContext) -> NettingState:
        state = await stage.client.netting.get(self._unit, signer=self._operator)
        if state is None:
            raise DemoError(f"unit {SYMBOL} not found")
        return state

    async def _lend(self, stage: ScenarioContext) -> None:
        """Issues enough money to the broker to cover its debts."""
        self.lent = sum(stage.price(each.job) for each in self.debts if each.debtor == BROKER)
        broker = self.members[BROKER].party
        await stage.client.units.issue(
            stage.cast.money_unit, broker.money, self.lent, signer=stage.cast.bank
        )

    def checks(self, stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
        pairs = self._recorded_debts(closing)
        should_be = self._expected_debts(stage)
        total = sum(should_be.values())
        yield check(
            "debts",
            f"{len(self.debts):,} requests were forwarded for {total:,} nano-USD; each debt "
            "matches the creditor's rate card",
            (
                f"{debtor} owes {creditor} {pairs.get((debtor, creditor), 0)}, expected {amount}"
                for (debtor, creditor), amount in should_be.items()
                if pairs.get((debtor, creditor)) != amount
            ),
            count=len(self.debts),
        )
        problems = []
        for name, member in self.members.items():
            owes, owed = _member_totals(name, should_be)
            paid, received = self._settled_amounts(closing, member)
            if owes - owed != paid - received:
                problems.append(f"{name} paid {paid - received} net, expected {owes - owed}")
            if closing.statements[member.account].closing.balance:
                problems.append(f"{name} still has an unsettled balance")
        yield check(
            "netting",
            f"payments of {sum(self.moved):,} nano-USD settled debts of {sum(self.gross):,} in "
            f"{len(self.moved)} windows; each member paid exactly its net position",
            problems,
            count=len(self.moved),
        )
        yield check(
            "default",
            f"{BROKER} defaulted and paid in the next window; the others settled without it, and "
            f"a disputed {self.disputed:,} rolled over",
            [] if self.failed == [BROKER] else [f"the members that defaulted were {self.failed}"],
        )

    def report_tables(
        self, stage: ScenarioContext, closing: ClosingStatements
    ) -> Iterator[ReportTable]:
        should_be = self._expected_debts(stage)
        rows = []
        for name, member in self.members.items():
            owes, owed = _member_totals(name, should_be)
            paid, received = self._settled_amounts(closing, member)
            rows.append((name, usd(owes), usd(owed), usd(paid), usd(received)))
        gross, moved = sum(should_be.values()), sum(self.moved)
        rows.append(("all", usd(gross), usd(gross), usd(moved), usd(moved)))
        yield ReportTable(
            ("netting, USD", "owes gross", "is owed gross", "paid", "received"),
            tuple(rows),
            f"netting reduced the payments to {1000 * moved // max(gross, 1) / 10} % of the gross "
            "debts",
        )

    def _recorded_debts(self, closing: ClosingStatements) -> dict[tuple[str, str], int]:
        """Returns the debt recorded in the ledger for each (debtor, creditor) pair."""
        names = {member.account: name for name, member in self.members.items()}
        found: dict[tuple[str, str], int] = defaultdict(int)
        for name, member in self.members.items():
            for posting in closing.postings[member.account]:
                if posting.cause == Kind.TRANSFER.name and posting.side is Side.DEBIT:
                    found[name, names[AccountId(posting.counterparty)]] += posting.amount
        return dict(found)

    def _expected_debts(self, stage: ScenarioContext) -> dict[tuple[str, str], int]:
        """Returns the expected debt of each (debtor, creditor) pair at catalog prices."""
        found: dict[tuple[str, str], int] = defaultdict(int)
        for debt in self.debts:
            at_ns = stage.day.at_ns(debt.job.day_ms)
            version = stage.tariffs.effective_card(debt.creditor, at_ns)
            found[debt.pair] += rounded(catalog_price(stage, debt.job, version, at_ns))
        return dict(found)

    def _settled_amounts(self, closing: ClosingStatements, member: Member) -> tuple[int, int]:
        """Returns the amounts that a member paid and received through netting."""
        postings = closing.postings[member.party.money]
        netted = [each for each in postings if each.cause == Cause.NETTING.name]
        return _sum(netted, Side.DEBIT), _sum(netted, Side.CREDIT)


def forwarded_requests(jobs: tuple[Job, ...]) -> list[Debt]:
    """Deterministically selects the requests that providers forward to each other, and returns the
    resulting debts.
    """
    offers: list[Offer] = []
    for offer in OFFERS:
        if offer.provider not in {each.provider for each in offers}:
            offers.append(offer)
    debts = []
    for job in jobs:
        if job.arrival.trace is not Trace.AZURE or job.number % FORWARD_EVERY:
            continue
        by_broker = job.number % BY_BROKER_EVERY == 0
        others = [each for each in offers if by_broker or each.provider != job.offer.provider]
        to = others[job.number // FORWARD_EVERY % len(others)]
        debtor = BROKER if by_broker else job.offer.provider
        debts.append(Debt(replace(job, offer=to), debtor, to.provider))
    return debts


def _member_totals(name: str, pairs: dict[tuple[str, str], int]) -> tuple[int, int]:
    """Returns the totals that member `name` owes and is owed."""
    owes = sum(amount for (debtor, _), amount in pairs.items() if debtor == name)
    return owes, sum(amount for (_, creditor), amount in pairs.items() if creditor == name)


def _sum(postings: list[Posting], side: Side) -> int:
    return sum(each.amount for each in postings if each.side is side)
