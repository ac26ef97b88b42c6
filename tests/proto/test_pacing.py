"""The pipeline depth, and the byte bounds of the windows at both ends of a connection."""

from collections import deque

import pytest

from tallystick import limits
from tallystick.transport.send_window import SendWindow
from tallystick_node.clients.stream_window import StreamWindow
from tallystick_node.fair_queue import ConnectionTable
from tallystick_proto.transport.pacing import Pacer

MIB = 1 << 20


def test_slow_commits_among_fast_ones_do_not_split_batches() -> None:
    pacer = Pacer()
    for step in range(1_000):
        pacer.record(0.2 if step % 50 else 0.004, step / 100)
        assert pacer.depth == 1


def test_depth_follows_the_distance_in_both_directions() -> None:
    pacer = Pacer()
    pacer.record(0.004, 0.0)
    pacer.record(0.15, 1.0)
    pacer.record(0.15, 2.0)
    assert (pacer.depth, pacer.interval_s) == (12, pytest.approx(0.0125))
    pacer.record(0.004, 2.1)
    assert pacer.depth == 1


def settled_window_bytes(pacer: Pacer, bytes_per_s: float, round_trip_s: float) -> int:
    """Sends a third of the window at a time over one link, and returns the final window."""
    now_s = free_s = 0.0
    in_flight: deque[tuple[int, float, float]] = deque()
    for _ in range(100):
        while (in_flight_bytes := sum(each[0] for each in in_flight)) < pacer.window_bytes:
            size_bytes = pacer.window_bytes // 3
            free_s = max(free_s, now_s) + size_bytes / bytes_per_s
            in_flight.append((size_bytes, now_s, free_s + round_trip_s))
        size_bytes, sent_s, now_s = in_flight.popleft()
        pacer.record(now_s - sent_s, now_s)
        pacer.record_throughput(size_bytes, now_s - sent_s, in_flight_bytes)
    return pacer.window_bytes


@pytest.mark.parametrize("round_trip_s", [0.002, 0.15, 0.9])
def test_window_holds_about_a_second_of_data_as_the_bandwidth_changes(round_trip_s) -> None:
    for bytes_per_s in (125_000, 1_250_000):
        pacer = Pacer(3 * MIB)
        assert settled_window_bytes(pacer, 1e8, round_trip_s) == 3 * MIB
        assert 0.5 < settled_window_bytes(pacer, bytes_per_s, round_trip_s) / bytes_per_s < 1.5


@pytest.mark.parametrize("commit_s", [0.65, 0.85])
@pytest.mark.parametrize("was_fast", [False, True])
def test_a_share_of_the_window_opens_if_commits_are_slow_without_a_queue(commit_s, was_fast):
    pacer = Pacer(3 * MIB, share=0.6)
    if was_fast:
        pacer.record(0.004, 0.0)
    for step in range(220 if was_fast else 30):
        pacer.record(commit_s, step * commit_s)
        pacer.record_throughput(pacer.window_bytes, commit_s, pacer.window_bytes)
    assert pacer.window_bytes == 3 * MIB


def test_a_queue_does_not_enlarge_a_share_of_the_window() -> None:
    pacer = Pacer(3 * MIB, share=0.6)
    pacer.record(0.15, 0.0)
    assert settled_window_bytes(pacer, 250_000, 0.15) < 0.7 * 250_000


def test_small_payments_do_not_open_the_window() -> None:
    pacer = Pacer(3 * MIB)
    initial_bytes = pacer.window_bytes
    for _ in range(10_000):
        pacer.record_throughput(384, 0.15, 3 * 384)
    assert pacer.window_bytes == initial_bytes


def test_send_window_bounds_bytes_in_flight_and_parked() -> None:
    window, count = SendWindow(limits.MESSAGES_IN_FLIGHT), 0
    window._pacer.record(0.3, 0.0)
    window._pacer.record_throughput(MIB, 0.3, MIB)
    while window.has_room(MIB):
        window.add(count, MIB)
        window.park(count, MIB)
        count += 1
    assert (count, window.parked_count) == (35, 32)
    assert window.has_room(384), "a payment does not wait behind bulk messages"


@pytest.mark.parametrize(
    ("size_bytes", "is_known", "expected"), [(MIB, True, 8), (384, True, 225), (384, False, 8)]
)
def test_stream_window_is_wide_only_for_small_signed_messages(size_bytes, is_known, expected):
    connections, count = ConnectionTable(), 0
    if is_known:
        connections.mark_trusted("client")
    window = StreamWindow(MIB, connections, "client")
    while window.has_room:
        window.add(size_bytes)
        count += 1
    assert count == expected
    window.remove_oldest()
    assert window.has_room


@pytest.mark.parametrize(
    ("commit_s", "queued_bytes", "expected"),
    [(0.012, 128 * 384, MIB), (0.03, 128 * 384, 32 * 384), (0.03, 384, 16 * 384), (0.03, MIB, MIB)],
)
def test_only_many_callers_of_a_distant_ledger_are_split(commit_s, queued_bytes, expected):
    window = SendWindow(limits.MESSAGES_IN_FLIGHT)
    window._pacer.record(commit_s, 0.0)
    window._pacer.record_throughput(MIB, commit_s, MIB)
    assert window.next_message_bytes(queued_bytes) == expected
