"""The ledger growth benchmark sends the load that it reports and checks the responses."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick_ledger.limits import MAX_RECORDS
from tallystick_loadtests.growth import PARTS, app

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def test_growth_benchmark_reports_throughput_and_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    count = PARTS * MAX_RECORDS
    done = CliRunner().invoke(app, ["--accounts", "300", "--transfers", str(count), "--json"])
    assert done.exit_code == 0, done.output
    parts = json.loads(done.stdout.splitlines()[-1])["parts"]
    assert [part["records"] for part in parts] == [299, 299, *[MAX_RECORDS] * PARTS]
    assert all(part["per_s"] > 0 and part["node_mib"] > 0 for part in parts)
    assert list(tmp_path.iterdir()) == []
