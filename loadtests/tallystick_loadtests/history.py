"""Measures history queries on a busy account, and rebuilding the history index.

Usage:

    python -m tallystick_loadtests.history --records 1000000 --json

Three nodes receive bulk envelopes in which every second transfer pays one account, and one in ten
thousand of those comes from one rare payer. The SDK then repeatedly reads pages of that account's
history from the leader over TLS, and checks their record counts. Finally one node is restarted
without its history index. It must rebuild the index from its log and return the same history.
"""

import json
import os
import random
import statistics
import sys
import time
from array import array
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer
from rich.console import Console
from rich.table import Table

from tallystick import AsyncClient, HistoryFilter, RecordPage, Signer, SigningKey
from tallystick_cluster.funded_principals import Party, Population, fresh_id, sign_envelope
from tallystick_cluster.interrupts import run_interruptible
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import kill_node, start_node
from tallystick_ledger.encoding.bulk import transfers
from tallystick_ledger.limits import MAX_RECORDS, NONCE_BYTES
from tallystick_ledger.records import Kind
from tallystick_loadtests.catch_up import wait_for_all
from tallystick_loadtests.errors import BenchError
from tallystick_loadtests.hardware_probes import git_commit
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.session import running_cluster
from tallystick_loadtests.setup import leader_first, populate, submit_messages
from tallystick_loadtests.work_directory import exit_on_error, working_directory
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.storage import Store

ACCOUNTS: Final = 1_000
BUSY, RARE = 0, 1
RARE_EVERY: Final = 10_000
# Records before the transfers: the account's opening and its initial funding.
BEFORE: Final = 2
PAGE: Final = 100
LARGE_PAGE: Final = 1_000
ROUNDS: Final = 21
REBUILT_NODE: Final = 3
NODES: Final = 3
MS: Final = 1_000.0

app = typer.Typer(add_completion=False)


class WrongHistoryError(BenchError):
    """A history query returned the wrong records."""


@dataclass(frozen=True, slots=True)
class QueryLatencies:
    """The latencies of `ROUNDS` runs of one history query, and the records that it returned.

    The median and the maximum exclude the first run.
    """

    records: int
    first_ms: float
    median_ms: float
    max_ms: float


@dataclass(frozen=True, slots=True)
class HistoryResults:
    """The results of the history benchmark. `pages` has the timings, keyed by query name.

    `account_records` are the busy account's, and `ledger_records` all transfers. `walk_s` reads the
    whole history in pages of 1,000. `rebuild_s` is a node's startup without an index, including log
    replay, and `restart_s` with it.
    """

    account_records: int
    ledger_records: int
    pages: dict[str, QueryLatencies]
    walk_s: float
    rebuild_s: float
    restart_s: float
    rebuilt_equals_live: bool
    git_commit: str


@dataclass(slots=True)
class TransferGenerator:
    """Generates transfers, half of which pay one busy account."""

    population: Population
    busy: int = 0
    rare: int = 0
    total: int = 0
    _chance: random.Random = field(default_factory=lambda: random.Random(1))  # noqa: S311

    @property
    def party(self) -> Party:
        """The owner of all accounts."""
        return self.population.parties[0]

    def messages(self, wanted: int, progress: Callable[[int], None]) -> Iterator[bytes]:
        """Yields full envelopes until the busy account has `wanted` transfers."""
        ids = self.party.account_ids
        while self.busy < wanted:
            pairs = [self._pair() for _ in range(MAX_RECORDS)]
            records = transfers(
                b"".join(ids[debit] for debit, _ in pairs),
                b"".join(ids[credit] for _, credit in pairs),
                array("Q", [1]) * MAX_RECORDS,
                os.urandom(NONCE_BYTES * MAX_RECORDS),
            )
            key = SigningKey(self.party.seed)
            yield sign_envelope(self.population.ledger_id, key, fresh_id(), records)
            progress(min(self.busy, wanted))

    def _pair(self) -> tuple[int, int]:
        self.total += 1
        if self.total % 2:
            debit, credit = self._chance.sample(range(RARE + 1, ACCOUNTS), 2)
            return debit, credit
        self.busy += 1
        if self.busy % RARE_EVERY:
            return self._chance.randrange(RARE + 1, ACCOUNTS), BUSY
        self.rare += 1
        return RARE, BUSY


class HistoryReader:
    """Reads the busy account's history through the SDK."""

    def __init__(self, layout: ClusterLayout, traffic: TransferGenerator) -> None:
        self._layout = layout
        self._traffic = traffic
        accounts = traffic.party.account_ids
        self._account, self._rare = accounts[BUSY], accounts[RARE]

    def _client(self, endpoints: Sequence[str]) -> AsyncClient:
        party = self._traffic.party
        signer = Signer(SigningKey(party.seed), party.principal)
        layout = self._layout
        return AsyncClient(endpoints, layout.genesis, tls=layout.ca_pem, signer=signer)

    async def pages(self) -> dict[str, QueryLatencies]:
        """Times several kinds of page queries against the leader.

        Raises:
            WrongHistoryError: A query returned the wrong number of records.
        """
        by_rare = HistoryFilter(counterparty=self._rare)
        # The only ISSUE precedes all transfers, so the match is at the far end of the history.
        issued = HistoryFilter(kinds=(Kind.ISSUE,))
        rare_count = min(PAGE, self._traffic.rare)
        async with self._client(leader_first(self._layout)) as client:
            half = self._traffic.busy // LARGE_PAGE // 2
            middle = (await self._read_all_pages(client, most_pages=half))[1]
            ask = partial(client.history.page, self._account, page_size=PAGE)
            large = partial(ask, page_size=LARGE_PAGE)
            questions = {
                "first page, the newest": (ask, PAGE),
                "last page, the oldest": (partial(ask, oldest_first=True), PAGE),
                "a page in the middle": (partial(ask, page_token=middle), PAGE),
                "first page of 1,000": (large, LARGE_PAGE),
                "by a rare counterparty": (partial(ask, wanted=by_rare), rare_count),
                "by a kind it has once": (partial(ask, wanted=issued), 1),
            }
            return {
                name: await _time_query(name, question, expected)
                for name, (question, expected) in questions.items()
            }

    async def walk(self, endpoints: Sequence[str], *, stale: bool = False) -> list[int]:
        """Reads the whole history and returns its sequence numbers, newest first."""
        async with self._client(endpoints) as client:
            return (await self._read_all_pages(client, stale=stale))[0]

    async def _read_all_pages(
        self, client: AsyncClient, *, most_pages: int = sys.maxsize, stale: bool = False
    ) -> tuple[list[int], bytes]:
        numbers: list[int] = []
        token = b""
        for _ in range(most_pages):
            page = await client.history.page(
                self._account, page_size=LARGE_PAGE, page_token=token, stale=stale
            )
            numbers += [record.sequence for record in page.records]
            token = page.page_token
            if not token:
                break
        return numbers, token


async def _time_query(
    name: str, ask: Callable[..., Awaitable[RecordPage]], expected: int
) -> QueryLatencies:
    """Times a query repeatedly, following page tokens until `expected` records arrive."""
    took_ms = []
    for _ in range(ROUNDS):
        found, token = 0, b""
        started_s = time.perf_counter()
        while True:
            page = await (ask(page_token=token) if token else ask())
            found += len(page.records)
            token = page.page_token
            if found >= expected or not token:
                break
        took_ms.append((time.perf_counter() - started_s) * MS)
        if found != expected:
            raise WrongHistoryError(f"{name}: expected {expected} records, got {found}")
    later = took_ms[1:]
    figures = (took_ms[0], statistics.median(later), max(later))
    return QueryLatencies(expected, *(round(each, 2) for each in figures))


def measure(directory: Path, records: int, screen: Screen) -> HistoryResults:
    """Fills a new cluster, then times history queries and an index rebuild.

    `directory` must be on a real disk. `records` is the number of transfers to the busy account, at
    least 2,000.

    Raises:
        WrongHistoryError: A node returned the wrong history.
        BenchError: A record was rejected, or a node did not catch up.
        ClusterError: A node could not be started.
    """
    with running_cluster(directory, nodes=NODES) as layout:
        plan = populate(layout, parties=1, accounts_each=ACCOUNTS)
        traffic = TransferGenerator(plan.population)
        with screen.progress("settling", records) as update:
            submit_messages(layout, traffic.messages(records, update))
        wait_for_all(layout)
        reader = HistoryReader(layout, traffic)
        pages = run_interruptible(reader.pages())
        started_s = time.perf_counter()
        live = run_interruptible(reader.walk(leader_first(layout)))
        walk_s = time.perf_counter() - started_s
        expected = traffic.busy + BEFORE
        if len(live) != expected or live != sorted(set(live), reverse=True):
            raise WrongHistoryError(
                f"wrong history: expected {expected} distinct records in order, got {len(live)}"
            )
        rebuild_s, restart_s = _start_s(layout, emptied=True), _start_s(layout, emptied=False)
        address = next(n.client for n in layout.nodes if n.raft_id == REBUILT_NODE)
        rebuilt = run_interruptible(reader.walk([address], stale=True))
    return HistoryResults(
        account_records=len(live),
        ledger_records=traffic.total,
        pages=pages,
        walk_s=round(walk_s, 2),
        rebuild_s=round(rebuild_s, 2),
        restart_s=round(restart_s, 2),
        rebuilt_equals_live=rebuilt == live,
        git_commit=git_commit(),
    )


def _start_s(layout: ClusterLayout, *, emptied: bool) -> float:
    """Restarts a node, optionally without its history index, and times its catch-up."""
    kill_node(layout, REBUILT_NODE)
    if emptied:
        directory = layout.node_directory(REBUILT_NODE)
        identity = NodeIdentity.load(directory, REBUILT_NODE)
        store = Store.open(directory / DATABASE_DIRECTORY, identity)
        store.reset_history()
        store.close()
    started_s = time.perf_counter()
    start_node(layout, REBUILT_NODE)
    wait_for_all(layout)
    return time.perf_counter() - started_s


def _print_results(figures: HistoryResults, console: Console) -> None:
    table = Table("page", box=None)
    for name in ("records", "first ms", "median ms", "max ms"):
        table.add_column(name, justify="right")
    for name, timing in figures.pages.items():
        table.add_row(
            name,
            f"{timing.records:,}",
            f"{timing.first_ms:.1f}",
            f"{timing.median_ms:.1f}",
            f"{timing.max_ms:.1f}",
        )
    console.print(table)
    console.print(
        f"a restart takes {figures.restart_s:.1f} s, or {figures.rebuild_s:.1f} s with an index "
        f"rebuild; reading the whole history takes {figures.walk_s:.1f} s"
    )
    same = (
        ("returns the same history")
        if figures.rebuilt_equals_live
        else ("DOES NOT return the same history")
    )
    first = figures.pages["first page, the newest"].median_ms
    console.print(
        f"{figures.account_records:,} of {figures.ledger_records:,} records involve the account; "
        f"its first page takes {first:.1f} ms; the rebuilt index {same}"
    )


@app.command()
def history(
    records: Annotated[
        int, typer.Option(min=2_000, help="Number of transfers that involve the busy account.")
    ] = 1_000_000,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
) -> None:
    """Measure history queries on a busy account, using a new three-node cluster."""
    console = Console(stderr=as_json or not sys.stdout.isatty())
    with exit_on_error("history"), working_directory("history") as directory:
        figures = measure(directory, records, Screen(console))
    if as_json:
        typer.echo(json.dumps(asdict(figures)))
    else:
        _print_results(figures, Console())
    if not figures.rebuilt_equals_live:
        raise typer.Exit(1)


if __name__ == "__main__":
    app()
