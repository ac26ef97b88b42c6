"""The scaling benchmark runs each of its jobs."""

import json

import pytest
from typer.testing import CliRunner

from tallystick_loadtests.scaling.__main__ import app
from tallystick_loadtests.scaling.ledger_jobs import measure_ledger

pytestmark = pytest.mark.extended


@pytest.mark.parametrize(
    ("jobs", "job"), [("snapshots", "load a snapshot"), ("archive", "build epochs")]
)
def test_state_jobs_are_measured_at_two_sizes(tmp_path, monkeypatch, jobs, job):
    monkeypatch.chdir(tmp_path)
    ran = CliRunner().invoke(app, [jobs, "--calls", "1500", "--json"], catch_exceptions=False)
    costs = json.loads(ran.stdout)["calls"]
    assert list(costs) == ["150", "1500"]
    assert all(costs["1500"][job].values())


@pytest.mark.cluster
@pytest.mark.unforked  # it finds the console by its command line
def test_ledger_jobs_run_in_order(tmp_path):
    costs = measure_ledger(tmp_path / "ledger", 150)
    assert {"first bill", "restore", "join"} <= costs.keys()
    assert all(each.cpu_s and each.peak_bytes for each in costs.values())
