"""Nothing acknowledged is lost when nodes are killed under load, 30 times and then all at once.

tests/campaign describes the checks. test_campaign.py shows that they would detect a loss.
"""

from collections.abc import Callable
from pathlib import Path

import pytest
from tests.campaign.run import ClientKind, Findings, run_campaign

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(1800)]

BETWEEN = 500


def _check_counts(findings: Findings, kills: int, leaders: int) -> None:
    count = findings.kills.count
    assert count["leader"] + count["follower"] == kills
    assert count["leader"] >= leaders
    assert count["all"] == 1
    assert len(findings.kills.acknowledged_between) == kills + 1
    assert min(findings.kills.acknowledged_between) >= BETWEEN
    assert findings.witness.count >= BETWEEN * (kills + 2)
    # Repeated outcomes, including after kills, that were compared with the first response.
    assert findings.witness.repeats >= findings.witness.count // 100
    assert findings.executed >= findings.witness.count


@pytest.mark.extended
def test_no_acknowledged_payment_is_lost_after_single_and_total_kills(
    tmp_path: Path, record_property: Callable[[str, object], None]
) -> None:
    findings = run_campaign(tmp_path / "cluster", kills=30, between=BETWEEN, seed=1)
    print(findings.as_json())
    record_property("campaign", findings.as_json())
    assert findings.faults == []
    _check_counts(findings, 30, leaders=10)


@pytest.mark.parametrize(
    ("kills", "leaders"), [(2, 1), pytest.param(6, 3, marks=pytest.mark.extended)]
)
def test_sdk_receipts_match_the_ledger_after_node_kills(
    tmp_path: Path, record_property: Callable[[str, object], None], kills: int, leaders: int
) -> None:
    findings = run_campaign(
        tmp_path / "cluster", kills=kills, between=BETWEEN, seed=2, client=ClientKind.SDK
    )
    print(findings.as_json())
    record_property("campaign", findings.as_json())
    assert findings.faults == []
    _check_counts(findings, kills, leaders)
    assert findings.looked_up >= findings.witness.count
