"""Tests that many concurrent streams can use up a budget without overspending it.

Usage:

    python -m tallystick_loadtests.concurrency [--seeds 5] [--streams 128]

A budget is one account's balance on a three-node cluster, worth 50 to 200 average requests.
Concurrent streams take output lengths from the Azure trace, at one unit per token, and reserve,
extend and capture through the SDK until the budget is exhausted. There is no delay between a
stream's 64-token slices, because only contention matters here. A stream that cannot reserve its
first hold waits for another to finish. One whose extension is rejected is truncated and pays for
what it received.

For comparison, the same requests run with worst-case holds, and through a simulated gateway that
checks the budget first and charges afterwards. The command exits with 1 if extended holds overspend
or use less than 98 % of a budget, or if the ledger's totals differ from the streams' counts.
"""

import argparse
import asyncio
import heapq
import os
import random
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rich.console import Console
from rich.table import Table

from tallystick import AsyncClient, PastCaptures, RollingP95, Signer, SigningKey, WorstCase, errors
from tallystick.holding.sizing import Sizing
from tallystick_cluster.interrupts import run_interruptible
from tallystick_demo.data import TRACE_ROWS, load_usage
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_loadtests.session import running_cluster
from tallystick_loadtests.work_directory import working_directory

SLICE_TOKENS: Final = 64
SEEDS: Final = 5
STREAMS: Final = 128
LEAST_USED_PERCENT: Final = 98
BUDGET_REQUESTS: Final = (50, 200)
_LABEL: Final = "conv"
_PAST_REQUESTS: Final = 1_000
_HOLD_S: Final = 120.0
# Results published by others on their own setups. They give context and are not directly
# comparable.
_OTHERS: Final = (
    ("check, then book; 3 replicas, 128 streams", "+234 % of budget", "-", "hardcap README"),
    ("reserve max_tokens", "never", "95.6 %", "hardcap README"),
    ("rolling p95, extend every 64 tokens", "+0.03 %", "98.7 %", "hardcap README"),
    ("LiteLLM BudgetManager, Shekel", "1,000 calls, cap for 50", "-", "snipz README"),
)


@dataclass(frozen=True, slots=True)
class SpendingResult:
    """The result of spending one budget, in tokens.

    `spent` went to the payee. The `streams_` fields count requests rejected outright and truncated.
    """

    budget: int
    spent: int
    delivered: int
    streams_refused: int
    streams_cut: int

    @property
    def overspent(self) -> int:
        """The number of tokens charged or delivered beyond the budget."""
        return max(0, self.spent - self.budget, self.delivered - self.budget)

    @property
    def is_good(self) -> bool:
        """Whether at least 98 % of the budget was spent, none was overspent, and the tokens charged
        equal those delivered.
        """
        enough = self.spent * 100 >= self.budget * LEAST_USED_PERCENT
        return enough and not self.overspent and self.spent == self.delivered


@dataclass(frozen=True, slots=True)
class Parties:
    client: AsyncClient
    payer: Signer
    payee: Signer
    unit: UnitId


class SpendingWorkload:
    """A budget and a shuffled list of response lengths from Azure's LLM request trace."""

    def __init__(self, seed: int, streams: int) -> None:
        generator = random.Random(seed)  # noqa: S311 - not a secret
        lengths = [max(1, each.generated_tokens) for each in load_usage(TRACE_ROWS)]
        generator.shuffle(lengths)
        mean = sum(lengths) // len(lengths)
        self.streams = streams
        self.longest = max(lengths)
        self.budget = mean * generator.randint(*BUDGET_REQUESTS)
        self.past, self.lengths = lengths[:_PAST_REQUESTS], lengths[_PAST_REQUESTS:]


class Run:
    """Spends one budget with concurrent streams that share one hold sizing strategy."""

    def __init__(self, work: SpendingWorkload, parties: Parties, sizing: Sizing) -> None:
        self._work, self._parties, self._sizing = work, parties, sizing
        self._lengths = iter(work.lengths)
        self._ended = asyncio.Condition()
        self._ends = 0
        self._delivered = self._refused = self._cut = 0

    async def spend(self, till: AccountId, shop: AccountId) -> SpendingResult:
        """Runs all streams until the payer's account `till` has run out of funds."""
        await asyncio.gather(*(self._stream(till, shop) for _ in range(self._work.streams)))
        spent = await self._parties.client.accounts.balance(shop, signer=self._parties.payee)
        return SpendingResult(self._work.budget, spent, self._delivered, self._refused, self._cut)

    async def _stream(self, till: AccountId, shop: AccountId) -> None:
        for length in self._lengths:
            try:
                await self._request(till, shop, length)
            except errors.InsufficientFunds:
                self._refused += 1
                return

    async def _request(self, till: AccountId, shop: AccountId, length: int) -> None:
        while True:
            before = self._ends
            try:
                hold = await self._parties.client.holds.reserve(
                    till,
                    shop,
                    self._work.longest,
                    expires_in_s=_HOLD_S,
                    sizing=self._sizing,
                    payee=self._parties.payee,
                )
                break
            except errors.FundsHeld:
                async with self._ended:
                    while self._ends == before:
                        await self._ended.wait()
        try:
            while hold.observed < length:
                await hold.observe(min(length, hold.observed + SLICE_TOKENS))
        except errors.HoldExhausted:
            self._cut += 1
        await hold.end()
        self._delivered += hold.observed
        async with self._ended:
            self._ends += 1
            self._ended.notify_all()


def check_then_book(work: SpendingWorkload) -> SpendingResult:
    """Simulates a gateway that checks the budget before a request and charges after it."""
    lengths = iter(work.lengths)
    spent = refused = 0
    running = [(length, length) for length, _ in zip(lengths, range(work.streams), strict=False)]
    heapq.heapify(running)
    while running:
        now, length = heapq.heappop(running)
        spent += length
        if spent < work.budget:
            following = next(lengths)
            heapq.heappush(running, (now + following, following))
        else:
            refused += 1
    return SpendingResult(work.budget, spent, spent, refused, 0)


async def set_up(directory: Path) -> Parties:
    """Registers the payer, the payee and the unit. The caller must close the client."""
    payer_key, payee_key = SigningKey(os.urandom(32)), SigningKey(os.urandom(32))
    async with AsyncClient.from_profile(directory) as operator:
        payer = Signer(payer_key, (await operator.principals.register(payer_key)).id)
        payee = Signer(payee_key, (await operator.principals.register(payee_key)).id)
        unit = (await operator.units.create("OUT-TOKEN", 0, payer.principal)).id
    return Parties(AsyncClient.from_profile(directory, key=payer), payer, payee, unit)


async def spend(parties: Parties, work: SpendingWorkload, *, is_extended: bool) -> SpendingResult:
    """Spends a new budget. Holds are sized at the p95 response length if `is_extended`, and
    otherwise for the worst case.
    """
    till = (await parties.client.accounts.open(parties.unit)).id
    shop = (await parties.client.accounts.open(parties.unit, signer=parties.payee)).id
    await parties.client.units.issue(parties.unit, till, work.budget)
    sizing: Sizing = WorstCase()
    if is_extended:
        past = PastCaptures()
        for length in work.past:
            past.add(shop, _LABEL, length)
        sizing = RollingP95(past, _LABEL, slice_size=SLICE_TOKENS, ahead=0)
    return await Run(work, parties, sizing).spend(till, shop)


async def compare_strategies(directory: Path, seeds: int, streams: int, table: Table) -> bool:
    """Runs every hold sizing strategy for each seed, and returns whether all runs with p95-sized
    holds passed.
    """
    parties = await set_up(directory)
    is_good = True
    async with parties.client:
        for seed in range(1, seeds + 1):
            work = SpendingWorkload(seed, streams)
            extended = await spend(parties, work, is_extended=True)
            worst = await spend(parties, work, is_extended=False)
            is_good = is_good and extended.is_good
            for way, each in (
                ("p95, extended", extended),
                ("worst case", worst),
                ("check, then book (model)", check_then_book(work)),
            ):
                _add(table, seed, way, each)
    return is_good


def _add(table: Table, seed: int, way: str, outcome: SpendingResult) -> None:
    hundredths = outcome.spent * 10_000 // outcome.budget
    table.add_row(
        str(seed),
        way,
        f"{outcome.budget:,}",
        f"{outcome.spent:,}",
        f"{hundredths // 100}.{hundredths % 100:02} %",
        f"{outcome.overspent:,}",
        f"{outcome.streams_refused:,}",
        f"{outcome.streams_cut:,}",
    )


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        description="Test that many concurrent streams can share one budget without overspending."
    )
    parser.add_argument("--seeds", type=int, default=SEEDS)
    parser.add_argument("--streams", type=int, default=STREAMS)
    parser.add_argument("--directory", type=Path, help="directory in which to create the cluster")
    given = parser.parse_args(arguments)
    columns = ("seed", "holds", "budget", "spent", "used", "overspent", "refused", "cut")
    table = Table(*columns, title=f"{given.streams} streams share a budget (output tokens)")
    began = time.monotonic()
    with (
        working_directory("concurrency", given.directory) as directory,
        running_cluster(directory / "cluster", nodes=3) as layout,
    ):
        is_good = run_interruptible(
            compare_strategies(layout.directory, given.seeds, given.streams, table)
        )
    console = Console()
    console.print(table)
    others = Table("published by others", "overspent", "used", "source", title="Elsewhere")
    for row in _OTHERS:
        others.add_row(*row)
    console.print(others)
    verdict = (
        "never overspent, all budgets used"
        if is_good
        else ("FAILED: a budget was overspent, underused or miscounted")
    )
    console.print(f"{verdict}; {time.monotonic() - began:.0f} s")
    return 0 if is_good else 1


if __name__ == "__main__":
    sys.exit(main())
