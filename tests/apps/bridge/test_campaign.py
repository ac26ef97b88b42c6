"""A short run of the two-ledger fault campaign."""

import pytest
from tests.apps.bridge.campaign import run_campaign

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900), pytest.mark.extended]


def test_each_payment_is_paid_or_returned_exactly_once_under_faults(tmp_path):
    done = run_campaign(tmp_path, 200, 3, copies=True)
    assert done.faults == []
    assert done.figures["audit: arrived"] == done.figures["paid"] > 350
    assert done.figures["audit: sent"] == done.figures["paid"] + done.figures["audit: came_back"]
    assert done.figures["agents killed"] >= 5
