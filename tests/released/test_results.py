"""Commands, requests and metrics give the results that the last release gave."""

import pytest
from tests.released import results

pytestmark = pytest.mark.thorough


def test_each_step_is_recorded_once():
    assert [*results.read_recording()] == [step.text for step in results.read_script()]


@pytest.mark.cluster
@pytest.mark.timeout(600)
async def test_all_recorded_results_still_hold():
    missing = await results.missing_facts(results.read_recording())
    assert not missing, "\n".join(f"{step}: {sorted(facts)}" for step, facts in missing.items())


@pytest.mark.parametrize(
    ("later", "lost"),
    [
        ([{"model": "b", "total": "1", "note": "text", "new": 1}], set()),
        ([{"model": "a", "total": "1"}], {"[].note"}),
        ([{"model": "a", "total": 1, "note": None}], {"[].total:str"}),
        ([{"model": "a", "total": "2", "note": None}], {"[].total=1"}),
        ([{"model": "a", "total": "1", "note": None}] * 2, {"[].model:unique"}),
    ],
)
def test_only_a_breaking_change_loses_a_fact(later, lost):
    released = [{"model": "a", "total": "1", "note": None}]
    assert {*results.json_facts(released)} - {*results.json_facts(later)} == lost
