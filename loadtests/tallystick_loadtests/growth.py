"""Measures throughput, memory and disk use while the ledger grows.

Usage:

    python -m tallystick_loadtests.growth --accounts 10000000 --transfers 20000000

The test sends bulk envelopes to three nodes through the SDK as fast as possible. It opens the
accounts, funds each once, and then makes random transfers between them. It reports each phase's
throughput and its longest gap between responses, which shows the cost of snapshots, compaction and
indexing.
"""

import json
import math
import os
import random
import sys
import time
from array import array
from asyncio import Future
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Annotated, Final

import typer
from rich.console import Console
from rich.table import Table

from tallystick import AsyncClient, MessageOutcome
from tallystick_cluster.funded_principals import Plan, fresh_id, sign_envelope
from tallystick_cluster.interrupts import run_interruptible
from tallystick_cluster.layout import ClusterLayout
from tallystick_ledger.encoding.bulk import transfers
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES, MAX_RECORDS, NONCE_BYTES, RECORD_BYTES
from tallystick_ledger.records import Account, AccountOperation
from tallystick_ledger.signing.keys import SigningKey
from tallystick_loadtests.catch_up import wait_for_all
from tallystick_loadtests.errors import SetupFailedError
from tallystick_loadtests.hardware_probes import git_commit
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.resource_usage import Usage
from tallystick_loadtests.session import running_cluster
from tallystick_loadtests.setup import leader_first, populate
from tallystick_loadtests.work_directory import exit_on_error, working_directory

NODES: Final = 3
# Accounts per principal, slightly below the default quota.
ACCOUNTS_EACH: Final = 98_280
PAID_ONCE: Final = 1_000_000
PARTS: Final = 10
MS: Final = 1_000.0
GIB: Final = 1 << 30

app = typer.Typer(add_completion=False)


@dataclass(frozen=True, slots=True)
class PhaseMeasurements:
    """The measurements of one phase of the growth test. `what` names the phase, and `per_s` is
    completed records per second.

    The pause is between two responses. `node_mib` is the largest node's memory and `disk_gib` node
    1's disk use, at the end of the phase.
    """

    what: str
    records: int
    per_s: float
    longest_pause_ms: float
    node_mib: float
    disk_gib: float


class GrowthTraffic:
    def __init__(self, plan: Plan, accounts: int) -> None:
        self._ledger_id = plan.population.ledger_id
        self._unit: UnitId = plan.unit
        self._parties = plan.population.parties
        self._keys = [SigningKey(party.seed) for party in self._parties]
        self._each = accounts // len(self._parties)
        # The accounts of each principal. The first one holds the initial funds.
        self._accounts = [party.account_ids for party in self._parties]
        self._chance = random.Random(1)  # noqa: S311 - not a secret

    def openings(self) -> Iterator[bytes]:
        """Yields envelopes that open all accounts except each principal's first."""
        record = Account(operation=AccountOperation.OPEN, unit=self._unit)
        head = record.encode(os.urandom(NONCE_BYTES))[:-NONCE_BYTES]
        for number, party in enumerate(self._parties):
            left = self._each - 1
            while left > 0:
                count = min(left, MAX_RECORDS)
                left -= count
                nonces = os.urandom(NONCE_BYTES * count)
                records = b"".join(
                    [
                        head + nonces[at : at + NONCE_BYTES]
                        for at in range(0, len(nonces), NONCE_BYTES)
                    ]
                )
                draft = party.draft(self._ledger_id)
                draft.add_encoded(records)
                self._accounts[number] += [AccountId(draft.id_at(at)) for at in range(count)]
                yield draft.seal().envelope

    def first_payments(self) -> Iterator[bytes]:
        """Yields envelopes that fund each new account from its owner's first account."""
        for number, accounts in enumerate(self._accounts):
            for start in range(1, len(accounts), MAX_RECORDS):
                paid = accounts[start : start + MAX_RECORDS]
                amounts = array("Q", [PAID_ONCE]) * len(paid)
                yield self._transfers(number, [accounts[0]] * len(paid), paid, amounts)

    def payments(self, count: int) -> Iterator[bytes]:
        """Yields full envelopes with at least `count` random transfers in total."""
        each = self._each
        for number in range(-(-count // MAX_RECORDS)):
            payer = number % len(self._accounts)
            payers, payees = self._accounts[payer], self._chance.choice(self._accounts)
            places = self._chance.choices(range(each), k=MAX_RECORDS)
            # A non-zero offset avoids self-transfers when payer and payee are the same principal.
            steps = self._chance.choices(range(1, each), k=MAX_RECORDS)
            debits = [payers[place] for place in places]
            credited = [
                payees[(place + step) % each] for place, step in zip(places, steps, strict=True)
            ]
            yield self._transfers(payer, debits, credited, array("Q", [1]) * MAX_RECORDS)

    def _transfers(
        self, number: int, debits: Iterable[bytes], credited: Iterable[bytes], amounts: "array[int]"
    ) -> bytes:
        nonces = os.urandom(NONCE_BYTES * len(amounts))
        records = transfers(b"".join(debits), b"".join(credited), amounts, nonces)
        return sign_envelope(self._ledger_id, self._keys[number], fresh_id(), records)


class Load:
    def __init__(self, layout: ClusterLayout, client: AsyncClient, screen: Screen) -> None:
        self._layout = layout
        self._client = client
        self._screen = screen
        self._done = 0
        self._refused = False
        self._answered_s = self._pause_s = 0.0

    async def send(self, what: str, records: int, messages: Iterator[bytes]) -> PhaseMeasurements:
        """Sends one phase's messages and returns its throughput and resource use.

        Raises:
            SetupFailedError: A record was rejected.
        """
        started_s = time.perf_counter()
        self._answered_s, self._pause_s, self._done = math.inf, 0.0, 0
        with self._screen.progress(what, records) as update:
            async with self._client.stream() as stream:
                for message in messages:
                    answer = await stream.send(message)
                    answer.add_done_callback(self._record_response)
                    update(self._done)
            update(self._done)
        took_s = time.perf_counter() - started_s
        if self._refused:
            raise SetupFailedError(f"a record was rejected in the benchmark phase {what!r}")
        usage = Usage.of(self._layout)
        memory = max(mib for name, mib in usage.rss_mib.items() if name != "client")
        return PhaseMeasurements(
            what,
            self._done,
            round(self._done / took_s, 1),
            round(self._pause_s * MS, 1),
            memory,
            round(usage.disk_bytes / GIB, 2),
        )

    def _record_response(self, answer: Future[MessageOutcome]) -> None:
        outcome, moment_s = answer.result(), time.perf_counter()
        self._refused |= not outcome.ok
        self._pause_s = max(self._pause_s, moment_s - self._answered_s)
        self._answered_s = moment_s
        self._done += (len(outcome.message) - ENVELOPE_PREFIX_BYTES) // RECORD_BYTES


async def grow(
    layout: ClusterLayout, plan: Plan, accounts: int, count: int, screen: Screen
) -> list[PhaseMeasurements]:
    """Opens and funds the accounts, then sends `count` transfers in ten phases."""
    traffic = GrowthTraffic(plan, accounts)
    async with AsyncClient(leader_first(layout), layout.genesis, tls=layout.ca_pem) as client:
        load = Load(layout, client, screen)
        parts = [
            await load.send("accounts", accounts, traffic.openings()),
            await load.send("first payments", accounts, traffic.first_payments()),
        ]
        each = count // PARTS
        payments = [traffic.payments(each) for _ in range(PARTS)]
        return parts + [await load.send("payments", each, messages) for messages in payments]


def measure(directory: Path, accounts: int, count: int, screen: Screen) -> list[PhaseMeasurements]:
    """Runs the growth test on a new three-node cluster.

    `directory` must be on a real disk. `count` is the number of random transfers.

    Raises:
        BenchError: A record was rejected, or a node did not catch up.
        ClusterError: A node could not be started.
    """
    with running_cluster(directory, nodes=NODES) as layout:
        parties = -(-accounts // ACCOUNTS_EACH)
        plan = populate(layout, parties=parties, accounts_each=1)
        parts = run_interruptible(grow(layout, plan, accounts, count, screen))
        wait_for_all(layout)
    return parts


def _print_results(parts: list[PhaseMeasurements], console: Console) -> None:
    table = Table("sent", box=None)
    for name in ("records", "per second", "longest pause ms", "memory MiB", "disk GiB"):
        table.add_column(name, justify="right")
    for part in parts:
        table.add_row(
            part.what,
            f"{part.records:,}",
            f"{part.per_s:,.0f}",
            f"{part.longest_pause_ms:,.0f}",
            f"{part.node_mib:,.0f}",
            f"{part.disk_gib:,.1f}",
        )
    console.print(table)


@app.command()
def growth(
    accounts: Annotated[int, typer.Option(min=100, help="Number of accounts to open.")] = 1_000_000,
    payments: Annotated[
        int,
        typer.Option(
            "--transfers",
            min=PARTS * MAX_RECORDS,
            help="Number of random transfers to send after the accounts are funded.",
        ),
    ] = 5_000_000,
    given: Annotated[
        Path | None,
        typer.Option(
            "--dir", help="Directory in which to create the cluster. It is kept after the run."
        ),
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
) -> None:
    """Measure throughput, memory and disk use of three nodes as their ledger grows."""
    console = Console(stderr=as_json or not sys.stdout.isatty())
    with exit_on_error("growth"), working_directory("growth", given) as directory:
        parts = measure(directory, accounts, payments, Screen(console))
    if as_json:
        report = {"parts": [asdict(part) for part in parts], "git_commit": git_commit()}
        typer.echo(json.dumps(report))
    else:
        _print_results(parts, Console())


if __name__ == "__main__":
    app()
