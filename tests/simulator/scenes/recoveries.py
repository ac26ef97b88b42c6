"""Scenes in which nodes lose their disks and are recovered empty under the same ids."""

from tallystick_core import RaftMessageType
from tests.simulator.changes import join, leave, with_newcomers
from tests.simulator.lost_disks import come_back, is_refused, lose_disk, sign, until_it_votes
from tests.simulator.simulation import Simulation
from tests.simulator.trouble import PROFILES, Trouble


async def a_disk_is_lost(simulation: Simulation) -> None:
    """A node is recovered during payments. Afterwards the cluster tolerates another failure."""
    leader = await simulation.leader()
    lost = (await simulation.followers())[0]
    lose_disk(lost)
    for _ in range(20):
        await simulation.customers.pay()
    await come_back(lost)
    for _ in range(5):
        await simulation.customers.pay()
    await until_it_votes(lost)
    leader.crash()
    await simulation.customers.pay_within(10.0)


async def the_transfer_after_a_recovery_is_lost(simulation: Simulation) -> None:
    """The leader remembers the emptied node's log for a while. Neither accuses the other."""
    leader, (lost, _) = await simulation.leader(), await simulation.followers()
    await simulation.customers.pay()
    await simulation.sleep(1.0)
    lose_disk(lost)
    timeout_now = bytes([int(RaftMessageType.TIMEOUT_NOW)])
    simulation.network.stops = lambda _sender, _to, frame: frame[4:5] == timeout_now
    await come_back(lost)
    await simulation.sleep(5.0)
    await simulation.customers.pay_within(0.5)
    simulation.network.stops = lambda *_: False
    await until_it_votes(lost)
    if "older_copy" in leader.running.replica.recent_alarms():
        simulation.checks.fail("the leader took a recovery for an older copy")


async def an_emptied_node_is_asked_to_elect(simulation: Simulation) -> None:
    """The emptied node had the last payments. A candidate that lacks them asks for its vote."""
    leader = await simulation.leader()
    lost, behind = await simulation.followers()
    behind.kill()
    for _ in range(3):
        await simulation.customers.pay()
    lose_disk(lost)
    simulation.network.stops = lambda sender, to, frame: (
        (sender, to, len(frame) > 300)
        == (
            leader.raft_id,
            behind.raft_id,
            True,
        )
    )
    behind.start()
    await come_back(lost)
    leader.crash()
    await simulation.sleep(10.0)


async def two_of_three_are_emptied(simulation: Simulation) -> None:
    """Neither may recover, since acknowledged data could be lost. Then one disk is found."""
    await simulation.leader()
    first, second = await simulation.followers()
    await simulation.customers.pay()
    find = lose_disk(first)
    lose_disk(second)
    for node in (first, second):
        if not await is_refused(sign(node), "requires a response from every other node"):
            simulation.checks.fail(f"{node} may come back without a majority")
    find()
    await come_back(second)


async def a_lost_disk_is_found_again(simulation: Simulation) -> None:
    """A lost disk reappears after its node was recovered. It is stale, so peers reject it."""
    simulation.may_complain.append("known here with a different incarnation")
    lost = (await simulation.followers())[0]
    find_old = lose_disk(lost)
    await come_back(lost)
    await until_it_votes(lost)
    leader = await simulation.leader()
    (behind,) = set(await simulation.followers()) - {lost}
    behind.kill()
    await simulation.customers.pay()
    find_new = lose_disk(lost)
    find_old()
    leader.crash()
    behind.start()
    await simulation.sleep(10.0)
    find_new()


async def a_disk_is_lost_in_trouble(simulation: Simulation) -> None:
    """Crashes, wrong clocks and a bad network occur before and while the node catches up."""
    simulation.may_complain.append("SYNCED is missing")  # no node starts without a directory
    everything, elections, _, bad_network, *_ = PROFILES
    lost = simulation.chance.choice(list(simulation.nodes.values()))
    await Trouble(everything, 2.0)(simulation)
    lost.crash()
    await simulation.sleep(1.0)
    lose_disk(lost)
    await Trouble(bad_network, 1.0)(simulation)
    simulation.repair(but=lost)
    await come_back(lost)
    await Trouble(elections, 3.0)(simulation)
    simulation.repair()
    await until_it_votes(lost)


@with_newcomers
async def a_first_node_returns_to_others(simulation: Simulation) -> None:
    """An original node loses its disk after 4 joined and 2 left. Its log starts with node 2."""
    await join(simulation, 4)
    await leave(simulation, 2)
    lost = simulation[1]
    lose_disk(lost)
    await simulation.customers.pay()
    await come_back(lost)
    await until_it_votes(lost)
    (await simulation.leader()).crash()
    await simulation.customers.pay_within(10.0)


@with_newcomers
async def a_newcomer_loses_its_disk(simulation: Simulation) -> None:
    """A node that joined later recovers like any other, and further nodes can still join."""
    await join(simulation, 4)
    await simulation.customers.pay()
    lose_disk(simulation[4])
    await come_back(simulation[4])
    await until_it_votes(simulation[4])
    await join(simulation, 5)
    await leave(simulation, 1)
    await simulation.customers.pay()
