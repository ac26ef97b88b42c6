"""Kills the leader during the demo, restarts it and measures the outage.

The leader is killed with SIGKILL while requests are in flight. Blocking calls are short and run in
threads, so requests continue and the task can be cancelled at any time.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from tallystick_admin.errors import NotReadyError
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import NodeState, kill_node, node_states, start_node

LEADER_TIMEOUT_S: Final = 10.0
CATCH_UP_TIMEOUT_S: Final = 60.0
POLL_S: Final = 0.05
# The leader's downtime: long enough for the others to elect a new leader and continue.
AWAY_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class Outage:
    """The Raft ids and monotonic timestamps of a leader failover.

    `node` was killed: its process was gone at `killed_at_s`, restarted at `started_at_s` and caught
    up at `back_at_s`. `successor` was the leader after that.
    """

    node: int
    successor: int
    killed_at_s: float
    started_at_s: float
    back_at_s: float


async def kill_and_restart(layout: ClusterLayout, tell: Callable[[str], None]) -> Outage:
    """Kills the leader, restarts it after a pause and waits until it has caught up.

    `tell` is called with a progress message for each step.

    Raises:
        NotReadyError: There is no leader, or the node did not catch up in time.
        NodeStateError: The leader's process had already exited.
    """
    node = await _wait_for_leader(layout, time.monotonic() + LEADER_TIMEOUT_S)
    await asyncio.to_thread(kill_node, layout, node)
    killed_at_s = time.monotonic()
    tell(f"node {node}, the leader, was killed with SIGKILL")
    await asyncio.sleep(AWAY_S)
    await asyncio.to_thread(start_node, layout, node)
    started_at_s = time.monotonic()
    tell(f"node {node} was restarted")
    successor = await _wait_for_catch_up(layout, node, started_at_s + CATCH_UP_TIMEOUT_S)
    tell(f"node {node} has caught up; node {successor} is the leader")
    return Outage(node, successor, killed_at_s, started_at_s, time.monotonic())


def find_leader(states: Sequence[NodeState]) -> int:
    """Returns the Raft id of the node that reports itself as leader.

    Raises:
        NotReadyError: There is not exactly one leader.
    """
    leaders = [each.raft_id for each in states if each.status and each.status.role == "leader"]
    if len(leaders) != 1:
        raise NotReadyError(f"expected exactly one leader, found {len(leaders)}")
    return leaders[0]


def longest_gap_s(acknowledged_at_s: Sequence[float], killed_at_s: float) -> float:
    """Returns the longest gap between acknowledgements after the leader was killed, in seconds.

    `acknowledged_at_s` must be ascending and use the same clock as `killed_at_s`.
    """
    after = [killed_at_s, *(at_s for at_s in acknowledged_at_s if at_s > killed_at_s)]
    return max((later - earlier for earlier, later in pairwise(after)), default=0.0)


async def _wait_for_leader(layout: ClusterLayout, deadline_s: float) -> int:
    """Polls until exactly one node is leader and returns its Raft id."""
    while True:
        try:
            return find_leader(await asyncio.to_thread(node_states, layout))
        except NotReadyError:
            if time.monotonic() > deadline_s:
                raise
        await asyncio.sleep(POLL_S)


async def _wait_for_catch_up(layout: ClusterLayout, node: int, deadline_s: float) -> int:
    """Waits until `node` has caught up and returns the Raft id of its leader.

    The node has caught up once it has applied everything that was committed when it first
    responded.
    """
    target_index: int | None = None
    while time.monotonic() < deadline_s:
        states = await asyncio.to_thread(node_states, layout)
        status = {each.raft_id: each.status for each in states}[node]
        indexes = [each.status.commit_index for each in states if each.status]
        if status is not None:
            target_index = max(indexes) if target_index is None else target_index
            if status.applied_index >= target_index and status.HasField("leader"):
                return status.leader.raft_id
        await asyncio.sleep(POLL_S)
    raise NotReadyError(
        f"node {node} did not catch up with the leader within {CATCH_UP_TIMEOUT_S:.0f} s"
    )
