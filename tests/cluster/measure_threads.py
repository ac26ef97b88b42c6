"""Measures each program's processor time for a call, and calculates its rate on its own machine.

    python -m tests.cluster.measure_threads DIRECTORY

Three nodes with an archive, its writer and `follow --slim` first take `--prefill` calls, and then
each profile in turn. A measurement ends once all of them have finished their background work.
docs/operations/capacity.md has the results, and says what the calculation leaves out.
"""

import argparse
import os
import time
from dataclasses import dataclass, replace
from pathlib import Path

import psutil
from rich.console import Console
from tests.cluster.market import market
from tests.cluster.measure_long_run import TERMS, Run

from tallystick_cluster.interrupts import interrupt_on_signals
from tallystick_cluster.manage import process_of
from tallystick_loadtests.archive import archiving
from tallystick_loadtests.errors import InvalidRunError
from tallystick_loadtests.profiles import CONSUMERS, Profile
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.report import require_valid
from tallystick_loadtests.resource_usage import busiest_thread_s, cpu_seconds, thread_seconds
from tallystick_loadtests.scaling.calls import call_envelopes
from tallystick_loadtests.session import Session
from tallystick_loadtests.setup import pack_messages, submit_messages
from tallystick_loadtests.signing import Signers
from tallystick_node.limits import ARCHIVE_POLL_S

PROFILES = Profile.MANDATES, Profile.METERED, Profile.UNBATCHED
SAFETY_FACTOR = 2
SAMPLE_S = 2
# Processor time in a sample. Even an idle writer verifies up to 16 MiB of log in each round.
MAX_IDLE_USE_S = 0.5
HEADER = "Part", "Profile", "Process, µs", "Busiest thread, µs", "Limit", "Plan with"


@dataclass(frozen=True)
class Cost:
    """A program's processor time for each call. Without `thread_s`, its threads take turns."""

    part: str
    process_s: float
    thread_s: float | None = None

    def row(self, profile):
        limit = 1 / (self.thread_s or self.process_s)
        times = (f"{1e6 * each:.0f}" if each else "" for each in (self.process_s, self.thread_s))
        rates = (f"{float(f'{each:.2g}'):,.0f}" for each in (limit, limit / SAFETY_FACTOR))
        return self.part, profile, *times, *rates


def wait_until_idle(processes, idle_s):
    """Returns once no process has been busy for `idle_s`."""
    used_s, busy_at = [*map(cpu_seconds, processes)], time.monotonic()
    while time.monotonic() < busy_at + idle_s:
        time.sleep(SAMPLE_S)
        before_s, used_s = used_s, [*map(cpu_seconds, processes)]
        if any(now - then > MAX_IDLE_USE_S for now, then in zip(used_s, before_s, strict=True)):
            busy_at = time.monotonic()


def measure(session, processes, seconds, idle_s):
    """Runs the session's profile, and returns the costs of its calls."""
    before_s = {name: cpu_seconds(each) for name, each in processes.items()}
    step = session.step(seconds)
    require_valid(step.outcome)
    if step.after.leader != step.before.leader:
        raise InvalidRunError("invalid run: the leader changed")
    wait_until_idle(processes.values(), idle_s)
    leader, calls = step.before.leader, step.outcome.ok_records
    used_s = {name: cpu_seconds(each) - before_s[name] for name, each in processes.items()}
    thread_s = busiest_thread_s(thread_seconds(processes[leader]), step.before.leader_threads_s)
    costs = [
        Cost("leader", used_s[leader] / calls, thread_s / calls),
        Cost("writer", used_s["writer"] / calls),
        Cost("follow --slim", used_s["follow"] / calls),
    ]
    if session.profile is not Profile.UNBATCHED:  # whose calls are signed in advance
        client_s = step.after.cpu_s["client"] - step.before.cpu_s["client"]
        costs.append(Cost("SDK process", client_s / calls))
    print(f"{session.profile}: {calls:,} calls, load average {os.getloadavg()[0]:.1f}", flush=True)
    return costs


def measure_profiles(run, options):
    """Returns the rows of the table."""
    layout, population, rows = run.layout, run.population, []
    processes = {f"node{x.raft_id}": process_of(layout, x.raft_id) for x in layout.nodes}
    processes |= {name: psutil.Process(run.programs[name].pid) for name in ("writer", "follow")}
    calls = call_envelopes(population, population.parties[-1].account_ids[0], options.prefill)
    submit_messages(layout, pack_messages(calls))
    wait_until_idle(processes.values(), options.every + 1)
    with Signers() as signers:
        for profile in PROFILES:
            payers = population if profile is Profile.MANDATES else replace(population, mandates=())
            session = Session(layout, profile, payers, signers, Screen(Console(quiet=True)))
            costs = measure(session, processes, options.seconds, options.every + 1)
            rows += [each.row(profile) for each in costs]
    return rows


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=lambda text: Path(text).absolute())
    parser.add_argument("--seconds", type=float, default=20, help="of each profile's load")
    parser.add_argument("--prefill", type=int, default=1_000_000, help="calls before the first")
    parser.add_argument("--consumers", type=int, default=CONSUMERS)
    parser.add_argument(
        "--every", type=float, default=ARCHIVE_POLL_S, help="seconds between the writer's rounds"
    )
    options = parser.parse_args(arguments)
    options.directory.mkdir(parents=True)
    cluster = market(options.directory / "ledger", options.consumers, 3, TERMS, has_mandates=True)
    with (
        cluster as (layout, population),
        archiving(layout, options.directory / "archive", options.every) as writer,
    ):
        run = Run(layout, population, writer)
        with run.following():
            rows = measure_profiles(run, options)
    for row in (HEADER, ["---"] * len(HEADER), *sorted(rows, key=lambda each: each[0])):
        print("|", " | ".join(row), "|")


if __name__ == "__main__":
    with interrupt_on_signals():
        main()
