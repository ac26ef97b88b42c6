import random

import pytest

from tallystick_proto.clock import GuardedClock

SECOND, DAY = 10**9, 86_400 * 10**9
BOOT = 20_000 * DAY


class Machine:
    def __init__(self, wrong_by=0, inherited=None):
        self.elapsed, self.wrong_by = 0, wrong_by
        self.clock = GuardedClock(lambda: self.right + self.wrong_by, lambda: self.elapsed)
        self.clock.guard(inherited)

    @property
    def right(self):
        return BOOT + self.elapsed

    def error(self, wrong_by, after_s=0):
        """Sets the system clock, and returns how wrong the guarded clock is."""
        self.wrong_by = wrong_by
        self.elapsed += after_s * SECOND
        return self.clock.now_ns() - self.right


def test_no_sequence_of_short_jumps_shows_a_future_time():
    machine, chance = Machine(), random.Random(1)
    for _ in range(500):
        jump = chance.choice([DAY + 1, 2 * DAY, 200 * DAY, 730 * DAY, -3 * DAY, -BOOT // 2])
        for _ in range(chance.randint(1, 4)):
            assert machine.error(jump, chance.choice([0, 1, 150])) == min(jump, 0)
            assert machine.clock.jump_ns() == max(jump, 0)
        assert (machine.error(0), machine.clock.jump_ns()) == (0, 0)
        assert machine.error(0, chance.choice([0, 40 * 86_400])) == 0  # a suspension


def test_a_step_is_accepted_once_it_has_itself_lasted_ten_minutes():
    machine = Machine()
    assert [machine.error(2 * DAY, each) for each in (0, 599)] == [0, 0]
    assert [machine.error(9 * DAY, each) for each in (0, 600, 1)] == [0, 0, 9 * DAY]
    assert machine.error(0) == 0
    assert machine.error(9 * DAY, 601) == 0


def test_the_acceptance_of_a_jump_is_announced_until_the_jump_ends():
    for last in (0, 2 * DAY):
        machine, announced = Machine(), []
        for error, after_s in zip((0, *[2 * DAY] * 3, last), (0, 0, 540, 1, 60), strict=True):
            machine.error(error, after_s)
            announced.append(machine.clock.accepts_jump_within(60))
        assert announced == [False, False, False, True, False]


@pytest.mark.parametrize("step", [DAY, SECOND, -SECOND, -400 * DAY])
def test_small_and_backward_steps_apply_at_once(step):
    assert Machine().error(step) == step


def test_only_a_matching_time_confirms_a_jump():
    machine = Machine(-900 * DAY)
    for other, error in ((-2 * DAY, -900 * DAY), (2 * DAY, -900 * DAY), (-DAY // 2, 0)):
        machine.error(0)
        machine.clock.confirm(machine.right + other)
        assert machine.error(0) == error


def test_a_process_that_starts_during_a_jump_follows_an_older_process():
    machine = Machine(9 * DAY, inherited=BOOT)
    assert machine.error(9 * DAY) == 0
    machine.clock.witness_ns = lambda: machine.right + 9 * DAY
    assert machine.error(9 * DAY) == 9 * DAY


def test_an_unguarded_clock_is_the_system_clock():
    clock = GuardedClock(iter([BOOT, 2 * BOOT]).__next__)
    assert [clock.now_ns(), clock.now_ns()] == [BOOT, 2 * BOOT]
