"""Runs Locust against real nodes with our command, its own, and one without a ledger."""

import json
import os
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from tallystick_loadtests.swarm.directory import DIRECTORY_VARIABLE

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

SWARM = ("-m", "tallystick_loadtests.swarm")


def _run(directory: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Only the test's own timeout limits a run. It then ends Locust and the nodes too."""
    environment = {name: value for name, value in os.environ.items() if name != DIRECTORY_VARIABLE}
    command = [sys.executable, *arguments]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, cwd=directory, env=environment | variables, **pipes) as process:
        try:
            output, errors = process.communicate()
        except BaseException:
            # The nodes have their own sessions, so ending the process group would miss them.
            for each in (*psutil.Process(process.pid).children(recursive=True), process):
                with suppress(psutil.NoSuchProcess):
                    each.kill()
            raise
    return subprocess.CompletedProcess(command, process.returncode, output, errors)


def _locust(root: Path) -> tuple[str, ...]:
    return ("-m", "locust", "-f", str(root / "loadtests/locustfile.py"), "--headless")


@pytest.mark.parametrize(
    ("options", "nodes"),
    [
        pytest.param(["--nodes=1", "--user-rate=20"], 1, id="small"),
        pytest.param([], 3, id="default", marks=pytest.mark.extended),
    ],
)
def test_swarm_command_starts_and_load_tests_its_own_cluster(tmp_path, options, nodes):
    done = _run(tmp_path, *SWARM, "run", "--users", "8", "--seconds", "2", "--json", *options)
    assert done.returncode == 0, done.stderr
    figures = json.loads(done.stdout)
    assert figures["nodes"] == nodes
    assert set(figures["by_name"]) - {"interrupted"} == {
        "transfer",
        "bulk",
        "reserve",
        "capture",
        "call",
        "balance",
        "history",
    }
    sent = {name: each["requests"] for name, each in figures["by_name"].items()}
    assert sent["transfer"] > 10
    assert sent["bulk"] >= 1
    assert sent["call"] == sent["capture"] >= 1
    assert figures["acknowledged"] == sent["transfer"] + sent["bulk"]
    single_per_s = figures["transfers_per_s"] - figures["bulk_transfers_per_s"]
    ratio = (sent["transfer"] + sent.get("capture", 0)) / (8_190 * sent["bulk"])
    assert single_per_s == pytest.approx(ratio * figures["bulk_transfers_per_s"], abs=0.2)
    assert figures["lost"] == figures["signed_late"] == 0
    assert all(each["failures"] == 0 for each in figures["by_name"].values())
    assert 0 < figures["locust_busy"] < 1.5
    assert list(tmp_path.iterdir()) == []


@pytest.mark.extended
def test_swarm_runs_with_load_steps_and_workers(tmp_path: Path) -> None:
    options = ("--steps", "2,4", "--step-s", "2", "--workers", "2", "--bulk-users", "0")
    done = _run(tmp_path, *SWARM, "run", "--nodes", "1", *options)
    assert done.returncode == 0, done.stderr
    summary = done.stdout.splitlines()[-2]
    assert "and 0 bulk transfers/s by 4 users, 0 requests failed, 0 of " in summary


@pytest.mark.extended
def test_a_run_shows_its_progress_saves_a_report_and_ends_with_the_calls(tmp_path: Path) -> None:
    options = ("--nodes=1", "--users=8", "--seconds=2", "--user-rate=20", "--workers=1")
    done = _run(tmp_path, *SWARM, "run", *options, LOCUST_HTML="reports/locust.html")
    assert done.returncode == 0, done.stderr
    begun = re.findall(r"(?m)^(\w+) .* \.\.\.$", done.stderr)
    assert begun[:5] == ["starting", "creating", "measuring", "starting", "running"]
    assert "checking" in begun
    last_line = r"[1-9]\d* priced calls/s beside them, with a 99th percentile of \d+ ms"
    assert re.fullmatch(last_line, done.stdout.splitlines()[-1])
    assert "Locust's report: reports/locust.html" in done.stdout
    assert '"name": "call"' in (tmp_path / "reports/locust.html").read_text()


@pytest.mark.extended
def test_direct_locust_run_creates_a_cluster_and_verifies_envelopes(
    tmp_path: Path, repository_root: Path
) -> None:
    options = ("--users", "4", "--run-time", "2s", "--singles", "2000", "--only-summary")
    done = _run(tmp_path, *_locust(repository_root), *options)
    assert done.returncode == 0, done.stderr
    assert "locust: 0 of " in done.stderr
    assert "acknowledged envelopes are missing" in done.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.mark.extended
def test_missing_acknowledged_envelope_fails_the_run(tmp_path: Path) -> None:
    assert _run(tmp_path, *SWARM, "up", "--dir", "own").returncode == 0
    (tmp_path / "own/load/acknowledged-1").write_bytes(bytes(32))
    done = _run(tmp_path, *SWARM, "check", "--dir", "own")
    assert done.returncode == 1
    assert "locust: 1 of 1 acknowledged envelopes are missing" in done.stderr


@pytest.mark.extended
def test_worker_without_a_target_directory_exits(tmp_path: Path, repository_root: Path) -> None:
    """A worker needs its target as soon as it connects to its master. This test has no master."""
    code = f"""
import sys
from types import SimpleNamespace
sys.path.insert(0, {str(repository_root / "loadtests")!r})
import locustfile
from tallystick_loadtests.swarm.lifecycle import find_load
options = SimpleNamespace(master=False, worker=True, host=None)
find_load(SimpleNamespace(parsed_options=options))
"""
    done = _run(tmp_path, "-c", code)
    assert done.returncode == 1
    assert f"locust: {DIRECTORY_VARIABLE} is not set" in done.stderr
