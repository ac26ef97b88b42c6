"""Scenario: regular customers pay with off-ledger vouchers over payment channels.

A customer deposits once and signs a voucher for each request, containing the cumulative amount and
a commitment to all usage so far. The provider verifies each voucher and redeems the latest every
two simulated hours. The deposit covers about half a day. A voucher that exceeds it is paid in part,
and the rest is paid after a top-up. In the evening the provider closes the channels.

Commitments form a hash chain: each hashes the previous commitment and the request's usage, so the
last one commits to all requests in order.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from tallystick import errors
from tallystick.off_ledger.vouchers import NO_COMMITMENT, Voucher, commitment_to
from tallystick.reading.history import HistoryFilter
from tallystick.reading.posting import Side
from tallystick.resources.channels import Channel
from tallystick_demo.check_results import Check, check
from tallystick_demo.economy.audit import MatchedCharge, catalog_price, rounded
from tallystick_demo.economy.participants import Registrar
from tallystick_demo.economy.request_plan import DAY_MS, Job, PaymentMethod
from tallystick_demo.economy.scenario_base import Scenario, ScenarioContext
from tallystick_demo.economy.statements import ClosingStatements
from tallystick_ledger.ids import ChannelId
from tallystick_ledger.records import Kind
from tallystick_ledger.records import Voucher as VoucherRecord
from tallystick_ledger.results import Cause

REDEEM_EVERY_MS: Final = DAY_MS // 12


@dataclass(slots=True)
class ConsumerChannel:
    """One consumer's payment channel, with its jobs in order and its latest voucher.

    `consumer` is an index into the plan's consumers. `deposit` is the total so far.
    """

    consumer: int
    channel: Channel
    jobs: list[Job]
    deposit: int
    last: Voucher | None = None

    def sign(self, job: Job, price: int) -> Voucher:
        """Signs the next voucher, which adds `price` to the cumulative amount."""
        before = (0, NO_COMMITMENT)
        if self.last is not None:
            before = (self.last.cumulative, self.last.commitment)
        self.last = self.channel.voucher(before[0] + price, commitment_hash(before[1], job))
        return self.last


@dataclass(slots=True)
class Vouchers(Scenario):
    """Pays for jobs with vouchers that the provider redeems periodically.

    Attributes:
        tabs: One entry per channel.
        signed: Number of vouchers signed and verified.
        redeemed: Number of vouchers redeemed.
        short: Number of vouchers that exceeded the deposit and were only partly paid.
        commitments: The commitment of each channel's last redeemed voucher, read from the ledger.
        charged: The charges as recomputed by the auditor.
    """

    tabs: list[ConsumerChannel] = field(default_factory=list)
    signed: int = 0
    redeemed: int = 0
    short: int = 0
    commitments: dict[ChannelId, bytes] = field(default_factory=dict)
    charged: list[MatchedCharge] = field(default_factory=list)

    async def prepare(self, stage: ScenarioContext) -> None:
        """Opens a channel for each regular customer, funded for half of its jobs."""
        jobs: dict[int, list[Job]] = defaultdict(list)
        for job in stage.plan.paid_by(PaymentMethod.CHANNEL):
            jobs[job.consumer].append(job)
        registrar = Registrar(stage.client, stage.entropy)
        for consumer, of_consumer in sorted(jobs.items()):
            payer = stage.cast.consumers[consumer]
            payee = stage.cast.providers[of_consumer[0].offer.provider]
            deposit = -(-sum(stage.price(job) for job in of_consumer) // 2)
            channel = await stage.client.channels.open(
                payer.money,
                payee.money,
                deposit,
                registrar.new_key(),
                add_key=True,
                signer=payer.owner,
            )
            self.tabs.append(ConsumerChannel(consumer, channel, of_consumer, deposit))

    async def day(self, stage: ScenarioContext) -> None:
        """Signs a voucher for each job and redeems the vouchers every two simulated hours."""
        tabs = {tab.consumer: tab for tab in self.tabs}
        next_ms = REDEEM_EVERY_MS
        for job in stage.plan.paid_by(PaymentMethod.CHANNEL):
            while job.day_ms >= next_ms:
                await self._redeem(stage)
                next_ms += REDEEM_EVERY_MS
            await stage.day.wait_for(job.day_ms)
            tab = tabs[job.consumer]
            voucher = tab.sign(job, stage.price(job))
            voucher.verify(tab.channel.key.public_key)
            self.signed += 1
        await self._redeem(stage)

    async def _redeem(self, stage: ScenarioContext) -> None:
        """Redeems each channel's latest voucher, topping up the deposit if needed."""
        for tab in self.tabs:
            if tab.last is None:
                continue
            payee = stage.cast.providers[tab.jobs[0].offer.provider]
            try:
                await stage.client.channels.redeem(tab.last, signer=payee.biller)
            except errors.ChannelExhausted:
                self.short += 1
            else:
                self.redeemed += 1
            if tab.last.cumulative > tab.deposit:
                await self._top_up(stage, tab)
                await stage.client.channels.redeem(tab.last, signer=payee.biller)
                self.redeemed += 1

    async def _top_up(self, stage: ScenarioContext, tab: ConsumerChannel) -> None:
        """Raises a channel's deposit to cover all of its jobs."""
        self.short += 1
        needed = sum(stage.price(job) for job in tab.jobs)
        payer = stage.cast.consumers[tab.consumer]
        await stage.client.channels.top_up(
            tab.channel.id, needed - tab.deposit, signer=payer.workers[0]
        )
        tab.deposit = needed

    async def finish_day(self, stage: ScenarioContext) -> None:
        """Closes the channels and reads each one's final commitment (a hash of its jobs) from the
        ledger.
        """
        wanted = HistoryFilter(kinds=(Kind.VOUCHER,))
        for tab in self.tabs:
            payer = stage.cast.consumers[tab.consumer]
            payee = stage.cast.providers[tab.jobs[0].offer.provider]
            await stage.client.channels.close(tab.channel.id, signer=payee.biller)
            entries = stage.client.history(
                payer.money, wanted=wanted, oldest_first=True, signer=stage.cast.auditor
            )
            async for entry in entries:
                record = entry.record
                if isinstance(record, VoucherRecord) and entry.ok:
                    self.commitments[record.channel] = record.commitment

    def checks(self, stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
        """Checks each channel's total and the hash of its jobs, and that at least one deposit was
        topped up.
        """
        problems = []
        self.charged = []
        paid = self._paid(stage, closing)
        for tab in self.tabs:
            name = stage.plan.consumers[tab.consumer].name
            should_be, commitment = 0, NO_COMMITMENT
            for job in tab.jobs:
                at_ns = stage.day.at_ns(job.day_ms)
                version = stage.tariffs.effective_card(job.offer.provider, at_ns)
                exact = catalog_price(stage, job, version, at_ns)
                should_be += rounded(exact)
                commitment = commitment_hash(commitment, job)
                self.charged.append(MatchedCharge(job, rounded(exact), exact, at_ns, version))
            if paid.get(tab.channel.id) != should_be:
                problems.append(f"{name} paid {paid.get(tab.channel.id)}, expected {should_be}")
            if self.commitments.get(tab.channel.id) != commitment:
                problems.append(f"the commitment in {name}'s vouchers does not match the trace")
        total = sum(paid.values())
        yield check(
            "vouchers",
            f"{self.signed:,} vouchers on {len(self.tabs)} channels: redeeming {self.redeemed:,} "
            f"of them paid {total:,} nano-USD, the catalog price of all requests; the last "
            "vouchers commit to every request",
            problems,
            count=self.signed,
        )
        yield check(
            "top_up",
            f"{self.short:,} vouchers exceeded their deposit and were paid in full after a top-up",
            [] if self.short else ["no voucher exceeded its deposit"],
        )

    def _paid(self, stage: ScenarioContext, closing: ClosingStatements) -> dict[ChannelId, int]:
        paid: dict[ChannelId, int] = defaultdict(int)
        for party in stage.cast.providers.values():
            for posting in closing.postings[party.money]:
                if posting.cause == Cause.VOUCHER.name and posting.side is Side.CREDIT:
                    paid[ChannelId(posting.origin)] += posting.amount
        return dict(paid)


def commitment_hash(before: bytes, job: Job) -> bytes:
    """Returns the hash that a job's voucher commits to, covering the job and the previous hash."""
    return commitment_to(before + f"{job.number} {job.offer.model} {job.usage}".encode())
