"""Rolling restarts of a local cluster.

A node is stopped only when all nodes are connected and caught up, so the others always form a
majority. The leader goes last and transfers leadership as it stops. If a node does not come back,
the rest are not restarted. A lock serialises restarts, since two at once could stop a majority.
"""

import time
from collections.abc import Sequence
from typing import Final

from tallystick.texts.text_files import locked
from tallystick_admin.errors import NodeFailedError, NotReadyError
from tallystick_admin.node_status import POLL_S
from tallystick_cluster.errors import NodeStateError
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import (
    NodeState,
    is_loading,
    log_tail,
    node_states,
    process_of,
    start_node,
    stop_nodes,
)
from tallystick_proto.v1.ledger_pb2 import GetStatusResponse

CATCH_UP_TIMEOUT_S: Final = 60.0


def restart_nodes(layout: ClusterLayout, timeout_s: float = CATCH_UP_TIMEOUT_S) -> list[int]:
    """Restarts the nodes one at a time, the leader last, and returns their order.

    All nodes must be running. `timeout_s` is the time that each node has to restart and catch up.

    Raises:
        NodeStateError: A node is not running. Nothing was stopped.
        NodeFailedError: A restarted node exited. The rest were not restarted.
        NotReadyError: A node did not catch up in time. The rest were not restarted.
    """
    with locked(layout.directory / "restart"):
        return _restart_nodes(layout, timeout_s)


def _restart_nodes(layout: ClusterLayout, timeout_s: float) -> list[int]:
    waiting = [node.raft_id for node in layout.nodes]
    for raft_id in waiting:
        if process_of(layout, raft_id) is None:
            raise NodeStateError(
                f"node {raft_id} is not running: start it before a rolling restart"
            )
    restarted: list[int] = []
    while waiting:
        leader = _wait_healthy(layout, timeout_s, restarted)
        raft_id = next((each for each in waiting if each != leader), leader)
        waiting.remove(raft_id)
        stop_nodes(layout, [raft_id])
        start_node(layout, raft_id)
        restarted.append(raft_id)
    _wait_healthy(layout, timeout_s, restarted)
    return restarted


def _wait_healthy(layout: ClusterLayout, timeout_s: float, restarted: Sequence[int]) -> int:
    """Waits until all nodes are connected and caught up, and returns the leader's ID."""
    deadline_s, committed = time.monotonic() + timeout_s, None
    rest = _describe_remaining(layout, restarted)
    while True:
        states = node_states(layout)
        for state in states:
            if state.pid is None:
                tail = log_tail(layout, state.raft_id)
                raise NodeFailedError(f"node {state.raft_id} exited{rest}\n{tail}")
        statuses = [state.status for state in states if state.status is not None]
        leaders = [status.raft_id for status in statuses if status.role == "leader"]
        # Compare with the previous poll's commit index: under load, the latest one is always ahead.
        missing = [state.raft_id for state in states if not _is_whole(state.status, committed)]
        if not missing and len(leaders) == 1:
            return leaders[0]
        if is_loading(layout):
            deadline_s = time.monotonic() + timeout_s
        elif time.monotonic() > deadline_s:
            raise NotReadyError(_timeout_message(states, missing, timeout_s) + rest)
        committed = max((status.commit_index for status in statuses), default=None)
        time.sleep(POLL_S)


def _is_whole(status: GetStatusResponse | None, committed: int | None) -> bool:
    return (
        status is not None
        and committed is not None
        and status.applied_index >= committed
        and all(peer.connected for peer in status.peers)
    )


def _timeout_message(states: Sequence[NodeState], missing: Sequence[int], timeout_s: float) -> str:
    silent = [state.raft_id for state in states if state.status is None]
    if silent:
        return f"node {silent[0]} did not respond within {timeout_s:.0f} s"
    if missing:
        return f"node {missing[0]} has not caught up within {timeout_s:.0f} s"
    return f"no leader was elected within {timeout_s:.0f} s"


def _describe_remaining(layout: ClusterLayout, restarted: Sequence[int]) -> str:
    """Describes the nodes that have not been restarted yet, or returns ""."""
    rest = [str(node.raft_id) for node in layout.nodes if node.raft_id not in restarted]
    return f"; not restarted: node {', '.join(rest)}" if rest else ""
