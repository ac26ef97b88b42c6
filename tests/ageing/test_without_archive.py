"""Payments and this month's reports work on a ledger that cannot reach its archive."""

import pytest
from tests.ageing.__main__ import run_with_clock

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600), pytest.mark.extended]


def test_only_reads_of_deleted_log_need_the_archive(tmp_path):
    assert run_with_clock(tmp_path, "tests.ageing.without_archive") == 0
