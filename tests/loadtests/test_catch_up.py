"""Stores are checked only after all nodes catch up, so lag is not reported as data loss."""

import random
import signal
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from tests.cluster.nodes import Nodes, nodes_in, until
from tests.cluster.random_transfers import setup_traffic

from tallystick_cluster.manage import NodeState
from tallystick_cluster.raw_submission import submit_all
from tallystick_loadtests import catch_up
from tallystick_loadtests.durability_check import AcknowledgedEnvelopes, read_stored
from tallystick_loadtests.errors import NotCaughtUpError
from tallystick_loadtests.response_counts import header_digests
from tallystick_proto.v1 import ledger_pb2

pytestmark = pytest.mark.thorough

ENVELOPES = 20


def _node(
    raft_id: int, applied: int, last: int | None = None, *, leads: bool = False, term: int = 5
) -> NodeState:
    status = ledger_pb2.GetStatusResponse(
        role="leader" if leads else "follower",
        term=term,
        last_index=applied if last is None else last,
        applied_index=applied,
        raft_id=raft_id,
    )
    return NodeState(raft_id, "", 1, status)


def _silent(raft_id: int) -> NodeState:
    return NodeState(raft_id, "", 1, None)


class Story:
    """Scripted node responses, of which the last repeats. Sleeping advances the clock."""

    def __init__(self, *answers: Sequence[NodeState]) -> None:
        self._answers = answers
        self.asked = 0
        self.now_s = 0.0

    def ask(self) -> Sequence[NodeState]:
        self.asked += 1
        return self._answers[min(self.asked, len(self._answers)) - 1]

    def _sleep(self, seconds: float) -> None:
        self.now_s += seconds

    def wait(self) -> int:
        return catch_up.wait(self.ask, clock_s=lambda: self.now_s, sleep=self._sleep)


def test_catch_up_waits_for_the_slowest_node() -> None:
    leader = _node(1, 9, leads=True)
    story = Story(
        [leader, _node(2, 9), _node(3, 4)],
        [leader, _node(2, 9), _node(3, 8)],
        [leader, _node(2, 9), _node(3, 9)],
    )
    assert story.wait() == 9
    assert story.asked == 3


def test_target_index_includes_the_leaders_unapplied_entries() -> None:
    story = Story(
        [_node(1, 7, 9, leads=True), _node(2, 7), _node(3, 7)],
        [_node(1, 9, 9, leads=True), _node(2, 9), _node(3, 9)],
    )
    assert story.wait() == 9
    assert story.asked == 2


def test_catch_up_waits_for_an_unresponsive_node() -> None:
    """The silent node may be the leader, which alone knows the log's length."""
    story = Story(
        [_silent(1), _node(2, 7), _node(3, 7)],
        [_node(1, 9, leads=True), _node(2, 7), _node(3, 7)],
        [_node(1, 9, leads=True), _node(2, 9), _node(3, 9)],
    )
    assert story.wait() == 9


def test_idle_log_growth_does_not_move_the_target_index() -> None:
    story = Story(
        [_node(1, 9, leads=True), _node(2, 8)],
        [_node(1, 11, leads=True), _node(2, 10)],
    )
    assert story.wait() == 9
    assert story.asked == 2


def test_new_leader_resets_the_target_index() -> None:
    story = Story(
        [_node(1, 9, leads=True), _node(2, 4), _node(3, 9)],
        [_node(1, 9), _node(2, 9), _node(3, 9, 10, leads=True, term=6)],
        [_node(1, 10), _node(2, 10), _node(3, 10, leads=True, term=6)],
    )
    assert story.wait() == 10


def test_deposed_leader_does_not_set_the_target_index() -> None:
    story = Story(
        [_node(1, 4, leads=True), _node(2, 4), _node(3, 4, 9, leads=True, term=6)],
        [_node(1, 9), _node(2, 9), _node(3, 9, leads=True, term=6)],
    )
    assert story.wait() == 9


def test_timeout_is_extended_while_the_slowest_node_progresses() -> None:
    leader = _node(1, 2_000, leads=True)
    story = Story(*([leader, _node(2, applied)] for applied in range(2_001)))
    assert story.wait() == 2_000
    assert story.now_s > 2 * catch_up.PATIENCE_S


@pytest.mark.parametrize(
    ("last", "says"),
    [
        (
            [_node(1, 9, leads=True), _node(2, 4)],
            "the leader's last entry is 9, .*node 2 has applied 4",
        ),
        ([_node(1, 9, leads=True), _silent(2)], "node 2 is unreachable"),
        ([_node(1, 9), _node(2, 9)], "there is no leader"),
    ],
)
def test_stalled_node_raises_not_caught_up(last: list[NodeState], says: str) -> None:
    story = Story(last)
    with pytest.raises(NotCaughtUpError, match=says):
        story.wait()
    assert catch_up.PATIENCE_S <= story.now_s < catch_up.PATIENCE_S + 1


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with nodes_in(tmp_path) as made:
        made.start()
        made.ready()
        yield made


@pytest.mark.extended
@pytest.mark.cluster
def test_node_paused_during_the_load_reports_no_loss_after_catch_up(nodes: Nodes) -> None:
    """If read immediately, its store would be missing the whole load."""
    traffic = setup_traffic(nodes.layout)
    nodes.settled()
    leader = nodes.leader()
    sleeper = next(raft_id for raft_id in nodes.raft_ids if raft_id != leader)
    slept_at = nodes.must_say(sleeper).applied_index
    nodes.signal(sleeper, signal.SIGSTOP)
    acknowledged = AcknowledgedEnvelopes()
    generator = random.Random(3)
    envelopes = [traffic.envelope(generator) for _ in range(ENVELOPES)]
    submit_all(nodes.layout, envelopes)
    for envelope in envelopes:
        acknowledged.add_digests(header_digests(envelope))

    found: list[int] = []
    waiter = threading.Thread(target=lambda: found.append(catch_up.wait_for_all(nodes.layout)))
    waiter.start()
    until(lambda: nodes.must_say(leader).applied_index > slept_at, "the load is applied")
    assert found == []
    nodes.signal(sleeper, signal.SIGCONT)
    until(lambda: found, "the sleeper catches up")
    waiter.join()
    nodes.stop()
    for raft_id in nodes.raft_ids:
        assert read_stored(nodes.directory(raft_id)).lost(acknowledged) == 0
