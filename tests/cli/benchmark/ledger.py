"""Builds the benchmark's ledger: one provider's real calls, and a key for each customer."""

import json
import subprocess
import sys
import time
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path

from tests.cluster.market import market

from tallystick import Client, UsageEvent
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.texts.address_book import AccountEntry, UnitEntry, load_book
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_demo.data import TRACE_ROWS, load_usage
from tallystick_ledger.records import Capture, CaptureSource, CardTerms, Reserve, ServedUsage
from tallystick_loadtests.drivers.metered import HOLD_AMOUNT
from tallystick_loadtests.rate_card_setup import INPUT_PRICE, MODEL, OUTPUT_PRICE

TALLYSTICK = Path(sys.executable).with_name("tallystick")
PERIOD_CALLS = 2_000
EVENTS = "provider.events"
FACTS = "benchmark.json"
BATCH_CALLS = 500
HOLD_NS = 3_600 * 10**9  # longer than the build
SOURCE = CaptureSource.PROVIDER_REPORTED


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
    with market(directory, customers, nodes=1, has_mandates=True) as (_, population):
        provider = population.parties[-1]
        with Client.from_profile(directory, key=provider.signer) as client:
            unit = client.units.get(client.accounts.get(provider.accounts).unit)
            since_ns = write_logs(directory, serve(client, population, calls), calls)
        write_profile(directory, population.parties, unit)
        for command in ("principal new treasury", "unit new USD --issuer treasury --exponent 2"):
            subprocess.run([TALLYSTICK, *command.split()], cwd=directory, check=True)
    facts = {"calls": calls, "customers": customers, "symbol": unit.symbol, "since_ns": since_ns}
    (directory / FACTS).write_text(json.dumps(facts))


def meter_events(ledger):
    """Returns a second account of the provider, which has a usage event for every tenth call."""
    if EVENTS not in (book := load_book(ledger.directory)).accounts:
        with Client.from_profile(ledger.directory, key="provider") as client:
            account, now_ns = client.accounts.open(ledger.symbol).id, time.time_ns()
            events = [
                UsageEvent(
                    f"event-{number}",
                    mandate.payer_account,
                    MODEL,
                    {"input": 1 + number % 4_000, "output": 1 + number % 300},
                    now_ns - number,
                    tag=f"job-{number // 5}",
                    mandate=mandate.mandate,
                )
                for number, mandate in zip(range(ledger.calls // 10), cycle(client.mandates()))
            ]
            assert not any(row.error for row in client.payments.meter_many(events, account).rows)
        book.accounts[EVENTS] = AccountEntry(account, ledger.symbol)
        book.save()
    return EVENTS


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


def serve(client, population, calls):
    """Places and captures holds under mandates, in batches. Yields each call's line of the log."""
    *payers, provider = population.parties
    offers, expires_ns = population.offers, time.time_ns() + HOLD_NS
    holds = cycle(
        Reserve(payer.accounts, provider.accounts, HOLD_AMOUNT, expires_ns, terms=terms)
        for payer, mandate in zip(payers, population.mandates, strict=True)
        for terms in [CardTerms(offers.cards, offers.model, mandate=mandate)]
    )
    requests = cycle(
        (each.context_tokens, each.generated_tokens)
        for each in load_usage(TRACE_ROWS)
        if each.tokens
    )
    for _ in range(calls // BATCH_CALLS):
        reserving, capturing = client.draft(), client.draft()
        batch = [(reserving.add_creating(next(holds)), next(requests)) for _ in range(BATCH_CALLS)]
        for hold, counts in batch:
            lines = sorted(each for each in zip(offers.meters, counts, strict=True) if each[1])
            amount = counts[0] * INPUT_PRICE + counts[1] * OUTPUT_PRICE
            usage = ServedUsage(lines=tuple(lines))
            capturing.add(Capture(hold, amount, SOURCE, final=True, usage=usage))
        reserved, captured = (client.submit(each.seal()) for each in (reserving, capturing))
        assert reserved.ok
        assert captured.ok
        for hold, (prompt, output) in batch:
            usage = {"prompt_tokens": prompt, "completion_tokens": output}
            yield {"request_id": hold.hex(), "time": reserved.timestamp_ns, "usage": usage}


def write_logs(directory, lines, calls):
    """Writes the provider's log of all calls and of the last period, and returns its start."""
    period = []
    with (directory / "all.jsonl").open("w") as file:
        for number, line in enumerate(lines):
            print(json.dumps(line), file=file)
            if number >= calls - PERIOD_CALLS:
                period.append(line)
    (directory / "period.jsonl").write_text("".join(f"{json.dumps(x)}\n" for x in period))
    return period[0]["time"]
