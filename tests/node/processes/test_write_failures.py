"""A node whose writes fail exits without acknowledging anything.

The file size limit (RLIMIT_FSIZE) can be set on a running process and only affects regular files.
It causes a real write(2) failure in the middle of a write-ahead log record, without external tools.
tests/faults covers failing syncs and full disks.
"""

import resource

import pytest
from tests.cluster.disk_scenarios import Break, all_fail, follower_fails, leader_fails
from tests.cluster.nodes import Nodes

from tallystick_node.peers.identity import DATABASE_DIRECTORY
from tallystick_node.storage.disk_space import total_bytes

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def _stop_growth(nodes: Nodes, raft_id: int) -> None:
    """Limits the node's files to the current size of its write-ahead log."""
    rocks = nodes.directory(raft_id) / DATABASE_DIRECTORY / "rocks"
    longest = max(total_bytes([path]) for path in rocks.glob("*.log"))
    assert longest > 100_000  # the node's own log messages must still fit
    resource.prlimit(nodes.pid(raft_id), resource.RLIMIT_FSIZE, (longest, longest))


NO_ROOM = Break(_stop_growth, ["persist: write: ", "File too large"])


def test_follower_exits_without_acknowledging_on_write_failure(nodes: Nodes) -> None:
    follower_fails(nodes, NO_ROOM)


def test_leader_exits_without_acknowledging_on_write_failure(nodes: Nodes) -> None:
    leader_fails(nodes, NO_ROOM)


def test_nothing_is_acknowledged_when_writes_fail_on_all_nodes(nodes: Nodes) -> None:
    all_fail(nodes, NO_ROOM)
