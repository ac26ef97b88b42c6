"""The forecast of a full disk follows lasting trends, and ignores steps and bursts."""

import math

import pytest

from tallystick_node.storage.disk_forecast import DiskTrend

GB, MB, HOUR_S = 10**9, 10**6, 3_600


def forecasts(free_bytes, duration_s):
    trend = DiskTrend()
    for now_s in range(0, duration_s + 1, 5):
        trend.add(now_s, free_bytes(now_s), GB)
        yield trend.forecast


def test_steady_growth_warns_days_ahead_despite_compactions():
    *_, last = forecasts(lambda s: 200 * GB - s * MB - s % 200 * MB, 3 * HOUR_S)
    assert last.is_urgent
    assert last.left_s == pytest.approx(199_000 - 3 * HOUR_S, rel=0.1)


def test_a_flood_after_a_quiet_hour_warns_within_a_minute():
    *_, last = forecasts(lambda s: 64 * GB - max(0, s - HOUR_S) * 50 * MB, HOUR_S + 60)
    assert (last.left_s, last.is_urgent) == (1_200, True)


@pytest.mark.parametrize(
    "free_bytes",
    [lambda s: 5 * GB if s > 20 else 50 * GB, lambda s: 100 * GB - min(s, 120) * 10 * MB],
    ids=["step", "burst"],
)
def test_a_passing_change_never_warns(free_bytes):
    found = list(forecasts(free_bytes, 900))
    assert not any(each.is_urgent for each in found)
    assert found[-1].left_s == math.inf
