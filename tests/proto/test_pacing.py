"""The pipeline depth, and the byte bounds of the windows at both ends of a connection."""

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


def test_send_window_bounds_bytes_in_flight_and_parked() -> None:
    window, count = SendWindow(limits.MESSAGES_IN_FLIGHT), 0
    window._pacer.record(0.3, 0.0)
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
    assert window.next_message_bytes(queued_bytes) == expected
