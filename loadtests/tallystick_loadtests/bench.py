"""The `tallystick bench` command.

Examples:
    tallystick bench --nodes 3 --profile bulk --seconds 20 --json
    tallystick bench --profile unary --rate 1000 --phases
    tallystick bench --profile packed --sweep --out my-results
    tallystick bench --beside etcd
    tallystick bench --beside etcd --profile callers --rtt-ms 150

Steps: start a cluster (mutual TLS, real disk) → create and fund accounts → measure the machine →
sign all envelopes → run the timed part → stop the nodes → read every acknowledged envelope back
from a node's store. Only successful records are counted, and a run with more than 1 % failures is
invalid. loadtests/README.md explains each result.
"""

import json
import sys
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Final, TypeVar

import typer
from rich.console import Console

from tallystick_loadtests.baselines.comparison import Comparisons, compare
from tallystick_loadtests.baselines.table import print_comparisons
from tallystick_loadtests.errors import BenchError
from tallystick_loadtests.options import (
    BesideOption,
    BestOfOption,
    DirectoryOption,
    JsonOption,
    NodesOption,
    OutOption,
    PhasesOption,
    ProfileOption,
    RateOption,
    RttOption,
    SecondsOption,
    SweepOption,
)
from tallystick_loadtests.profiles import Profile
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.rate_sweep import sweep, write_sweep
from tallystick_loadtests.report import Report, print_report
from tallystick_loadtests.run import is_better, run
from tallystick_loadtests.session import Settings
from tallystick_loadtests.work_directory import exit_on_error, working_directory

app = typer.Typer(help="Benchmark a cluster on this machine.")

# Enough for a median.
DEFAULT_PAIRS: Final = 3
Found = TypeVar("Found", Report, Comparisons)


@app.command()
def bench(
    profile: ProfileOption = None,
    rate: RateOption = None,
    nodes: NodesOption = 3,
    seconds: SecondsOption = 20.0,
    best_of: BestOfOption = None,
    as_sweep: SweepOption = False,
    beside: BesideOption = None,
    phases: PhasesOption = False,
    as_json: JsonOption = False,
    out: OutOption = Path(),
    directory: DirectoryOption = None,
    rtt_ms: RttOption = 0,
) -> None:
    """Measure throughput and latency of a fresh cluster on this machine.

    The cluster uses mutual TLS and real fsync, and every node verifies every signature. Afterwards,
    each acknowledged envelope is looked up on a node's disk, and any that are missing are reported
    as lost.

    The profiles:
      metered  a hold and its priced capture through the SDK; starts after a minute
      mandates the same from 512 tasks, with holds under mandates and batch_holds
      unbatched 128 connections; each hold and each capture is its own message
      events   `meter_many` with 10,000 usage events a call; starts after a minute
      bulk     envelopes of 8,190 transfers over one stream
      packed   signed transfers of 256 payers, 2,730 per message, over one stream
      unary    one signed transfer per call, 64 calls in flight
      callers  `await client.payments.transfer(…)` from 64 tasks of one program
      lone     the same, one call at a time; then again without the SDK
      vouchers envelopes of 8,190 channel vouchers, each with its own signature
      holds    4,094 holds and their final captures per message
      usage    envelopes of 2,730 charges priced by a card; starts after a minute
      clients  64 direct connections, each with its own signer and one transfer
      clients-stream  the same over 64 gRPC streams
      clients-unary   the same with a gRPC call for each transfer
      balances 64 connections, each with one read of a balance at a time
      history  the same with pages of 100 records
      watches  clients-unary, while 100 watchers follow 4,000 idle accounts

    Exits with 1 if anything is lost, or if more than 1 % is rejected.
    """
    console = Console(stderr=as_json or not sys.stdout.isatty())
    screen = Screen(console)
    with exit_on_error("tallystick bench"):
        if beside and (as_sweep or phases):
            raise BenchError("--beside cannot be combined with --sweep or --phases")
        if beside and rate is not None and profile is None:
            raise BenchError("--beside with --rate needs --profile callers")
        settings = Settings(nodes, profile or Profile.BULK, seconds, rate, phases, rtt_ms)
        with working_directory("bench", directory) as chosen:
            if beside:
                if directory is None:
                    # a baseline that cannot run as root needs access as another user
                    chosen.chmod(0o711)
                lost = 0  # `compare` raises an error if a run loses data
                found = compare(
                    beside,
                    profile,
                    chosen,
                    screen,
                    settings=settings,
                    pairs=best_of or DEFAULT_PAIRS,
                )
                _show(found, print_comparisons, as_json=as_json)
            elif as_sweep:
                lost = _sweep(settings, chosen, out, screen, as_json=as_json)
            else:
                report = _best_of_runs(settings, chosen, best_of or 1, screen)
                lost = report.lost
                _show(report, print_report, as_json=as_json)
    if lost:
        typer.echo(f"tallystick bench: {lost} acknowledged envelopes were lost", err=True)
        raise typer.Exit(1)


def _best_of_runs(settings: Settings, directory: Path, count: int, screen: Screen) -> Report:
    """Runs the benchmark `count` times and returns the best report. If a run loses data, returns
    that run's report immediately.
    """
    best: Report | None = None
    for number in range(1, count + 1):
        place = directory if count == 1 else directory / f"run-{number}"
        place.mkdir(exist_ok=True)
        report = run(settings, place, screen)
        if count > 1:
            screen.print_line(
                f"run {number}: {report.transfers_per_s:,.0f} transfers/s, "
                f"p50 {report.latency_ms['p50']} ms"
            )
        if report.lost:
            return report
        if best is None or is_better(report, best):
            best = report
    if best is None:
        raise BenchError("the number of runs must be at least 1")
    return best


def _sweep(settings: Settings, directory: Path, out: Path, screen: Screen, *, as_json: bool) -> int:
    found = sweep(settings, directory, screen)
    paths = write_sweep(found, out)
    if as_json:
        typer.echo(json.dumps(asdict(found)))
    else:
        typer.echo(f"wrote {', '.join(map(str, paths))}")
    return found.lost


def _show(found: Found, show: Callable[[Found, Console], None], *, as_json: bool) -> None:
    if as_json:
        typer.echo(json.dumps(found.as_json()))
    else:
        show(found, Console())


def main() -> None:
    app()


if __name__ == "__main__":
    main()
