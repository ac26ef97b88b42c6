"""A small run of streams that share a budget: extended holds on a cluster, and the model."""

import pytest

from tallystick_loadtests.concurrency import SpendingResult, SpendingWorkload, check_then_book, main

pytestmark = pytest.mark.thorough


def test_check_then_charge_model_overspends() -> None:
    outcome = check_then_book(SpendingWorkload(1, 128))
    assert outcome.overspent > 0
    assert not outcome.is_good


def test_an_outcome_is_bad_if_overspent_unused_or_miscounted() -> None:
    assert SpendingResult(1_000, 980, 980, 0, 0).is_good
    assert not SpendingResult(1_000, 979, 979, 0, 0).is_good
    assert not SpendingResult(1_000, 1_001, 1_001, 0, 0).is_good
    assert not SpendingResult(1_000, 990, 991, 0, 0).is_good


@pytest.mark.extended
@pytest.mark.cluster
def test_concurrent_streams_exhaust_a_budget_without_overspending(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["--seeds", "1", "--streams", "32"]) == 0
    assert "never overspent" in capsys.readouterr().out
