"""A small run that measures state size under mixed records as log time advances."""

import json
from dataclasses import replace

import pytest
from typer.testing import CliRunner

from tallystick_loadtests.flat import StateSize, app, is_flat, measure

pytestmark = pytest.mark.thorough

RECORDS = 250_000


def part(days: float, rows: int, size: int = 1_000) -> StateSize:
    return StateSize(1, days, {}, rows, size, 1)


def test_is_flat_requires_stable_size_after_the_longest_retention() -> None:
    assert is_flat([part(40, 5), part(91, 100), part(120, 101), part(150, 100)])
    assert not is_flat([part(40, 5), part(91, 100), part(120, 102)])
    assert not is_flat([part(40, 5), part(91, 100), part(120, 100, 1_011)])
    assert not is_flat([part(40, 100), part(91, 100)])  # nothing to compare


@pytest.mark.extended
def test_state_size_plateaus_under_mixed_records() -> None:
    rows = measure(RECORDS).parts
    last = rows[-1]
    assert last.records >= RECORDS
    assert set(last.rows) >= {"hold", "reference", "channel", "correction", "dispute", "live_id"}
    assert is_flat(rows)
    # With half the run, the state would still be growing.
    early = [replace(each, log_days=each.log_days + 90) for each in rows[:3]]
    assert not is_flat(early)


@pytest.mark.extended
def test_command_reports_flat_state_size() -> None:
    ran = CliRunner().invoke(app, ["--records", str(RECORDS), "--json"])
    assert ran.exit_code == 0, ran.output
    found = json.loads(ran.output)
    assert found["is_flat"]
    assert len(found["parts"]) == 10
