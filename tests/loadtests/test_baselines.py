"""Tests the comparison with other systems, without running them: parsing, table and errors."""

import json
import signal
import sys
from dataclasses import astuple
from pathlib import Path

import psutil
import pytest
from rich.console import Console
from typer.testing import CliRunner

from tallystick_loadtests.baselines import etcd, postgres
from tallystick_loadtests.baselines.baseline_interface import RunStatistics
from tallystick_loadtests.baselines.comparison import BaselineComparison, Comparison, Comparisons
from tallystick_loadtests.baselines.programs import Programs, environment_without, wait_until
from tallystick_loadtests.baselines.table import print_comparisons
from tallystick_loadtests.bench import app
from tallystick_loadtests.errors import PeerFailedError, PeerMissingError
from tallystick_loadtests.hardware_probes import Machine
from tallystick_loadtests.profiles import Profile
from tallystick_loadtests.report import Report

pytestmark = pytest.mark.extended

ETCD_OUTPUT = """
Summary:
  Total:\t2.01 secs.
  Slowest:\t0.0403 secs.
  Fastest:\t0.0006 secs.
  Average:\t0.0082 secs.
  Stddev:\t0.0021 secs.
  Requests/sec:\t7109.25

Response time histogram:
  0.0006 [1]\t|

Latency distribution:
  10% in 0.0051 secs.
  50% in 0.0082 secs.
  99% in 2.21e-02 secs.
  99.9% in 0.0387 secs.
"""
PGBENCH_OUTPUT = """pgbench (15.18)
number of transactions actually processed: 4
number of failed transactions: 0 (0.000%)
latency average = 0.5 ms
initial connection time = 2.1 ms
tps = 1441.5 (without initial connection time)
"""
PGBENCH_LOG = "0 1 400 0 1700000000 1\n0 2 600 0 1700000000 2\n1 1 600 0 1700000000 3\n"


def test_etcd_benchmark_summary_is_parsed() -> None:
    assert etcd.parse(ETCD_OUTPUT) == RunStatistics(7109.2, 8.2, 22.1)


@pytest.mark.parametrize(
    ("output", "reason"),
    [
        (ETCD_OUTPUT + "\nError distribution:\n  [3]\tno leader\n", r"\[3\]\tno leader"),
        (ETCD_OUTPUT.replace("  99% in", "  98% in"), "failed to parse the rate and latencies"),
        ("", "failed to parse the rate and latencies"),
    ],
)
def test_invalid_etcd_summary_raises_an_error(output: str, reason: str) -> None:
    with pytest.raises(PeerFailedError, match=reason):
        etcd.parse(output)


def test_the_output_of_pgbench_is_read() -> None:
    assert postgres.parse(PGBENCH_OUTPUT, PGBENCH_LOG, 1) == RunStatistics(1441.5, 0.6, 0.6)
    assert postgres.parse(PGBENCH_OUTPUT, PGBENCH_LOG, 10).transfers_per_s == 14_415
    older = "tps = 1.0 (including connections)\n" + PGBENCH_OUTPUT
    assert postgres.parse(older, PGBENCH_LOG, 1).transfers_per_s == 1441.5


def test_failed_transactions_are_an_error() -> None:
    output = PGBENCH_OUTPUT.replace("transactions: 0 (0.000%)", "transactions: 2 (50.000%)")
    with pytest.raises(PeerFailedError, match=r"failed transactions: 2 \(50"):
        postgres.parse(output, PGBENCH_LOG, 1)
    with pytest.raises(PeerFailedError, match="completed no transactions"):
        postgres.parse("", "", 1)


def _program(directory: Path, name: str, output: str = "") -> None:
    directory.mkdir(parents=True, exist_ok=True)
    (directory / name).write_text(f"#!/bin/sh\necho '{output}'\n")
    (directory / name).chmod(0o755)


def test_missing_programs_of_etcd_are_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(PeerMissingError, match="etcd and benchmark not found on PATH"):
        etcd.Etcd.find()
    _program(tmp_path, "etcd", "etcd Version: 3.6.8")
    with pytest.raises(PeerMissingError, match=r"^benchmark not found on PATH"):
        etcd.Etcd.find()
    _program(tmp_path, "benchmark")
    assert etcd.Etcd.find().title == "etcd 3.6.8"


def test_the_newest_postgresql_is_found_where_debian_has_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    monkeypatch.setattr(postgres, "DEBIAN", tmp_path)
    monkeypatch.setattr(postgres, "_non_root_user", lambda: None)
    _program(tmp_path / "17/bin", "psql")  # a client alone is not enough
    with pytest.raises(PeerMissingError, match="apt install postgresql"):
        postgres.Postgres.find(tmp_path)
    for version in ("9.6", "15", "16"):
        for name in postgres.PROGRAMS:
            _program(tmp_path / version / "bin", name, f"postgres (PostgreSQL) {version}.3 (x 1.2)")
    assert postgres.Postgres.find(tmp_path).title == "PostgreSQL 16.3"


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["--profile", "bulk"], "etcd 3.6.8 does not support the profile bulk"),
        (["--sweep"], "--beside cannot be combined with"),
        (["--rate", "5"], "needs --profile callers"),
        (["--rtt-ms", "5", "--nodes", "1"], "use --nodes 2 or more"),
        (["--rtt-ms", "5", "--beside", "postgres"], "postgres cannot be combined with"),
        (["--beside", "postgres"], "PostgreSQL not found"),
    ],
)
def test_invalid_comparison_is_rejected_before_startup(
    arguments: list[str], reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _program(tmp_path / "bin", "etcd", "etcd Version: 3.6.8")
    _program(tmp_path / "bin", "benchmark")
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setattr(postgres, "DEBIAN", tmp_path)
    monkeypatch.chdir(tmp_path)
    peer = [] if "--beside" in arguments else ["--beside", "etcd"]
    ran = CliRunner().invoke(app, [*peer, *arguments])
    assert ran.exit_code == 1
    assert reason in ran.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["bin"]


def _pair(ledger: RunStatistics, peer: RunStatistics) -> BaselineComparison:
    """Returns a pair of results for a machine that verifies 1,000 signatures a second."""
    latency_ms = {"p50": ledger.p50_ms, "p99": ledger.p99_ms}
    counts: dict[str, int] = {}
    speeds: dict[str, float] = {}
    report = Report(
        "bulk",
        3,
        1.0,
        ledger.transfers_per_s,
        1.0,
        latency_ms,
        1,
        0,
        0,
        counts,
        counts,
        speeds,
        speeds,
        1.0,
        Machine(1_000.0, 2.0, 3.0, 4.0),
        "unknown",
    )
    return BaselineComparison(report, peer)


@pytest.fixture
def found() -> Comparisons:
    """Three pairs of results. The machine is half as fast in the second."""
    pairs = (
        _pair(RunStatistics(4_000.0, 10.0, 20.0), RunStatistics(1_000.0, 5.0, 40.0)),
        _pair(RunStatistics(2_000.0, 20.0, 40.0), RunStatistics(500.0, 10.0, 80.0)),
        _pair(RunStatistics(4_400.0, 9.0, 20.0), RunStatistics(1_000.0, 6.0, 40.0)),
    )
    return Comparisons(3, 2.0, (Comparison(Profile.BULK, "Other 1.2", pairs),))


def test_medians_are_computed_over_paired_runs(found: Comparisons) -> None:
    content = json.loads(json.dumps(found.as_json()))
    assert content["machine"]["verify_per_s"] == 1_000
    (only,) = content["comparisons"]
    assert (only["profile"], only["beside"]) == ("bulk", "Other 1.2")
    names = ("transfers_per_s", "p50_ms", "p99_ms")
    assert only["ledger"] == dict(zip(names, (4_000, 10, 20), strict=True))
    assert only["peer"] == dict(zip(names, (1_000, 6, 40), strict=True))
    assert only["ratio"] == dict(zip(names, (4, 2, 0.5), strict=True))
    assert only["per_verification"] == 4
    assert [pair["ledger"]["transfers_per_s"] for pair in only["pairs"]] == [4_000, 2_000, 4_400]
    assert [pair["peer"]["p50_ms"] for pair in only["pairs"]] == [5, 10, 6]


def test_the_table_is_markdown(found: Comparisons) -> None:
    console = Console(width=80)
    with console.capture() as capture:
        print_comparisons(found, console)
    rows = [line.replace(" ", "") for line in capture.get().splitlines() if line.startswith("|")]
    assert rows[0] == "|profile|system|transfers/s|p50ms|p99ms|"
    assert set(rows[1]) <= set("|-:")
    assert rows[2:] == [
        "|bulk|Tallystick,3nodes|4,000|10.00|20.00|",
        "||Other1.2|1,000|6.00|40.00|",
        "||ratio|4.00|2.00|0.50|",
    ]
    unwrapped = " ".join(capture.get().split())
    assert "4.0 transfers in the time that one signature verification takes" in unwrapped


def test_baseline_server_is_stopped_after_an_error(tmp_path: Path) -> None:
    programs = Programs(tmp_path, environment_without("PG"))
    serving = programs.serving("sleep", "sleep", "60", stop=signal.SIGQUIT)
    server = serving.__enter__()
    assert psutil.pid_exists(server.process.pid)
    error = KeyboardInterrupt()
    assert not serving.__exit__(KeyboardInterrupt, error, None)
    assert not psutil.pid_exists(server.process.pid)


def test_server_exit_error_quotes_its_output(tmp_path: Path) -> None:
    programs = Programs(tmp_path, environment_without("PG"))
    failing = (sys.executable, "-c", "import sys; sys.exit('the port is taken')")
    with (
        programs.serving("primary", *failing) as server,
        pytest.raises(PeerFailedError, match="primary ended: the port is taken"),
    ):
        wait_until(lambda: False, [server])


def test_a_program_that_fails_or_hangs_is_an_error(tmp_path: Path) -> None:
    programs = Programs(tmp_path, environment_without("PG"))
    with pytest.raises(PeerFailedError, match=r"ls failed: .*nowhere"):
        programs.run("ls", "nowhere")
    with pytest.raises(PeerFailedError, match="sleep timed out"):
        programs.run("sleep", "60", timeout_s=0.1)
    with pytest.raises(PeerFailedError, match="failed to start nothing-like-it"):
        programs.run("nothing-like-it")


def test_baseline_environment_variables_are_not_inherited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PGHOST", "db.example.org")
    monkeypatch.setenv("LC_ALL", "de_DE.UTF-8")
    environment = environment_without("PG")
    assert "PGHOST" not in environment
    assert environment["LC_ALL"] == "C"
    assert "PATH" in environment


def test_ratios_are_computed_per_metric() -> None:
    assert astuple(RunStatistics(3.0, 2.0, 1.0).ratio_to(RunStatistics(2.0, 2.0, 3.0))) == (
        1.5,
        1.0,
        0.333,
    )
