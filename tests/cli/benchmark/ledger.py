"""Builds the benchmark's ledger: one provider's real calls, and a key for each customer."""

import asyncio
import json
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.client.statements.benchmark import provider_driver
from tests.cluster.market import market

from tallystick import Client, HistoryFilter, Kind, NameKind
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.texts.address_book import AccountEntry, UnitEntry, load_book
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_loadtests.rate_card_setup import INPUT_PRICE, OUTPUT_PRICE
from tallystick_loadtests.send_schedule import Pacer

TALLYSTICK = Path(sys.executable).with_name("tallystick")
PERIOD_CALLS = 2_000
FACTS = "benchmark.json"
CALLERS = 1_024


@dataclass(frozen=True)
class Ledger:
    """`since_ns` starts the period of the last calls, which `period.jsonl` logs."""

    directory: Path
    calls: int
    customers: int
    symbol: str
    since_ns: int

    def account(self, owner):
        return f"{owner}.{self.symbol.lower()}"


@contextmanager
def prepared(directory, calls):
    """Runs the ledger in a directory, after building it if necessary."""
    if not directory.exists():
        build(directory, calls)
    layout = ClusterLayout.open(directory)
    start_all(layout, 600)
    try:
        yield Ledger(directory, **json.loads((directory / FACTS).read_text()))
    finally:
        stop_nodes(layout)


def build(directory, calls):
    customers = min(1_100, calls * 11 // 2_000)
    with market(directory, customers, nodes=1, has_mandates=True) as (layout, population):
        driver = provider_driver(layout, population, CALLERS)
        asyncio.run(driver.run(Pacer(seconds=86_400, limit=calls)))
        provider = population.parties[-1]
        with Client.from_profile(directory, key=provider.signer) as client:
            unit = client.units.get(client.accounts.get(provider.accounts).unit)
            since_ns = write_logs(client, provider.accounts, directory, calls)
        write_profile(directory, population.parties, unit)
        for command in ("principal new treasury", "unit new USD --issuer treasury --exponent 2"):
            subprocess.run([TALLYSTICK, *command.split()], cwd=directory, check=True)
    facts = {"calls": calls, "customers": customers, "symbol": unit.symbol, "since_ns": since_ns}
    (directory / FACTS).write_text(json.dumps(facts))


def write_profile(directory, parties, unit):
    book = load_book(directory)
    book.units[unit.symbol] = UnitEntry(unit.unit, unit.exponent)
    names = [*(f"customer-{number}" for number in range(len(parties) - 1)), "provider"]
    for name, party in zip(names, parties, strict=True):
        key_file = new_key_file(party.seed, name, party.principal)
        write_key_file(directory / "keys" / f"{name}.key", key_file)
        book.principals[name] = party.principal
        book.accounts[f"{name}.{unit.symbol.lower()}"] = AccountEntry(party.accounts, unit.symbol)
    book.save()


def write_logs(client, account, directory, calls):
    """Writes the provider's log of all calls and of the last period, and returns its start."""
    wanted = HistoryFilter((Kind.RESERVE, Kind.CAPTURE))
    meters = {each.text: each.id for each in client.names(NameKind.METER)}
    started, count, since_ns = {}, 0, 0
    entries = client.history(
        account, wanted=wanted, oldest_first=True, page_size=1_000, with_conts=True
    )
    with (
        (directory / "all.jsonl").open("w") as whole,
        (directory / "period.jsonl").open("w") as last,
    ):
        for entry in entries:
            if entry.kind is Kind.RESERVE:
                started[entry.made], count = entry.timestamp_ns, count + 1
                if count == calls - PERIOD_CALLS + 1:
                    since_ns = entry.timestamp_ns
                continue
            capture = entry.record
            used, at_ns = dict(capture.usage.lines), started.pop(capture.hold)
            prompt, output = used.get(meters["input"], 0), used.get(meters["output"], 0)
            assert capture.amount == prompt * INPUT_PRICE + output * OUTPUT_PRICE
            usage = {"prompt_tokens": prompt, "completion_tokens": output}
            line = {"request_id": capture.hold.hex(), "time": at_ns, "status": 200, "usage": usage}
            for file in (whole, last) if 0 < since_ns <= at_ns else (whole,):
                print(json.dumps(line), file=file)
    return since_ns
