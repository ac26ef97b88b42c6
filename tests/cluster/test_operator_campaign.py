"""One round of the operator campaign (tests/campaign/operations.py)."""

from pathlib import Path

import pytest
from tests.campaign.operations import run_operations
from tests.campaign.operator_actions import ACTIONS

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


@pytest.mark.timeout(1_200)
def test_backups_recovery_and_payments_work_after_every_operator_action(tmp_path: Path) -> None:
    result = run_operations(tmp_path, count=len(ACTIONS), seed=61)
    assert result.faults == []
    assert result.actions == dict.fromkeys(ACTIONS, 1)
