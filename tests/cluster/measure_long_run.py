"""Offers metered calls at a fixed rate to three nodes with an archive and `follow --slim`.

    python -m tests.cluster.measure_long_run DIRECTORY --minutes 75 --rate 1500

The leader is killed and a node is replaced in the first half, so that the second shows whether
memory stays flat. loadtests/README.md describes the output.
"""

import argparse
import asyncio
import json
import shutil
import sys
from collections import Counter
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
from tests.client.statements.benchmark import BILL, KEY, provider_driver, run_program
from tests.cluster.long_run_figures import Interval, draw, has_backlog_grown, summarize
from tests.cluster.market import join_a_node, kill_the_leader, market

from tallystick_admin.genesis_parameters import MIN_HOLD_RETENTION_S, GenesisParameters
from tallystick_cluster.interrupts import interrupt_on_signals
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import process_of
from tallystick_loadtests.archive import TALLYSTICK, archiving
from tallystick_loadtests.profiles import CONSUMERS
from tallystick_loadtests.resource_usage import rounded_mib
from tallystick_loadtests.send_schedule import Pacer
from tallystick_node.limits import ARCHIVE_POLL_S

TERMS = GenesisParameters(hold_retention_s=MIN_HOLD_RETENTION_S)
CALLERS = 512
INTERVAL_S = 7  # out of step with the archive's rounds
# Of a new cluster's full speed. Once the archive has an epoch, shared cores saturate at about 0.6
# of that speed, so this leaves nearly half of their capacity for bursts.
STEADY_SHARE = 1 / 3
MIN_FREE_BYTES = 5 * 10**9
# Each with the part of the run that comes before it.
EVENTS = (("kill", kill_the_leader, 0.1), ("join", join_a_node, 0.2))


class Run:
    """The load on one cluster. `programs` has the processes other than nodes, by name."""

    def __init__(self, layout, population, writer):
        self.layout, self.population = layout, population
        self.programs = {"writer": psutil.Process(writer.pid), "load": psutil.Process()}
        self._drivers = []
        self._running_event = self._latest_event = ""  # the latter since the last interval

    @contextmanager
    def following(self):
        provider_driver(self.layout, self.population, CALLERS)  # saves the key
        account = self.population.parties[-1].account_ids[0]
        command = [TALLYSTICK, "follow", "--slim", "-a", account.hex(), "-k", KEY]
        with psutil.Popen(command, cwd=self.layout.directory) as self.programs["follow"]:
            try:
                yield
            finally:
                self.programs["follow"].terminate()

    async def saturating_rate(self, seconds):
        driver = self._new_driver()
        await driver.run(Pacer(seconds=seconds))
        return driver.outcome.ok_records / driver.outcome.elapsed_s

    async def offer(self, rate, seconds, on_interval):
        """Raises WrongMoneyError unless the provider has earned the cost of the served calls."""
        driver, pacer = self._new_driver(), Pacer(seconds=seconds, interval_s=1 / rate)
        pacer.start()
        load = asyncio.create_task(driver.run(pacer))
        disturbing = asyncio.create_task(self._disturb(pacer))
        while not load.done():
            await asyncio.wait([load], timeout=INTERVAL_S)
            # Counted first, because the driver goes on while the memory is read.
            outcome, end_s = driver.outcome, pacer.elapsed_s
            latencies_ms = Counter(map(round, outcome.latencies_ms))
            del outcome.latencies_ms[:], outcome.ids[:]  # or the load's own memory would grow
            due = int(rate * min(end_s, seconds))
            backlog = max(0, due - outcome.ok_records - outcome.refused)
            event, self._latest_event = self._latest_event, self._running_event
            memory_mib = await asyncio.to_thread(self._memory_mib)
            on_interval(Interval(end_s, latencies_ms, backlog, memory_mib, event))
            if shutil.disk_usage(self.layout.directory).free < MIN_FREE_BYTES:
                sys.exit("The disk is nearly full.")
            if end_s > seconds and backlog > rate * INTERVAL_S:
                pacer.seconds = 0  # drops the overdue calls
        await asyncio.gather(load, disturbing)

    def check_money(self):
        """Prints the calls and their bill, and returns whether all were served and billed."""
        served = sum(each.outcome.ok_records for each in self._drivers)
        failed = sum(each.outcome.refused for each in self._drivers)
        earned = sum(each.earned for each in self._drivers)
        bills = json.loads(run_program(self.layout, sys.prefix, *BILL)[0])["bills"]
        charges, total = (sum(int(each[name]) for each in bills) for name in ("charges", "total"))
        print(f"{served:,} calls were paid once, for {earned:,} minor units. {failed:,} failed.")
        print(f"The bill has {charges:,} calls, for {total:,} minor units.")
        return (charges, total, failed) == (served, earned, 0)

    def _new_driver(self):
        self._drivers.append(provider_driver(self.layout, self.population, CALLERS))
        return self._drivers[-1]

    async def _disturb(self, pacer):
        for name, cause, share in EVENTS:
            await asyncio.sleep(pacer.seconds * share - pacer.elapsed_s)
            self._running_event = self._latest_event = name
            began_s = pacer.elapsed_s
            await asyncio.to_thread(cause, self.layout)
            self._running_event = ""
            print(f"The {name} took {pacer.elapsed_s - began_s:.0f} s.")

    def _memory_mib(self):
        layout, sizes = ClusterLayout.open(self.layout.directory), {}
        nodes = {f"node{each.raft_id}": process_of(layout, each.raft_id) for each in layout.nodes}
        for name, process in (nodes | self.programs).items():
            with suppress(psutil.Error):  # it has just been killed
                if process is not None:
                    sizes[name] = rounded_mib(process)
        return sizes


def measure(run, directory, seconds, rate):
    """Returns whether the run has passed."""
    if rate is None:
        full_speed = asyncio.run(run.saturating_rate(min(60, seconds / 3)))
        rate = round(full_speed * STEADY_SHARE)
        print(f"At full speed, the new cluster serves {full_speed:,.0f} calls a second.")
    print(f"Offering {rate:,} calls a second.", flush=True)
    intervals = []

    def note(interval):
        intervals.append(interval)
        print(interval, flush=True)
        with (directory / "intervals.jsonl").open("a") as file:
            print(json.dumps(vars(interval)), file=file)

    asyncio.run(run.offer(rate, seconds, note))
    print(*summarize(intervals, rate), sep="\n")
    draw(intervals, rate, directory / "long-run.svg")
    return run.check_money() and not has_backlog_grown(intervals, rate)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=lambda text: Path(text).absolute())
    parser.add_argument("--minutes", type=float, default=75)
    parser.add_argument("--rate", type=int, help="calls a second; default: a third of full speed")
    parser.add_argument("--consumers", type=int, default=CONSUMERS)
    options = parser.parse_args()
    options.directory.mkdir(parents=True)
    cluster = market(options.directory / "ledger", options.consumers, 3, TERMS, has_mandates=True)
    with (
        cluster as (layout, population),
        archiving(layout, options.directory / "archive", ARCHIVE_POLL_S) as writer,
    ):
        run = Run(layout, population, writer)
        with run.following():
            has_passed = measure(run, options.directory, options.minutes * 60, options.rate)
    sys.exit(0 if has_passed else 1)


if __name__ == "__main__":
    with interrupt_on_signals():
        main()
