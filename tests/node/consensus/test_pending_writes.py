"""With several writes in flight, each message waits for all writes before it."""

from types import SimpleNamespace

import pytest

from tallystick_node.consensus.actions import Persist
from tallystick_node.consensus.pending_writes import PendingWrites
from tallystick_node.storage import HardState, LogEntry


def ready(number, hard_state=None, entries=(), *, must_sync=False):
    return SimpleNamespace(
        number=number,
        hard_state=hard_state,
        entries=entries,
        must_sync=must_sync,
        messages_after_persist=[number],
    )


def test_messages_and_the_commit_index_follow_their_own_write():
    writes, entry = PendingWrites(4), (8, 2, b"block")
    batches = [
        ready(1, (2, 3, 5), must_sync=True),
        ready(2, (2, 3, 6)),
        ready(3),
        ready(4, None, [entry]),
        ready(5, (3, 1, 7), must_sync=True),
        ready(6, (4, 2, 8), must_sync=True),
    ]
    assert [writes.add(each, 0) for each in batches][:4] == [
        Persist(1, (), HardState(2, 3, 5)),
        None,
        None,
        Persist(4, (LogEntry(*entry),), HardState(2, 3, 6)),
    ]
    for finished, sent, commit in (0, [], 4), (1, [1, 2, 3], 5), (5, [4, 5], 7), (6, [6], 8):
        assert [x for each in writes.pop_durable(finished) for x in each.messages] == sent
        assert writes.durable_commit_index == commit


@pytest.mark.parametrize(("change", "is_written"), [(0, False), (5, True), (6, True), (7, False)])
def test_only_the_commit_of_a_membership_change_is_written_at_once(change, is_written):
    assert bool(PendingWrites(4).add(ready(1, (2, 3, 6)), change)) == is_written
