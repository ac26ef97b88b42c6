"""Delays double up to their maximum, and jitter never shortens a wait that a server asked for."""

from tallystick_proto.backoff import Backoff


def test_delays_double_up_to_the_maximum_and_start_again_after_a_reset():
    backoff = Backoff(1, 5)
    assert [backoff.next_delay_s() for _ in range(5)] == [1, 2, 4, 5, 5]
    backoff.reset()
    assert backoff.next_delay_s() == 1


def test_jitter_spreads_delays_over_the_upper_half_of_their_bound():
    lowest, highest = Backoff(2, 60, lambda: 0), Backoff(2, 60, lambda: 1)
    assert [lowest.next_delay_s() for _ in range(3)] == [1, 2, 4]
    assert [highest.next_delay_s() for _ in range(3)] == [2, 4, 8]
    assert (lowest.next_delay_s(at_least_s=100), highest.next_delay_s(at_least_s=100)) == (100, 125)
