"""Two clusters pay each other through relayers while faults are injected.

    python -m tests.apps.bridge.campaign [--payments 10000] [--cut-s 120] [--copies]

The ledgers' clocks are 30 s apart, and each relayer uses one of them. While payments flow both
ways, one of two relayers is killed every second, nodes are killed, and each ledger in turn is
partitioned from the relayers. Then the relayers die between paying and capturing, and return three
days later, when their idempotency keys have expired. Some payees issue refunds.

The result is checked against payer and payee histories and all balances, and then with `tallystick
audit` on both logs.
"""

import argparse
import asyncio
import json
import random
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

from tests.apps.bridge.machines import AgentProcess, Cluster, Network
from tests.apps.bridge.world import MONEY, Company, Party, Side, make_ledger, until

from tallystick import (
    Capture,
    ConnectionFailed,
    CorrectionReason,
    Destination,
    HistoryFilter,
    Kind,
    Outcome,
    OutcomeUnknown,
    ReferenceUsed,
    Refund,
    Refused,
    Release,
    Reserve,
    ReturnReason,
    Transfer,
)

DAY_S = 86_400
MARGIN_HOURS = 48  # after three days, a six-day hold still has enough time left to be paid
HOLD_S = 6 * DAY_S
AGAIN = (OutcomeUnknown, ConnectionFailed, Refused)


@dataclass
class Way:
    """Payments in one direction; `start` is the index of the payer's side."""

    start: int
    here: Side
    there: Side
    payer: Party
    payee: Party
    frozen: bytes
    # By payer's reference: the relayer's company, the price, the destination, whether it is valid.
    sent: dict[int, tuple[Company, int, Destination, bool]] = field(default_factory=dict)

    async def pay(self, company: Company, chance: random.Random, numbers: list[int]) -> None:
        """Reserves a payment for each number. One in ten is invalid."""
        records, expiry_ns = [], self.here.client.now_ns() + HOLD_S * 10**9
        for number in numbers:
            amount, flaw = chance.randint(1, 9_999), chance.randrange(30)
            price = (7 * amount if self.start else -(-amount // 7)) + 5 - (flaw == 0)
            to = {1: chance.randbytes(16), 2: self.frozen}.get(flaw, self.payee.account)
            named = Destination.of(self.there.client.ledger_id, to, amount)
            self.sent[number] = company, price, named, flaw > 2
            accounts = self.payer.account, company.parties[self.start].account
            records.append(Reserve(*accounts, price, expiry_ns, number, True, destination=named))
        await asyncio.gather(*(once(self.here, each, self.payer) for each in records))

    async def on_hold(self) -> int:
        payer = self.payer
        return (
            await self.here.client.accounts.get(payer.account, signer=payer.signer)
        ).debits_pending

    async def paid(self) -> list:
        return await executed(self.there, self.payee, Kind.TRANSFER)


async def once(side: Side, record, party: Party) -> None:
    """Sends a record with a UNIQUE reference until it has taken effect."""
    while True:
        with suppress(*AGAIN):
            with suppress(ReferenceUsed):
                await side.client.send(record, signer=party.signer)
            return


async def executed(side: Side, party: Party, *kinds: Kind) -> list:
    wanted = HistoryFilter(kinds, Outcome.EXECUTED)
    history = side.client.history(
        party.account, wanted=wanted, page_size=1_000, signer=party.signer
    )
    return [entry async for entry in history]


class Campaign:
    def __init__(self, home: Path, payments: int, cut_s: float, *, copies: bool, seed: int) -> None:
        self.home, self.payments, self.cut_s, self.copies = home, payments, cut_s, copies
        self.chance, self.numbers = random.Random(seed), count(1)
        self.clusters = [
            Cluster(make_ledger(home, name, 3, reference_days=1), ahead_s)
            for name, ahead_s in (("south", 0), ("north", 30))
        ]
        self.network = Network(self.clusters)
        self.agents: list[AgentProcess] = []
        self.sides: list[Side] = []
        self.figures, self.moved, self.faults = Counter(), Counter(), []

    async def run(self) -> None:
        try:
            await self.open()
            await self.trouble()
            await self.three_days()
            await self.refunds()
            for way in self.ways:
                await self.judge(way)
            await self.judge_agents()
        finally:
            await self.stop()
            for side in self.sides:
                await side.client.close()
        self.audit()

    async def open(self) -> None:
        await asyncio.gather(self.network.open(), *(each.start() for each in self.clusters))
        for cluster, symbol in zip(self.clusters, ("USD", "CNY"), strict=True):
            self.sides.append(await Side.open(cluster.layout.directory, symbol, cluster.client()))
        self.companies = [await Company.open(*self.sides) for _ in range(2 - self.copies)]
        for index, cluster in enumerate(self.clusters):
            company = self.companies[index % len(self.companies)]
            lines = company.lines(both_ways=True, margin_hours=MARGIN_HOURS)
            file = company.write(lines, f"agent-{index}")
            self.agents.append(AgentProcess(file, cluster, self.network))
            self.agents[-1].start()
        self.ways = []
        for start, (here, there) in enumerate([self.sides, self.sides[::-1]]):
            payer, payee = await here.party("payer"), await there.party("payee", 0)
            frozen = await there.account(payee.signer)
            await there.client.accounts.freeze(frozen, signer=payee.signer)
            self.ways.append(Way(start, here, there, payer, payee, frozen))

    async def stop(self) -> None:
        try:
            for agent in self.agents:
                agent.kill()
        finally:
            await asyncio.gather(*(each.stop() for each in self.clusters))

    async def trouble(self) -> None:
        """Pays while relayers and nodes are killed, and each ledger in turn is partitioned."""
        calm_s, is_over = self.cut_s / 2, asyncio.Event()

        async def load(way: Way) -> None:
            began_s, whole_s = time.monotonic(), 3 * calm_s + 2 * self.cut_s
            while left := self.payments - len(way.sent):
                due = int((time.monotonic() - began_s) / whole_s * self.payments) - len(way.sent)
                numbers = [next(self.numbers) for _ in range(min(left, due))]
                await way.pay(self.chance.choice(self.companies), self.chance, numbers)
                await asyncio.sleep(0.05)

        async def cuts() -> None:
            for cluster in self.clusters:
                await asyncio.sleep(calm_s)
                self.network.cut_off = cluster
                await asyncio.sleep(self.cut_s / 2)  # by then nothing is in flight
                before = [len(await way.paid()) for way in self.ways]
                await asyncio.sleep(self.cut_s / 2)
                if self.cut_s > 10 and before != [len(await way.paid()) for way in self.ways]:
                    self.faults.append("payees were paid across the cut")
                self.network.cut_off = None

        async def kill_agents() -> None:
            while not is_over.is_set():
                await asyncio.sleep(1)
                agent = self.chance.choice(self.agents)
                agent.kill()
                agent.start()
                self.figures["agents killed"] += 1

        async def kill_nodes() -> None:
            while not is_over.is_set():
                await asyncio.sleep(self.chance.uniform(0, min(15, self.cut_s)))
                leader, away_s = self.chance.random() < 0.5, self.chance.uniform(0, 2)
                await self.chance.choice(self.clusters).crash(leader=leader, away_s=away_s)
                self.figures["nodes killed"] += 1

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(kill_agents())
            tasks.create_task(kill_nodes())
            await asyncio.gather(cuts(), *map(load, self.ways))
            with suppress(TimeoutError):  # on a slow machine no relayer lives long enough
                await self.drained(calm_s)
            is_over.set()
        self.figures["paid while agents died"] = sum([len(await way.paid()) for way in self.ways])
        await self.drained(300)

    async def drained(self, within_s: float) -> None:
        async def is_empty() -> bool:
            await asyncio.sleep(0.2)
            return not any([await way.on_hold() for way in self.ways])

        await until(is_empty, within_s)

    async def three_days(self) -> None:
        """Kills the relayers between paying and capturing, then skips ahead three days."""
        way, company = self.ways[0], self.companies[0]
        for agent in self.agents:
            agent.kill()
        while not self.figures["paid and not captured for three days"]:
            await way.pay(company, self.chance, [next(self.numbers) for _ in range(20)])
            payee = way.payee
            start = await way.there.client.history.page(payee.account, signer=payee.signer)
            watch = way.there.client.history.watch(
                payee.account, from_sequence=start.next_sequence, signer=payee.signer
            )
            self.agents[0].start()
            async with aclosing(watch) as news:
                await anext(news)
                self.agents[0].kill()
            await asyncio.sleep(1)  # let its requests in flight finish
            captures = await executed(way.here, way.payer, Kind.CAPTURE)
            stranded = len(await way.paid()) - len(captures)
            self.figures["paid and not captured for three days"] = stranded
        for each in self.ways:  # plus some that no relayer has seen
            await each.pay(company, self.chance, [next(self.numbers) for _ in range(20)])
        probe = Transfer(way.payee.account, await way.there.account(way.payee.signer), 1, 7, True)
        back = Transfer(probe.credit_account, probe.debit_account, 2)
        await way.there.client.send(probe, signer=way.payee.signer)
        await self.stop()
        for cluster in self.clusters:
            cluster.ahead_s += 3 * DAY_S
        await asyncio.gather(*(each.start() for each in self.clusters))

        async def has_forgotten() -> bool:
            with suppress(ReferenceUsed, *AGAIN):
                return bool(await way.there.client.send(probe, signer=way.payee.signer))
            return False

        await until(has_forgotten, 120)
        await way.there.client.send(back, signer=way.payee.signer)
        for agent in self.agents:
            agent.start()
        await self.drained(300)

    async def refunds(self) -> None:
        """Payees refund a third of the amount of some payments, while a relayer is killed."""
        for way in self.ways:
            for entry in self.chance.sample(await self.deliveries(way), 10):
                third = -(-entry.record.amount // 3)
                refund = Refund(entry.sequence, third, CorrectionReason.OTHER, entry.sequence, True)
                await once(way.there, refund, way.payee)
                self.figures["refunds"] += 1
            self.agents[0].kill()
            self.agents[0].start()
        for way in self.ways:

            async def are_back(way: Way = way) -> bool:
                return len(await executed(way.here, way.payer, Kind.REFUND)) >= 10

            await until(are_back, 120)

    async def deliveries(self, way: Way) -> list:
        """Returns the relayers' transfers to the payee."""
        pools = {each.parties[1 - way.start].account for each in self.companies}
        return [entry for entry in await way.paid() if entry.record.debit_account in pools]

    async def judge(self, way: Way) -> None:
        """Checks that each payment was paid or released once, and tracks expected balances."""
        entries = await executed(way.here, way.payer, Kind.RESERVE, Kind.CAPTURE, Kind.RELEASE)
        holds = {it.record.reference: it.made for it in entries if it.kind is Kind.RESERVE}
        ends, paid = defaultdict(list), defaultdict(list)
        for entry in entries:
            if entry.kind is not Kind.RESERVE and entry.effects:  # a repeated capture has none
                ends[entry.record.hold].append(entry.record)
        for entry in await self.deliveries(way):
            paid[entry.record.reference.to_bytes(16, "little")].append(entry)
        refunds = await executed(way.there, way.payee, Kind.REFUND)
        returned = {entry.record.cited: entry.record.amount for entry in refunds}
        for number, (company, price, named, is_good) in way.sent.items():
            end, transfers = ends[holds[number]], paid.pop(holds[number], [])
            inbox, pool = company.parties[way.start], company.parties[1 - way.start]
            seen = [type(each) for each in end], [each.record.amount for each in transfers]
            if seen != (([Capture], [named.amount]) if is_good else ([Release], [])):
                self.faults.append(f"payment {number}: {seen}")
            elif is_good:
                back = returned.get(transfers[0].sequence, 0)
                self.move(way.payer.account, inbox.account, price - price * back // named.amount)
                self.move(pool.account, way.payee.account, named.amount - back)
                self.figures["paid"] += 1
            else:
                self.move(pool.account, company.spares[1 - way.start], 1)
                self.figures[f"given back: {ReturnReason(end[0].reason).name}"] += 1
        self.faults += [f"{hold.hex()} was paid and never asked for" for hold in paid]

    def move(self, source: bytes, target: bytes, amount: int) -> None:
        self.moved.update({source: -amount, target: amount})

    async def judge_agents(self) -> None:
        """Checks that all balances match exactly."""
        accounts = [(way.here, way.payer, way.payer.account, MONEY) for way in self.ways]
        accounts += [(way.there, way.payee, way.payee.account, 0) for way in self.ways]
        for each in self.companies:
            for side, party, spare in zip(self.sides, each.parties, each.spares, strict=True):
                accounts += [(side, party, party.account, MONEY), (side, party, spare, 0)]
        for side, party, account, first in accounts:
            row = await side.client.accounts.get(account, signer=party.signer)
            expected = first + self.moved[account]
            if (row.balance, row.debits_pending, row.credits_pending) != (expected, 0, 0):
                self.faults.append(f"{party.signer.name} has {row}, not {expected}")
        self.figures["balances compared"] = len(accounts)

    def audit(self) -> None:
        nodes = [cluster.layout.node_directory(1) for cluster in self.clusters]
        command = [Path(sys.executable).with_name("tallystick"), "audit", *nodes, "--json"]
        ran = subprocess.run(command, capture_output=True, text=True, check=False)
        if ran.returncode:
            self.faults.append(f"the audit fails: {ran.stdout[-500:]} {ran.stderr[-500:]}")
            return
        ways = json.loads(ran.stdout)["directions"]
        for name in ("not_judged", "refunds_due", "without_hold", "by_others"):
            self.faults += [f"the audit lists {name}: {it}" for way in ways for it in way[name]]
        agents = [it for way in ways for it in way["agents"]]
        for verdict in ("sent", "arrived", "came_back", "under_way"):
            self.figures[f"audit: {verdict}"] = sum(each[verdict]["count"] for each in agents)


def run_campaign(
    home: Path, payments: int, cut_s: float, *, copies: bool = False, seed: int = 1
) -> Campaign:
    campaign = Campaign(home, payments, cut_s, copies=copies, seed=seed)
    asyncio.run(campaign.run())
    return campaign


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--payments", type=int, default=10_000, help="in each direction")
    parser.add_argument("--cut-s", type=float, default=120, help="how long each cut lasts")
    parser.add_argument("--copies", action="store_true", help="both agents have the same accounts")
    parser.add_argument("--seed", type=int, default=1)
    said = parser.parse_args()
    home = Path(tempfile.mkdtemp(prefix="tallystick-bridge-"))
    done = run_campaign(home, said.payments, said.cut_s, copies=said.copies, seed=said.seed)
    print(json.dumps({**done.figures, "faults": done.faults[:10], "logs": str(home)}, indent=2))
    return bool(done.faults)


if __name__ == "__main__":
    sys.exit(main())
