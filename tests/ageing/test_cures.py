"""Each cure works while the disks are full (cures.py)."""

import pytest
from tests import tiers
from tests.ageing.__main__ import run_with_clock
from tests.ageing.cures import CASES

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600), pytest.mark.thorough]


@pytest.mark.parametrize("case", tiers.first_in_ci([each.__name__ for each in CASES]))
def test_payments_resume_after_the_printed_cure(tmp_path, case):
    assert run_with_clock(tmp_path, "tests.ageing.cures", case) == 0
