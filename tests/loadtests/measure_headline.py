"""Measures the headline table of docs/benchmarks.md in one run, and prints it as Markdown.

    make headline

Each figure is the median of three runs, which alternate with those of its peer.
"""

import sys
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import typer
from rich.console import Console

from tallystick_loadtests.baselines.baseline_interface import BaselineName
from tallystick_loadtests.baselines.comparison import PEERS, compare
from tallystick_loadtests.hardware_probes import processor
from tallystick_loadtests.profiles import Profile
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.report import make_report
from tallystick_loadtests.session import Session, Settings
from tallystick_loadtests.work_directory import exit_on_error, working_directory

RUNS = 3
ETCD, POSTGRES = BaselineName.ETCD, BaselineName.POSTGRES
# The profile, its load, its peer, and the seconds of a run. A burst must end within its quota.
ROWS = (
    (Profile.METERED, "Holds with priced captures, 64 callers", None, 6),
    (Profile.MANDATES, "The same under mandates, 512 callers", None, 6),
    (Profile.UNBATCHED, "Each hold and capture in its own message, 128 connections", None, 6),
    (Profile.CLIENTS_UNARY, "Pre-signed transfers over 64 gRPC connections", ETCD, 3),
    (Profile.LONE, "One transfer at a time", ETCD, 3),
    (Profile.BALANCES, "Reads of a balance, 64 clients", ETCD, 3),
    (Profile.HISTORY, "Pages of 100 records, 64 clients", ETCD, 3),
    (Profile.CALLERS, "A burst: 64 callers of one client, each transfer signed", ETCD, 3),
    (Profile.BULK, "A burst: pre-signed transfers, 8,190 in each envelope", POSTGRES, 3),
)


def measure_alone(settings, directory, screen):
    """Returns the median rate of several runs on one cluster, whose rate card takes a minute."""
    with (
        TemporaryDirectory(dir=directory) as place,
        Session.open(Path(place), settings.nodes, settings.profile, screen) as session,
    ):
        machine = session.machine()
        steps = [session.step(settings.seconds, None) for _ in range(RUNS)]
        session.stop()
        reports = [make_report(settings, session, step, machine) for step in steps]
    if lost := max(each.lost for each in reports):
        sys.exit(f"{lost} acknowledged envelopes were lost")
    return median(each.transfers_per_s for each in reports)


def measure(settings, peer, directory, screen):
    """Returns the median rate, and its ratio to the peer's as text."""
    if peer is None:
        return measure_alone(settings, directory, screen), ""
    found = compare([peer], settings.profile, directory, screen, settings=settings, pairs=RUNS)
    (comparison,) = found.comparisons
    ledger, ratio = (comparison.medians[each].transfers_per_s for each in ("ledger", "ratio"))
    return ledger, f"{ratio:.2f} times {comparison.beside} "


def main():
    screen = Screen(Console(stderr=True))
    lines = ["| Profile | Load | Per second | In the same run |", "|---|---|---:|---|"]
    with exit_on_error("headline"), working_directory("bench", None) as directory:
        directory.chmod(0o711)  # under root, PostgreSQL runs as another user
        for find in PEERS.values():  # so that a missing peer ends the run at once
            find(directory)
        for profile, load, peer, seconds in ROWS:
            rate, ratio = measure(Settings(3, profile, seconds), peer, directory, screen)
            lines.append(f"| `{profile}` | {load} | {float(f'{rate:.3g}'):,.0f} | {ratio}|")
    print(*lines, "", processor(), sep="\n")


if __name__ == "__main__":
    typer.run(main)
