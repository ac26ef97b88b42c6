"""One round of the operator campaign (tests/campaign/operations.py)."""

from pathlib import Path

import pytest
from tests.ageing.__main__ import run_with_clock
from tests.campaign.operations import run_operations
from tests.campaign.operator_actions import ACTIONS

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.mark.timeout(1_200)
def test_backups_recovery_and_payments_work_after_every_operator_action(tmp_path: Path) -> None:
    result = run_operations(tmp_path, count=len(ACTIONS), seed=61)
    assert result.faults == []
    assert result.actions == dict.fromkeys(ACTIONS, 1)


@pytest.mark.timeout(1_200)
def test_nodes_join_and_are_restored_while_they_delete_old_log(tmp_path: Path) -> None:
    deck = ("upgrade", "join", "restore")  # the seed keeps this order
    assert run_with_clock(tmp_path, "tests.campaign.archive_operations", 3, 4, *deck) == 0
