"""Followers skip nothing under random faults and restores."""

import pytest
from tests.simulator.playing import play
from tests.simulator.scenes.watching import watches_span_restores
from tests.simulator.trouble import profile_of
from tests.simulator.watchers import WatchedTrouble

pytestmark = pytest.mark.extended


def play_seed(seed):
    play(WatchedTrouble(profile_of(seed), 8.0), seed, rtt_ms=300 if seed % 5 < 2 else 0)


@pytest.mark.parametrize("seed", range(4))
def test_mirrors_equal_the_log(seed):
    play_seed(seed)


@pytest.mark.parametrize("seed", range(4, 36))
def test_further_seeds(seed):
    play_seed(seed)


@pytest.mark.parametrize("rtt_ms", [0, 300])
def test_watches_span_restores(rtt_ms):
    play(watches_span_restores, rtt_ms=rtt_ms)
