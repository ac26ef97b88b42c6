"""Tests when a group commit of small messages is complete, using fake timers."""

import pytest

from tallystick_node.limits import (
    GROUP_WAIT_ABOVE,
    GROUP_WAIT_COMMITS,
    GROUP_WAIT_LONGEST_S,
    GROUP_WAIT_S,
    UNCOMMITTED_WAIT_S,
)
from tallystick_node.writing.group_commit import GroupCommit, Timer

MANY = 10 * GROUP_WAIT_ABOVE


class FakeTimers:
    """Timers that the test fires by hand. Only the latest one fires."""

    def __init__(self) -> None:
        self.waits: list[float] = []
        self.completed = 0
        self.company = GroupCommit(self.call_later, self.complete)

    def call_later(self, delay_s: float, callback: object) -> Timer:
        assert callable(callback)
        self.waits.append(delay_s)
        self.ring = callback
        return self

    def cancel(self) -> None:
        pass

    def complete(self) -> None:
        self.completed += 1


@pytest.fixture
def timers() -> FakeTimers:
    return FakeTimers()


def test_group_commit_does_not_wait_at_low_concurrency(timers: FakeTimers) -> None:
    for messages in range(1, GROUP_WAIT_ABOVE + 1):
        timers.company.on_proposed(messages)
        timers.company.on_committed(0.003)
        assert not timers.company.is_collecting


def test_group_completes_at_size_of_previous_group(timers: FakeTimers) -> None:
    company = timers.company
    company.on_proposed(MANY)
    company.on_arrival(MANY)
    assert company.is_collecting, "it could not leave yet"
    company.on_committed(0.003)
    company.on_arrival(MANY - 1)
    assert timers.completed == 0
    company.on_arrival(MANY)
    assert timers.completed == 1


@pytest.mark.parametrize(
    ("commit_s", "wait_s"),
    [
        (GROUP_WAIT_S / 100, GROUP_WAIT_S),
        (0.005, 0.005 * GROUP_WAIT_COMMITS),
        (1.0, GROUP_WAIT_LONGEST_S),
    ],
)
def test_group_wait_adapts_to_commit_latency(
    timers: FakeTimers, commit_s: float, wait_s: float
) -> None:
    for _ in range(100):
        timers.company.on_proposed(MANY)
        assert timers.waits[-1] == UNCOMMITTED_WAIT_S
        timers.company.on_committed(commit_s)
    assert timers.waits[-1] == pytest.approx(wait_s, rel=0.01)
    timers.ring()
    assert not timers.company.is_collecting
    assert timers.completed == 1


def test_lost_leadership_ends_the_wait(timers: FakeTimers) -> None:
    timers.company.on_proposed(MANY)
    timers.company.reset()
    assert not timers.company.is_collecting
    timers.company.on_committed(0.003)
    assert not timers.company.is_collecting


def test_a_refused_group_is_tried_again(timers: FakeTimers) -> None:
    timers.company.on_proposal_dropped()
    timers.company.on_arrival(MANY)
    assert timers.company.is_collecting, "not with each message that comes"
    timers.ring()
    assert timers.completed == 1
