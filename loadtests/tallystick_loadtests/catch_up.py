"""Waits until all nodes have applied the leader's log.

An envelope is acknowledged once a majority has it on disk. A node that is stopped before it
receives the envelope would wrongly appear to have lost it. The nodes are therefore stopped only
when:

1. every node responds and one is the leader, whose log has everything ever acknowledged; and
2. every node has applied that log up to its length when the leader was first seen. A new leader or
   term restarts the wait.

If a node never catches up, the run fails with an error and does not report losses.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import NodeState, node_states
from tallystick_loadtests.errors import NotCaughtUpError

# How long to wait without any progress of the slowest node.
PATIENCE_S: Final = 30.0
POLL_S: Final = 0.05

Ask = Callable[[], Sequence[NodeState]]


@dataclass(frozen=True, slots=True)
class CatchUpTarget:
    """The log index that all nodes must apply, and the leader and term that set it."""

    leader: int
    term: int
    index: int


def wait_for_all(layout: ClusterLayout) -> int:
    """Waits until all nodes have applied the leader's log and returns that index.

    Nothing may be submitted to the cluster while waiting.

    Raises:
        NotCaughtUpError: A node stays unreachable or behind.
    """
    return wait(lambda: node_states(layout))


def wait(
    ask: Ask,
    *,
    clock_s: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> int:
    """Polls `ask` until all nodes have caught up, and fails if they stop progressing.

    Raises:
        NotCaughtUpError: There was no progress for `PATIENCE_S`.
    """
    goal: CatchUpTarget | None = None
    best = (-1, -1)
    better_s = clock_s()
    while True:
        states = ask()
        goal = _target_index(states, goal)
        if goal is not None and all(_applied_index(state) >= goal.index for state in states):
            return goal.index
        progress = (
            sum(state.status is not None for state in states),
            min(map(_applied_index, states)),
        )
        now_s = clock_s()
        if progress > best:
            best, better_s = progress, now_s
        elif now_s - better_s >= PATIENCE_S:
            raise NotCaughtUpError(_timeout_message(states, goal))
        sleep(POLL_S)


def _target_index(
    states: Sequence[NodeState], before: CatchUpTarget | None
) -> CatchUpTarget | None:
    """Returns the index to reach, which changes only with the leader or term.

    Returns None while a node is unreachable or there is no leader.
    """
    statuses = [state.status for state in states if state.status is not None]
    leaders = [status for status in statuses if status.role == "leader"]
    if len(statuses) < len(states) or not leaders:
        return None
    # A deposed leader may not know it yet.
    leader = max(leaders, key=lambda status: status.term)
    if before is not None and (before.leader, before.term) == (leader.raft_id, leader.term):
        return before
    return CatchUpTarget(leader.raft_id, leader.term, leader.last_index)


def _applied_index(state: NodeState) -> int:
    """Returns a node's applied index, or -1 if it is unreachable."""
    return -1 if state.status is None else state.status.applied_index


def _timeout_message(states: Sequence[NodeState], goal: CatchUpTarget | None) -> str:
    each = ", ".join(
        f"node {state.raft_id} "
        + (
            "is unreachable"
            if state.status is None
            else f"has applied {state.status.applied_index}"
        )
        for state in states
    )
    wanted = (
        ("there is no leader") if goal is None else (f"the leader's last entry is {goal.index}")
    )
    return f"the nodes did not catch up, so lost envelopes cannot be counted: {wanted}, {each}"
