"""Scenes with faults while nodes join, leave and return.

Nodes 1, 2 and 3 are the initial members. Nodes 4, 5 and 6 may join.
"""

import itertools
from typing import Final

from tallystick_core import RaftCore, RaftMessageType
from tests.simulator.changes import (
    change,
    join,
    lead,
    leave,
    may_leave,
    propose_change,
    with_newcomers,
)
from tests.simulator.scenes.liars import order, payment_of
from tests.simulator.simulation import Simulation

from tallystick_ledger.records import NodeRole

_WORDS: Final = (
    RaftMessageType.APPEND,
    RaftMessageType.HEARTBEAT,
    RaftMessageType.REQUEST_VOTE,
    RaftMessageType.REQUEST_PRE_VOTE,
)


def _tells(frame: bytes, commit_index: int) -> bool:
    """Whether a frame is a Raft request that announces `commit_index` as committed."""
    if not frame:
        return False
    told = RaftCore.peek(frame)
    return told.commit >= commit_index and told.msg_type in _WORDS


def _part(simulation: Simulation, *groups: tuple[int, ...]) -> None:
    """Partitions the nodes into the given groups."""
    for group in groups:
        others = [raft_id for other in groups if other is not group for raft_id in other]
        for raft_id in group:
            simulation.network.isolate(raft_id, others)


async def _pay_on_both_sides(simulation: Simulation) -> None:
    """Lets each side elect and commit what it can."""
    payment = simulation.start(simulation.customers.pay())
    await simulation.sleep(8.0)
    simulation.network.repair()
    await payment


@with_newcomers
async def all_nodes_are_replaced(simulation: Simulation) -> None:
    """Nodes 4, 5 and 6 replace 1, 2 and 3 during payments. No payment waits long."""

    async def replace() -> None:
        for newcomer, leaver in ((4, 1), (5, 2), (6, 3)):
            await join(simulation, newcomer)
            await leave(simulation, leaver)

    await simulation.leader()
    replaced = simulation.start(replace())
    for payer in itertools.cycle(range(4)):
        await simulation.customers.pay_within(1.0, payer)
        await simulation.sleep(0.05)
        if replaced.done():
            break


@with_newcomers
async def two_restart_with_old_members(simulation: Simulation) -> None:
    """Node 4 joins and 1 leaves. Then 1 and 2 lose power and are partitioned from 3 and 4."""
    await lead(simulation, 3)
    await join(simulation, 4)
    await change(simulation, NodeRole.GONE, 1)
    _part(simulation, (1, 2), (3, 4))
    for raft_id in (1, 2):
        simulation[raft_id].crash(loses_all=True)
        simulation[raft_id].start()
    await _pay_on_both_sides(simulation)


@with_newcomers
async def a_change_waits_for_the_kernel(simulation: Simulation) -> None:
    """Node 1 cannot be removed until the leader's slow kernel has applied node 4's promotion."""
    leader = await lead(simulation, 3)
    await join(simulation, 4, votes=False)
    number = leader.membership.newest.number
    leader.machine.apply_s = 4.0
    await propose_change(simulation, leader, NodeRole.VOTER, 4, number + 1)
    while not await propose_change(simulation, leader, NodeRole.GONE, 1, number + 2):
        await simulation.sleep(0.05)
    await simulation.sleep(0.05)
    _part(simulation, (1, 3), (2, 4))
    await _pay_on_both_sides(simulation)


@with_newcomers
async def a_voter_has_a_slow_kernel(simulation: Simulation) -> None:
    """Node 3 has committed but not applied two changes when it is partitioned with removed node
    1.
    """
    await lead(simulation, 2)
    await join(simulation, 4, votes=False)
    simulation[3].machine.apply_s = 4.0
    await change(simulation, NodeRole.VOTER, 4)
    await change(simulation, NodeRole.GONE, 1)
    await simulation.customers.pay()
    _part(simulation, (1, 3), (2, 4))
    await _pay_on_both_sides(simulation)


@with_newcomers
async def a_candidate_hears_of_a_change(simulation: Simulation) -> None:
    """Only node 2 knows that 4 is a voter. It tells 1 in a vote rejection, before 3 elects 1."""
    leader = await lead(simulation, 2)
    await join(simulation, 4, votes=False)
    change_index = leader.running.replica.last_index + 1

    def stops(sender: int, _: int, frame: bytes) -> bool:
        if sender == 2:
            return _tells(frame, change_index)
        asks = bool(frame) and RaftCore.peek(frame).msg_type == RaftMessageType.REQUEST_PRE_VOTE
        return sender == 3 and asks

    simulation.network.stops = stops
    simulation.network.later_s[3, 1] = 0.3
    simulation[1].machine.apply_s = 4.0
    await propose_change(simulation, leader, NodeRole.VOTER, 4, leader.membership.newest.number + 1)
    await simulation.sleep(0.1 + simulation.network.round_trip_s)
    leader.do(lambda: order(leader, payment_of(simulation)))
    await simulation.sleep(15.0)


@with_newcomers
async def a_node_was_away_when_another_joined(simulation: Simulation) -> None:
    """Node 3 does not know node 4, which has the longest log and must be elected after 1 fails."""
    simulation[3].kill()
    await join(simulation, 4)
    await lead(simulation, 4)
    simulation[2].kill()
    simulation.network.stops = lambda sender, *_: sender == 1
    payment = simulation.start(simulation.customers.pay())
    await simulation.sleep(0.5)
    simulation[1].kill()
    simulation[4].kill()
    simulation.network.repair()
    for raft_id in (2, 3, 4):
        simulation[raft_id].start()
    await simulation.until(simulation.leading, "a leader of three nodes", within_s=10.0)
    await payment


@with_newcomers
async def a_node_returns_to_strangers(simulation: Simulation) -> None:
    """Both peers are replaced while node 3 is down. It catches up from node 4 and votes with it."""
    simulation[3].kill()
    for newcomer, leaver in ((4, 1), (5, 2)):
        await join(simulation, newcomer)
        await leave(simulation, leaver)
    simulation[3].start()
    await simulation.until(simulation[3].has_caught_up, "node 3 has the log", within_s=10.0)
    simulation[5].kill()
    await simulation.customers.pay_within(5.0)


@with_newcomers
async def two_nodes_become_one(simulation: Simulation) -> None:
    """Leader 2 cannot announce its own removal. Node 1 needs its vote again, then loses power."""
    await leave(simulation, 3)
    leader = await lead(simulation, 2)
    change_index, number = (
        leader.running.replica.last_index + 1,
        leader.membership.newest.number + 1,
    )
    simulation.network.stops = lambda sender, _, frame: sender == 2 and _tells(frame, change_index)
    await propose_change(simulation, leader, NodeRole.GONE, 2, number)
    await simulation.until(
        lambda: leader.membership.newest.number == number, "node 2 knows that it left"
    )
    await simulation.until(may_leave(simulation[2]), "node 2 may be switched off")
    simulation[2].kill()
    simulation[1].crash(loses_all=True)
    simulation[1].start()
    await simulation.customers.pay_within(5.0)


@with_newcomers
async def a_leader_removes_itself(simulation: Simulation) -> None:
    """A removed leader transfers leadership and afterwards only votes."""
    leader = await simulation.leader()
    await simulation.customers.pay()
    await change(simulation, NodeRole.GONE, leader.raft_id)
    await simulation.customers.pay_within(1.0)
    await simulation.sleep(2.0)


@with_newcomers
async def an_order_is_written_twice(simulation: Simulation) -> None:
    """A leader repeats node 4's addition as a learner after its promotion. Node 4 stays a voter."""
    await join(simulation, 4)
    leader = await simulation.leader()
    await propose_change(simulation, leader, NodeRole.LEARNER, 4, 1)
    await simulation.sleep(1.0)
    if 4 not in leader.membership.newest.voters:
        simulation.checks.fail("node 4 has lost its vote")


@with_newcomers
async def a_learner_lacks_much(simulation: Simulation) -> None:
    """A lagging learner is not promoted until it has kept up for some seconds."""
    for _ in range(30):
        await simulation.customers.pay()
    simulation.network.stops = lambda _, to, frame: to == 4 and len(frame) > 300
    simulation[4].start()
    await change(simulation, NodeRole.LEARNER, 4)
    await simulation.sleep(5.0)
    leader = await simulation.leader()
    if leader.running.replica.eligibility.is_caught_up(4):
        simulation.checks.fail("node 4 may vote, and has no log")
    simulation.network.repair()
    await simulation.until(
        lambda: leader.running.replica.eligibility.is_caught_up(4), "node 4 keeps up"
    )
    await change(simulation, NodeRole.VOTER, 4)


@with_newcomers
async def a_removed_node_comes_back(simulation: Simulation) -> None:
    """A removed node restarts from an old image with its keys, and must not disrupt the leader."""
    image = simulation[1].back_up()
    await join(simulation, 4)
    await leave(simulation, 1)
    simulation[1].put_back(*image)
    simulation[1].start()
    leader = await simulation.leader()
    for _ in range(20):
        await simulation.customers.pay_within(0.5)
        await simulation.sleep(0.5)
    if simulation.leading() is not leader:
        simulation.checks.fail(f"{leader} has lost the lead to a node that was removed")


@with_newcomers
async def a_newcomer_copies_the_log(simulation: Simulation) -> None:
    """A new node gets the old log at the configured rate, without delaying payments."""
    for node in simulation.members:
        work = node.config.work.model_copy(update={"newcomer_bytes_per_s": 1024})
        node.config = node.config.model_copy(update={"work": work})
        node.kill()  # entries in a leader's memory are not throttled
        node.start()
    leader = await simulation.leader()
    store, wanted = leader.running.store, leader.running.replica.last_index
    log_bytes = sum(len(payload) for _, payload in store.payloads(1, wanted + 1))
    simulation[4].start()
    await change(simulation, NodeRole.LEARNER, 4)
    began_s = simulation.loop.time()
    while simulation[4].running.reads.applied_index < wanted:
        await simulation.customers.pay_within(1.0)
    if simulation.loop.time() - began_s < log_bytes / 1024 / 2:
        simulation.checks.fail(f"the newcomer got {log_bytes} bytes at once")
