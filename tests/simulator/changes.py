"""Helpers for scenes in which nodes join and leave."""

from collections.abc import Callable
from typing import Final

from tests.simulator.membership import members_record
from tests.simulator.node import SimNode
from tests.simulator.scenes.liars import order
from tests.simulator.simulation import Scene, Simulation

from tallystick_ledger.records import NodeRole
from tallystick_node.errors import NotLeaderError, ProposalRefusedError

NEWCOMERS: Final = 3


def with_newcomers(scene: Scene) -> Scene:
    """Marks a scene that starts with three voters and lets higher-numbered nodes join."""
    scene.newcomers = NEWCOMERS  # type: ignore[attr-defined]
    return scene


async def join(simulation: Simulation, raft_id: int, *, votes: bool = True) -> None:
    """Starts a new node, which catches up as a learner and then becomes a voter."""
    simulation[raft_id].start()
    await change(simulation, NodeRole.LEARNER, raft_id)
    await simulation.until(simulation[raft_id].has_caught_up, f"node {raft_id} has the log")
    if votes:
        await change(simulation, NodeRole.VOTER, raft_id)


async def leave(simulation: Simulation, raft_id: int) -> None:
    """Removes a node, and stops it once its vote is no longer needed."""
    node = simulation[raft_id]
    await change(simulation, NodeRole.GONE, raft_id)
    await simulation.until(may_leave(node), f"{node} may be switched off")
    await node.stop()


def may_leave(node: SimNode) -> Callable[[], bool]:
    """Whether a node knows that it can be stopped."""
    return node.running.replica.eligibility.may_leave


async def change(simulation: Simulation, role: NodeRole, raft_id: int, *, number: int = 0) -> None:
    """Has the current leader write a MEMBERS record, and waits until a leader has applied it.

    Args:
        simulation: The running simulation.
        role: The node's new role.
        raft_id: The node to change.
        number: The configuration's number, or 0 for the next one.
    """
    wanted = number or max(node.membership.newest.number for node in simulation.nodes.values()) + 1
    while (leader := await simulation.leader()).membership.newest.number < wanted:
        await propose_change(simulation, leader, role, raft_id, wanted)
        await simulation.sleep(0.05)


async def propose_change(
    simulation: Simulation, leader: SimNode, role: NodeRole, raft_id: int, number: int
) -> bool:
    """Asks a leader to write a MEMBERS record and returns whether it did."""
    draft = simulation.client(simulation.ledger.operator).draft()
    draft.add_encoded(members_record(simulation[raft_id].identity.member, role, number))
    envelope, done = draft.seal().envelope, list[bool]()

    def propose() -> None:
        log_time_ns = leader.running.replica.tip.min_next_timestamp_ns
        try:
            order(leader, envelope, max(0, leader.machine.clock_ns() - log_time_ns))
        except (NotLeaderError, ProposalRefusedError):
            return
        done.append(True)

    leader.do(propose)
    await simulation.sleep(0.001)
    if done:
        simulation.trace.say(leader.name, f"orders: node {raft_id} is {role.name}", number=number)
    return bool(done)


async def lead(simulation: Simulation, raft_id: int) -> SimNode:
    """Makes the given node the leader."""
    while (leader := await simulation.leader()).raft_id != raft_id:
        leader.do(lambda leader=leader: _transfer(leader, raft_id))
        await simulation.sleep(0.5)
    return leader


def _transfer(leader: SimNode, raft_id: int) -> None:
    replica = leader.running.replica
    replica._feed_input(lambda: replica._consensus._core.transfer_leader(raft_id))
