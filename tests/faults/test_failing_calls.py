"""A node whose syncs or writes fail exits with a clear message and acknowledges nothing more.

SIGKILL leaves the page cache intact, so kill tests prove nothing about syncs. These tests would
catch an acknowledgement that did not wait for its sync.
"""

import errno
import os

import pytest
from tests.cluster.disk_scenarios import Break, all_fail, follower_fails, leader_fails
from tests.cluster.nodes import Nodes
from tests.faults import libfiu

pytestmark = [pytest.mark.faults, pytest.mark.cluster, pytest.mark.timeout(180)]


def _failing(call: str, error: int, *says: str) -> Break:
    return Break(
        lambda nodes, raft_id: libfiu.enable(nodes, raft_id, call, error),
        [*says, os.strerror(error)],
    )


# The sync of the write-ahead log.
SYNC_EIO = _failing(libfiu.FDATASYNC, errno.EIO, "persist: sync: ", "While fdatasync")
SYNC_ENOSPC = _failing(libfiu.FDATASYNC, errno.ENOSPC, "persist: sync: ", "While fdatasync")
# The marker of the last sync, stored outside RocksDB.
MARK_EIO = _failing(libfiu.PWRITE, errno.EIO, "persist: sync: ")

BREAKS = pytest.mark.parametrize(
    "breaking",
    [
        pytest.param(SYNC_EIO, id="fdatasync EIO"),
        pytest.param(SYNC_ENOSPC, id="fdatasync ENOSPC", marks=pytest.mark.extended),
        pytest.param(MARK_EIO, id="pwrite EIO", marks=pytest.mark.extended),
    ],
)


@BREAKS
def test_follower_with_failing_disk_exits_without_acknowledging(
    nodes: Nodes, breaking: Break
) -> None:
    follower_fails(nodes, breaking)


@BREAKS
def test_leader_with_failing_disk_exits_without_acknowledging(
    nodes: Nodes, breaking: Break
) -> None:
    leader_fails(nodes, breaking)


@BREAKS
def test_no_write_is_acknowledged_when_all_disks_fail(nodes: Nodes, breaking: Break) -> None:
    all_fail(nodes, breaking)
