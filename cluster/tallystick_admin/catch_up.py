"""Starts a node that came back with an empty directory, and watches until it votes again."""

import time
from collections.abc import Callable
from dataclasses import dataclass

from tallystick_cluster.errors import NodeFailedError
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import log_tail, node_states, process_of, start_node
from tallystick_cluster.node_status import POLL_S
from tallystick_node.consensus.stale_replica import votes_again
from tallystick_node.peers.identity import DATABASE_DIRECTORY
from tallystick_node.storage.disk_space import RESERVE_FILE


@dataclass(frozen=True, slots=True)
class CaughtUp:
    """A ledger whose node votes again.

    Attributes:
        nodes: How many nodes answer.
        entries: What the node has copied.
        size_bytes: Of its store.
    """

    nodes: int
    entries: int
    size_bytes: int


def catch_up(
    layout: ClusterLayout, raft_id: int, on_copied: Callable[[int, int], None]
) -> CaughtUp:
    """Starts the node, and returns when it votes.

    Args:
        layout: The cluster.
        raft_id: Which node.
        on_copied: Called with (entries copied, entries in all) now and then.

    Raises:
        NodeFailedError: Its process ended.
        NodeStateError: It runs already.
    """
    start_node(layout, raft_id)
    directory = layout.node_directory(raft_id)
    while process_of(layout, raft_id) is not None:
        states = {each.raft_id: each.status for each in node_states(layout)}
        there = [each for each in states.values() if each is not None]
        own = states[raft_id]
        copied = 0 if own is None else own.applied_index
        on_copied(copied, max((each.commit_index for each in there), default=0))
        if own is not None and votes_again(directory):
            files = (directory / DATABASE_DIRECTORY).rglob("*")
            size_bytes = sum(
                each.stat().st_size
                for each in files
                if each.is_file() and each.name != RESERVE_FILE
            )
            return CaughtUp(len(there), copied, size_bytes)
        time.sleep(POLL_S)
    raise NodeFailedError(f"node {raft_id} ended: {log_tail(layout, raft_id)}")
