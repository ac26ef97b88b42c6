"""Starts a recovered node of a local cluster and waits for it to catch up."""

import time
from collections.abc import Callable
from dataclasses import dataclass

from tallystick_admin.errors import NodeFailedError
from tallystick_admin.node_status import POLL_S
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import log_tail, node_states, process_of, start_node
from tallystick_node.consensus.stale_replica import may_vote_again
from tallystick_node.peers.identity import DATABASE_DIRECTORY
from tallystick_node.storage.disk_space import RESERVE_FILE, total_bytes


@dataclass(frozen=True, slots=True)
class CatchUpResult:
    """The result of a node's catch-up: the number of reachable nodes, and how many log entries and
    bytes the node copied.
    """

    nodes: int
    entries: int
    size_bytes: int


def catch_up(
    layout: ClusterLayout, raft_id: int, on_copied: Callable[[int, int], None]
) -> CatchUpResult:
    """Starts a recovered node and waits until it has caught up and can vote again.

    `on_copied` is called periodically with the copied and the total number of entries.

    Raises:
        NodeFailedError: The node's process exited.
        NodeStateError: The node is already running.
    """
    start_node(layout, raft_id)
    directory = layout.node_directory(raft_id)
    while process_of(layout, raft_id) is not None:
        states = {each.raft_id: each.status for each in node_states(layout)}
        there = [each for each in states.values() if each is not None]
        own = states[raft_id]
        copied = 0 if own is None else own.applied_index
        on_copied(copied, max((each.commit_index for each in there), default=0))
        if own is not None and may_vote_again(directory):
            files = (directory / DATABASE_DIRECTORY).rglob("*")
            data = (each for each in files if each.is_file() and each.name != RESERVE_FILE)
            return CatchUpResult(len(there), copied, total_bytes(data))
        time.sleep(POLL_S)
    raise NodeFailedError(f"node {raft_id} exited: {log_tail(layout, raft_id)}")
