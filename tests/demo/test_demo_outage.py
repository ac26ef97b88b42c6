"""The demo's reports on the leader: that there is none, which node led, and the outage's length."""

import time
from unittest.mock import Mock

import pytest

from tallystick_admin.errors import NotReadyError
from tallystick_cluster import manage
from tallystick_cluster.layout import create_cluster
from tallystick_cluster.manage import NodeState
from tallystick_demo import nodes
from tallystick_demo.leader_outage import find_leader, longest_gap_s
from tallystick_proto.v1 import ledger_pb2

pytestmark = pytest.mark.thorough


def _state(raft_id: int, role: str | None) -> NodeState:
    status = None if role is None else ledger_pb2.GetStatusResponse(raft_id=raft_id, role=role)
    return NodeState(raft_id, "127.0.0.1:1", 1, status)


async def test_a_start_without_a_leader_reports_the_whole_wait(tmp_path, monkeypatch) -> None:
    layout = create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())
    monkeypatch.setattr(nodes, "start_node", Mock())
    monkeypatch.setattr(manage, "process_of", Mock())  # the node runs, but never responds
    monkeypatch.setattr(nodes, "READY_POLL_S", 0.01)
    monkeypatch.setattr(nodes, "READY_TIMEOUT_S", 1.0)
    with pytest.raises(NotReadyError, match="no leader was elected within 1 s"):
        async with nodes.running_cluster(layout, Mock()):
            pass


def test_leader_is_identified_by_its_reported_role() -> None:
    assert find_leader([_state(1, "follower"), _state(2, "leader"), _state(3, None)]) == 2


@pytest.mark.parametrize("roles", [("follower", "candidate", None), ("leader", "leader", None)])
def test_error_is_raised_unless_exactly_one_node_leads(roles: tuple[str | None, ...]) -> None:
    with pytest.raises(NotReadyError, match="expected exactly one leader"):
        find_leader([_state(raft_id, role) for raft_id, role in enumerate(roles, start=1)])


@pytest.mark.parametrize(
    ("acknowledged_at_s", "longest_s"),
    [
        ([], 0.0),
        ([1.0, 2.0], 0.0),  # no response after the kill
        ([9.0, 10.5, 12.5, 13.0], 2.0),
        ([1.0, 13.0, 13.5], 3.0),  # the gap before the kill does not count
    ],
)
def test_outage_is_measured_from_the_kill(acknowledged_at_s: list[float], longest_s: float) -> None:
    assert longest_gap_s(acknowledged_at_s, killed_at_s=10.0) == longest_s
