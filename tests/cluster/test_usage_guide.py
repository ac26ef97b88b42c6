"""Follows "Sell GPU time and other usage" on three nodes."""

import json
import os
import random
import re
import shutil
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest
from tests.cluster.user_directory import cluster_directory
from tests.earlier_clock import behind_ns
from tests.manual import DOCS, FENCE

from tallystick import Client

__all__ = ["behind_ns", "cluster_directory"]  # fixtures
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(1_800)]

EXAMPLE = DOCS / "examples/gpu_cloud"
PAGE = (DOCS / "guides/usage-events.md").read_text(encoding="utf-8")
SET_UP, PUBLISH, *LATER = [text for kind, text in FENCE.findall(PAGE) if kind == "sh"]
USD, CENT, S = 10**9, 10**7, 10**9


@pytest.fixture
def sh(tmp_path, monkeypatch):
    """Runs a script in a copy of the example, and returns its output."""
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("SHELLOPTS", "nounset:pipefail")

    def run_command(command):
        # With `exec`, the fork server can start it.
        return subprocess.check_output(["bash", "-c", f"exec {command}"], text=True)

    def run(script):
        script = script.replace("cluster up", "cluster up --timeout-s 200")
        return "".join(map(run_command, script.replace("|\n", "|").splitlines()))

    return run


def balances(*names):
    with Client.from_profile(key="cloud") as client:
        return [row.balance for row in client.accounts.get_many(names)]


def test_the_page_is_short_and_shows_the_files():
    assert len(PAGE.split()) <= 1_200
    for name in ("worker.py", "prices.csv"):
        assert (EXAMPLE / name).read_text() in PAGE


@pytest.mark.thorough
def test_the_guide_leads_from_a_file_of_customers_to_their_bills(sh, behind_ns):
    assert "3 customers, 114.85 USD" in sh(SET_UP)
    publish, wait_s = PUBLISH.split("sleep")
    assert "3.17 USD for 3,600" in sh(publish)
    behind_ns[0] -= int(wait_s) * S
    charge, top_up, ticket, refund, bills = LATER
    assert re.findall("Stop the jobs of (.*)", sh(charge)) == ["bob.usd", "carol.usd"]
    assert [json.loads(Path(f"{x}.jsonl").read_text())["id"] for x in ("retry", "failed")] == [
        "e4",
        "e5",
    ]
    sh(top_up)
    expected = [11_583 * CENT, -1_149 * CENT, 3_660 * CENT]
    assert balances("ann.usd", "bob.usd", "carol.usd") == expected
    assert "2 records" in sh(ticket)
    assert "you sold 73.91 USD" in sh(bills)
    assert "gpu_second" in Path("bills/invoice.csv").read_text()

    sh(refund * 2 + "python worker.py < events.jsonl")
    assert balances("ann.usd") == [120 * USD]
    sh("python sums.py < events.jsonl\n" * 2)  # the page warns that this charges them again
    assert balances("ann.usd") == [11_583 * CENT]
    readme = (DOCS / "../README.md").read_text(encoding="utf-8")
    Path("readme.py").write_text(next(x for kind, x in FENCE.findall(readme) if kind == "python"))
    first, second = sh("python readme.py").splitlines()
    assert (first, balances("ann.usd")) == (second, [11_266 * CENT])


# By model: the meter, a step of it, and that step's price in cents before and after the change.
STEPS = {
    "h100": ("gpu_second", 3_600, 317, 360),
    "storage": ("gb_hour", 730, 10, 12),
    "network": ("mb_out", 1_000, 9, 8),
}


def publish_price_change(sh):
    """Publishes two cards, five seconds apart, and returns the time of the change."""
    starts = []
    for column in (0, 1):
        rows = (f"{x},{y},{cents[column] / 100},{per}" for x, (y, per, *cents) in STEPS.items())
        Path("prices.csv").write_text("\n".join(["model,meter,price,per", *rows]))
        publish = (
            f"tallystick card publish --from prices.csv --provider cloud --in {70 + 5 * column}"
        )
        starts += [json.loads(sh(f"{publish} -k cloud --json"))["cards"][0]["effective_from_ns"]]
    return starts[1]


def make_events(count, customers, change_ns):
    """Returns the events, and each customer's cost in cents and its quantities."""
    generator, events, cents, used = random.Random(1), [], Counter(), Counter()
    for number in range(count):
        customer, model = generator.choice(customers), generator.choice([*STEPS])
        meter, step, before, after = STEPS[model]
        steps, at_ns = generator.randint(1, 3), change_ns + generator.randint(-4 * S, 4 * S)
        at_ns = change_ns - number if number < 2 else at_ns  # both sides of the boundary
        cents[customer] += steps * (before if at_ns < change_ns else after)
        used[customer, meter] += steps * step
        fields = {"id": f"e{number}", "customer": customer, "job": f"job-{number // 20}"}
        events.append(fields | {"model": model, "usage": {meter: steps * step}, "ns": at_ns})
    return events, cents, used


def work(deliveries, interrupt=None):
    """Runs the worker, and returns the deliveries that it has not acknowledged.

    `interrupt` is called with the process while the third batch is being charged.
    """
    Path("queue.jsonl").write_text("".join(f"{json.dumps(each)}\n" for each in deliveries))
    command, handled = [sys.executable, "worker.py"], 0
    with (
        Path("queue.jsonl").open() as queue,
        subprocess.Popen(command, stdin=queue, stdout=subprocess.PIPE, text=True) as worker,
        Client.from_profile(key="cloud") as client,
    ):
        for batch, line in enumerate(worker.stdout, start=1):
            handled += int(line.removeprefix("Handled"))
            if batch == 2 and interrupt:
                earned = client.accounts.balance("revenue")
                while client.accounts.balance("revenue") == earned:
                    assert worker.poll() is None
                interrupt(worker)
    retry = Path("retry.jsonl")
    again = [*map(json.loads, retry.read_text().splitlines())] if retry.exists() else []
    retry.unlink(missing_ok=True)
    return deliveries[handled:] + again


@pytest.mark.extended
def test_every_event_is_charged_once_through_a_price_change_and_kills(sh):
    customers = [f"c{number}" for number in range(200)]
    Path("customers.csv").write_text("id,balance\n" + "".join(f"{x},9000\n" for x in customers))
    sh(SET_UP)
    change_ns = publish_price_change(sh)
    events, cents, used = make_events(100_000, customers, change_ns)
    deliveries = events * 2
    random.Random(2).shuffle(deliveries)
    time.sleep(max(0, change_ns + 4 * S - time.time_ns()) / S)

    def kill_leader(_worker):
        with Client.from_profile() as client:
            sh(f"tallystick cluster kill --node {client.status(linearizable=True).leader_raft_id}")

    deliveries = work(deliveries, subprocess.Popen.kill)
    assert len(deliveries) > 150_000
    deliveries = work(deliveries, kill_leader)
    for _ in range(3):
        deliveries = deliveries and work(deliveries)
    assert (deliveries, Path("failed.jsonl").exists()) == ([], False)

    expected = [9_000 * USD - cents[each] * CENT for each in customers]
    assert balances(*(f"{each}.usd" for each in customers)) == expected
    assert balances("revenue") == [cents.total() * CENT]
    bills = json.loads(sh("tallystick bill --from 2020-01-01 -k cloud --json"))
    billed = {x["customer"].removesuffix(".usd"): x for x in bills["bills"]}
    assert {x: int(billed[x]["total"]) for x in billed} == {x: cents[x] * CENT for x in customers}
    assert sum(x["charges"] for x in billed.values()) == len(events)
    assert used == {
        (name, meter): int(count)
        for name, bill in billed.items()
        for model in bill["models"]
        for meter, count in model["used"].items()
    }
