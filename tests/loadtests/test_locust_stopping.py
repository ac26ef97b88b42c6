"""A signal or a timeout ends each kind of Locust run with one report and check, and no process."""

import csv
import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from tests.cluster.nodes import until

from tallystick_cluster import testing
from tallystick_cluster.layout import free_addresses
from tallystick_loadtests.errors import InvalidRunError
from tallystick_loadtests.swarm.directory import DIRECTORY_VARIABLE
from tallystick_loadtests.swarm.money import verify_balances
from tallystick_loadtests.swarm.run import prepare_ledger

pytestmark = [pytest.mark.cluster, pytest.mark.unforked, pytest.mark.thorough]

FILES = Path(__file__).parents[2] / "loadtests"
USERS = ("-u4", "-r4", "-t600", "--singles=50", "--bulks=0", "--bulk-users=0", "--consumers=1")
SWARM = ("run", "--nodes=1", "--users=2", "--bulk-users=0", "--user-rate=1", "--seconds=600")
REPORT = "Response time percentiles"
# A second locustfile, which creates the file `busy` at the first completed request.
_NOTE_REQUESTS = """
import locust, pathlib
locust.events.request.add_listener(lambda **_: pathlib.Path("busy").touch())
"""
# Each user fails a second after it was asked to stop, and forgets the payments.
_FAIL_LATE = """
import time
def on_stop(user):
    time.sleep(1)
    user.report("late", time.perf_counter(), 0, TimeoutError())
    user.load.movements.net.clear()
locust.User.on_stop = on_stop
"""
# The master has not yet learned that the worker has users, as just after their start.
_HIDE_USERS = """
locust.runners.MasterRunner.user_count = 0
"""
# A worker sends no heartbeat for eight seconds, as on a saturated machine.
_STALL = """
import gevent.monkey, sys
if "--worker" in sys.argv:
    block = gevent.monkey.get_original("time", "sleep")
    locust.events.test_start.add_listener(lambda **_: block(8))
"""
# From the tenth request on, no transfer gets a response.
_NO_RESPONSE = """
import gevent, itertools
from tallystick_loadtests.swarm.users import Load
submit, count = Load.submit, itertools.count()
Load.submit = lambda *given: submit(*given) if next(count) < 10 else gevent.sleep(600)
"""
# Runs `swarm` with that locustfile. With `time-out`, its clock jumps at the first request.
_SWARM = """
import os, sys, time, types
from tallystick_loadtests.swarm import __main__, run
run.LOCUSTFILE = f"{run.LOCUSTFILE},note.py"
if sys.argv.pop(1) == "time-out":
    clock = lambda: 1e6 * os.path.exists("busy")
    run.time = types.SimpleNamespace(sleep=time.sleep, monotonic=clock)
__main__.app()
"""


class Run:
    """A program in its own directory and process group."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        (directory / "note.py").write_text(_NOTE_REQUESTS)

    def start(self, *arguments, **variables) -> None:
        with (self.directory / "output").open("w") as output:
            self.process = subprocess.Popen(
                [sys.executable, *map(str, arguments)],
                cwd=self.directory,
                env=os.environ | variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def locust(self, *options, file="locustfile.py", **variables) -> None:
        self.start("-m", "locust", "-f", f"{FILES / file},note.py", *options, **variables)

    def wait_for(self, pattern: str = "busy") -> None:
        until(lambda: any(self.directory.glob(pattern)) or self.has_ended(), pattern, 150)
        assert not self.has_ended(), self.output

    def has_ended(self) -> bool:
        return self.process.poll() is not None

    def keep_signaling(self, number: int) -> None:
        """Signals the whole group until the end, as somebody does who keeps pressing Ctrl-C."""
        until(lambda: self.has_ended() or os.killpg(self.process.pid, number), "the end", 150, 0.3)

    def finish(self) -> int:
        code = self.process.wait(150)
        until(lambda: not self.processes(), "the end of all processes")
        assert "Traceback" not in self.output, self.output
        return code

    def processes(self) -> list[psutil.Process]:
        return [x for x in psutil.process_iter(["cwd"]) if x.info["cwd"] == str(self.directory)]

    def left_behind(self) -> list[Path]:
        return [*self.directory.glob("tallystick-locust-*")]

    @property
    def output(self) -> str:
        return (self.directory / "output").read_text()


@pytest.fixture
def run(tmp_path):
    yield (made := Run(tmp_path))
    for process in made.processes():
        with suppress(psutil.NoSuchProcess):
            process.kill()


@pytest.fixture(scope="module")
def ledger(tmp_path_factory):
    with testing.running(tmp_path_factory.mktemp("ledger")) as running:
        yield running


@pytest.fixture
def load(ledger, tmp_path, monkeypatch):
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(tmp_path / "load"))
    return prepare_ledger(ledger.directory, None, tmp_path / "load", payers=2, accounts_each=2)


def free_port() -> str:
    return free_addresses(1)[0].rpartition(":")[2]


@pytest.mark.extended
def test_sigterm_checks_and_removes_locusts_own_cluster(run):
    run.locust("--headless", *USERS)
    run.wait_for()
    run.keep_signaling(signal.SIGTERM)
    assert run.finish() in {0, -signal.SIGTERM}, run.output  # Python resets handlers as it exits
    for line in (REPORT, "balances match", "locust: 0 of "):
        assert run.output.count(line) == 1, run.output
    assert not run.left_behind()


@pytest.mark.extended
@pytest.mark.usefixtures("load")
def test_a_stall_until_the_end_fails_the_run_and_lowers_its_rate(run):
    (run.directory / "note.py").write_text(_NOTE_REQUESTS + _NO_RESPONSE)
    run.locust("--headless", *USERS, "--consumers=0", "-t6", "--csv=run", "--json-file=run")
    assert run.finish() == 1, run.output
    rows = csv.DictReader((run.directory / "run_stats.csv").read_text().splitlines())
    transfer, total = rows
    for row in transfer, total:  # each of the four users is interrupted
        assert (row["Request Count"], row["Failure Count"]) == ("14", "4")
        assert float(row["Requests/s"]) < 14 / 5
        assert float(row["Max Response Time"]) > 3_000


@pytest.mark.extended
def test_ctrl_c_while_the_nodes_start_leaves_none(run):
    run.locust("--headless", *USERS)
    run.wait_for("tallystick-locust-*/**/node.pid")
    os.killpg(run.process.pid, signal.SIGINT)
    assert (run.finish(), run.left_behind()) == (1, [])
    assert "stopped before the test began" in run.output


@pytest.mark.extended
@pytest.mark.usefixtures("load")
def test_sigterm_ends_the_web_interface(run):
    run.locust("--autostart", "--web-host=127.0.0.1", f"--web-port={free_port()}", *USERS)
    run.wait_for()
    run.process.terminate()
    assert run.finish() == 0, run.output
    assert run.output.count(REPORT) == run.output.count("all 4 balances match") == 1


@pytest.mark.extended
@pytest.mark.parametrize(
    ("send", "number"), [(os.kill, signal.SIGTERM), (os.killpg, signal.SIGINT)]
)
def test_workers_stop_with_their_master_and_record_their_payments(run, load, send, number):
    port = free_port()
    master = "--master-bind-host=127.0.0.1", f"--master-bind-port={port}", f"--master-port={port}"
    run.locust("--headless", "--processes=2", *master, *USERS)
    run.wait_for()
    send(run.process.pid, number)
    assert run.finish() == 0, run.output
    assert run.output.count(REPORT) == 1
    assert verify_balances(load) == 4


@pytest.mark.extended
def test_a_killed_process_is_not_reported_as_wrong_money(run, load):
    run.locust("--headless", *USERS, "--consumers=0")
    run.wait_for()
    run.process.kill()
    run.finish()
    with pytest.raises(InvalidRunError, match="has not recorded its payments"):
        verify_balances(load)


@pytest.mark.extended
def test_sigterm_lets_paid_streams_finish_and_checks_them(run, ledger):
    options = ("--headless", "-u2", "-r2", "-H", ledger.base_url, "--model", ledger.model)
    options += ("--account", "acme.USD", "--ledger", ledger.directory, "--key", "acme")
    run.locust(*options, file="gateway_locustfile.py", LOCUST_API_KEY=ledger.api_key)
    run.wait_for()
    os.killpg(run.process.pid, signal.SIGTERM)
    assert run.finish() == 0, run.output
    assert run.output.count(REPORT) == run.output.count("The run cost") == 1


@pytest.mark.extended
def test_an_interrupted_swarm_reports_what_it_has_measured(run):
    run.start("-c", _SWARM, "signal", *SWARM, "--workers=1", "--json")
    run.wait_for()
    run.process.terminate()
    assert (run.finish(), run.left_behind()) == (130, []), run.output
    report = json.loads(run.output.splitlines()[-1])
    assert (report["ending"], report["lost"]) == ("interrupted", 0)
    assert report["acknowledged"] == report["by_name"]["transfer"]["requests"] > 0
    assert "balances match" in run.output


@pytest.mark.extended
def test_a_stalled_worker_does_not_end_the_run(run):
    (run.directory / "note.py").write_text(_NOTE_REQUESTS + _STALL)
    run.start("-c", _SWARM, "signal", *SWARM[:-1], "--seconds=2", "--workers=1", "--json")
    assert run.finish() == 0, run.output
    report = json.loads(run.output.splitlines()[-1])
    assert report["acknowledged"] == report["by_name"]["transfer"]["requests"] > 0


@pytest.mark.extended
def test_a_swarm_that_times_out_reports_and_keeps_its_logs(run):
    run.start("-c", _SWARM, "time-out", *SWARM)
    assert run.finish() == 1, run.output
    (kept,) = run.left_behind()
    assert {each.name for each in kept.rglob("*.*")} > {"locust.log", "node.log", "statistics.json"}
    for line in (f"the logs are in {kept}", "timed out", "balances match", "acknowledged lost"):
        assert line in run.output


@pytest.mark.extended
def test_a_late_failure_is_reported_although_the_check_fails_too(run):
    (run.directory / "note.py").write_text(_NOTE_REQUESTS + _FAIL_LATE + _HIDE_USERS)
    run.start("-c", _SWARM, "signal", *SWARM, "--workers=1")
    run.wait_for()
    (master,) = (x for x in run.processes() if "--master" in x.cmdline())
    master.terminate()
    assert run.finish() == 1, run.output
    for line in ("interrupted", "2 requests, 2 failed", "balances differ", "the logs are in"):
        assert line in run.output
