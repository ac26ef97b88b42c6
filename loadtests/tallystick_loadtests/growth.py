"""Measures whether the ledger stays fast while it grows: millions of accounts, then payments.

    python -m tallystick_loadtests.growth --accounts 10000000 --transfers 20000000

Three nodes get bulk envelopes through the SDK, as many as they answer: accounts are opened, then
every account is paid once, then random accounts pay each other. The table says how fast each part
was, and how long the longest pause between two answers. That is what a checkpoint, a compaction or
the index costs those who wait.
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
from tallystick_cluster.interrupts import run_interruptible
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.population import Plan, fresh_id, sealed
from tallystick_ledger.encoding.bulk import transfers
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES, MAX_RECORDS, NONCE_BYTES, RECORD_BYTES
from tallystick_ledger.records import Account, AccountOperation
from tallystick_ledger.signing.keys import SigningKey
from tallystick_loadtests.catch_up import wait_for_all
from tallystick_loadtests.errors import SetupFailedError
from tallystick_loadtests.machine import git_commit
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.session import running_cluster
from tallystick_loadtests.setup import leader_first, populate
from tallystick_loadtests.usage import Usage
from tallystick_loadtests.work_directory import complaints, working_directory

NODES: Final = 3
# Of one principal; a genesis allows some more.
ACCOUNTS_EACH: Final = 98_280
PAID_ONCE: Final = 1_000_000
PARTS: Final = 10
MS: Final = 1_000.0
GIB: Final = 1 << 30

app = typer.Typer(add_completion=False)


@dataclass(frozen=True, slots=True)
class Part:
    """One line of the table.

    Attributes:
        what: What was sent.
        records: How many.
        per_s: Records answered a second.
        longest_pause_ms: Longest time between two answers.
        node_mib: Memory of the largest node at the end.
        disk_gib: Of node 1 at the end.
    """

    what: str
    records: int
    per_s: float
    longest_pause_ms: float
    node_mib: float
    disk_gib: float


class Traffic:
    """Makes envelopes of 8,190 records, each signed by the next principal."""

    def __init__(self, plan: Plan, accounts: int) -> None:
        self._ledger_id = plan.population.ledger_id
        self._unit: UnitId = plan.unit
        self._parties = plan.population.parties
        self._keys = [SigningKey(party.seed) for party in self._parties]
        self._each = accounts // len(self._parties)
        # Of each principal; the first of all have the money.
        self._accounts = [party.account_ids for party in self._parties]
        self._chance = random.Random(1)  # noqa: S311 - a workload, no secret

    def openings(self) -> Iterator[bytes]:
        """Opens all accounts but the first of each principal."""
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
        """Each account is paid by the first one of its principal."""
        for number, accounts in enumerate(self._accounts):
            for start in range(1, len(accounts), MAX_RECORDS):
                paid = accounts[start : start + MAX_RECORDS]
                amounts = array("Q", [PAID_ONCE]) * len(paid)
                yield self._transfers(number, [accounts[0]] * len(paid), paid, amounts)

    def payments(self, count: int) -> Iterator[bytes]:
        """Random accounts of one principal pay random accounts of all."""
        each = self._each
        for number in range(-(-count // MAX_RECORDS)):
            payer = number % len(self._accounts)
            payers, payees = self._accounts[payer], self._chance.choice(self._accounts)
            places = self._chance.choices(range(each), k=MAX_RECORDS)
            # Never to the same place: both may be accounts of one principal.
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
        return sealed(self._ledger_id, self._keys[number], fresh_id(), records)


class Load:
    """Sends messages to a cluster and watches the answers."""

    def __init__(self, layout: ClusterLayout, client: AsyncClient, screen: Screen) -> None:
        self._layout = layout
        self._client = client
        self._screen = screen
        self._done = 0
        self._refused = False
        self._answered_s = self._pause_s = 0.0

    async def send(self, what: str, records: int, messages: Iterator[bytes]) -> Part:
        """Sends all of them.

        Raises:
            SetupFailedError: A record was refused.
        """
        started_s = time.perf_counter()
        self._answered_s, self._pause_s, self._done = math.inf, 0.0, 0
        with self._screen.progress(what, records) as update:
            async with self._client.stream() as stream:
                for message in messages:
                    answer = await stream.send(message)
                    answer.add_done_callback(self._note)
                    update(self._done)
            update(self._done)
        took_s = time.perf_counter() - started_s
        if self._refused:
            raise SetupFailedError(f"a record of the part {what!r} was refused")
        usage = Usage.of(self._layout)
        memory = max(mib for name, mib in usage.rss_mib.items() if name != "client")
        return Part(
            what,
            self._done,
            round(self._done / took_s, 1),
            round(self._pause_s * MS, 1),
            memory,
            round(usage.disk_bytes / GIB, 2),
        )

    def _note(self, answer: Future[MessageOutcome]) -> None:
        outcome, moment_s = answer.result(), time.perf_counter()
        self._refused |= not outcome.ok
        self._pause_s = max(self._pause_s, moment_s - self._answered_s)
        self._answered_s = moment_s
        self._done += (len(outcome.message) - ENVELOPE_PREFIX_BYTES) // RECORD_BYTES


async def grow(
    layout: ClusterLayout, plan: Plan, accounts: int, count: int, screen: Screen
) -> list[Part]:
    """Opens accounts in a running cluster and lets them pay each other."""
    traffic = Traffic(plan, accounts)
    async with AsyncClient(leader_first(layout), layout.genesis, tls=layout.ca_pem) as client:
        load = Load(layout, client, screen)
        parts = [
            await load.send("accounts", accounts, traffic.openings()),
            await load.send("first payments", accounts, traffic.first_payments()),
        ]
        each = count // PARTS
        payments = [traffic.payments(each) for _ in range(PARTS)]
        return parts + [await load.send("payments", each, messages) for messages in payments]


def measure(directory: Path, accounts: int, count: int, screen: Screen) -> list[Part]:
    """Makes a cluster and grows its ledger.

    Args:
        directory: Where the cluster is made, on a real disk.
        accounts: How many to open.
        count: Payments after that.
        screen: Shows the progress.

    Raises:
        BenchError: Something was refused, or a node stayed behind.
        ClusterError: A node could not be started.
    """
    with running_cluster(directory, nodes=NODES) as layout:
        parties = -(-accounts // ACCOUNTS_EACH)
        plan = populate(layout, parties=parties, accounts_each=1)
        parts = run_interruptible(grow(layout, plan, accounts, count, screen))
        wait_for_all(layout)
    return parts


def _show(parts: list[Part], console: Console) -> None:
    table = Table("sent", box=None)
    for name in ("records", "a second", "longest pause ms", "memory MiB", "disk GiB"):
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
    accounts: Annotated[int, typer.Option(min=100, help="Accounts to open.")] = 1_000_000,
    payments: Annotated[
        int, typer.Option("--transfers", min=PARTS * MAX_RECORDS, help="Transfers after that.")
    ] = 5_000_000,
    given: Annotated[
        Path | None, typer.Option("--dir", help="Where to make the cluster, and keep it.")
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
) -> None:
    """Measure how fast a fresh cluster of three stays while its ledger grows."""
    console = Console(stderr=as_json or not sys.stdout.isatty())
    with complaints("growth"), working_directory("growth", given) as directory:
        parts = measure(directory, accounts, payments, Screen(console))
    if as_json:
        report = {"parts": [asdict(part) for part in parts], "git_commit": git_commit()}
        typer.echo(json.dumps(report))
    else:
        _show(parts, Console())


if __name__ == "__main__":
    app()
