"""A short run of the ageing test: the same years and coverage, with fewer bursts."""

import pytest
from tests.ageing.__main__ import MIN_BURSTS, run

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(1_800)]


def test_responses_about_old_records_are_unchanged_after_three_years(tmp_path):
    assert run(tmp_path, seed=0, bursts=MIN_BURSTS) == 0
