"""Scenes in which disks lose data, fail, fill up, or are restored from a backup."""

from tests.simulator.disk import SIZE_BYTES
from tests.simulator.node import SimNode
from tests.simulator.simulation import Simulation

from tallystick.errors import StorageFull


async def a_disk_has_lost_what_was_synced(simulation: Simulation) -> None:
    """A node that lost synced writes must not start, or a payment would be on only one disk."""
    simulation.may_complain.append("synced writes are missing")
    leader, follower, away = await _pay_without_one(simulation)
    older = follower.disk.copy()
    await simulation.customers.pay()
    follower.kill()
    leader.kill()
    whole = follower.disk.copy()
    follower.disk.put_back(older)
    follower.start()
    away.start()
    await simulation.sleep(5.0)
    follower.kill()
    follower.disk.put_back(whole)


async def a_back_up_is_put_back(simulation: Simulation) -> None:
    """A restored node lacks the last payment, and so does the candidate that asks for its vote."""
    leader, follower, away = await _pay_without_one(simulation)
    back_up = follower.back_up()
    await simulation.customers.pay()
    follower.kill()
    leader.kill()
    follower.put_back(*back_up)
    follower.start()
    away.start()
    await simulation.sleep(5.0)


async def a_voter_is_put_back(simulation: Simulation) -> None:
    """A restored node forgets its vote and meets the old leader, which is unaware of the new."""
    former = await simulation.leader()
    back_ups = {node: node.back_up() for node in await simulation.followers()}
    everybody = list(simulation.nodes)
    former.pause()
    simulation.network.isolate(former.raft_id, everybody)
    leader = await simulation.leader(but=former)
    (voter,) = back_ups.keys() - {leader}
    voter.kill()
    voter.put_back(*back_ups[voter])
    simulation.network.repair()
    simulation.network.isolate(leader.raft_id, everybody)
    former.resume()
    voter.start()
    await simulation.customers.pay(deadline_s=5.0)


async def _pay_without_one(simulation: Simulation) -> tuple[SimNode, SimNode, SimNode]:
    """Returns the leader, a follower with a payment, and a stopped follower without it."""
    leader = await simulation.leader()
    follower, away = await simulation.followers()
    away.kill()
    await simulation.customers.pay()
    return leader, follower, away


async def syncs_fail(simulation: Simulation) -> None:
    """Syncs fail on both followers. They exit, and nothing is acknowledged until they return."""
    simulation.may_complain.append("Input/output error")
    followers = await simulation.followers()
    for node in followers:
        node.disk.is_broken = True
    payment = simulation.start(simulation.customers.pay())
    await simulation.sleep(1.0)
    for node in followers:
        node.disk.is_broken = False
        node.start()
    await payment


async def a_follower_has_no_room(simulation: Simulation) -> None:
    """A follower with a full disk falls behind but keeps voting until it has space again."""
    follower = (await simulation.followers())[0]
    follower.disk.others_bytes = SIZE_BYTES - follower.disk.used_bytes - 2_000
    for _ in range(5):
        await simulation.customers.pay()


async def a_leader_has_no_room(simulation: Simulation) -> None:
    """The leader's disk is full, so another node takes over."""
    leader = await simulation.leader()
    leader.disk.others_bytes = int(0.95 * SIZE_BYTES)
    await simulation.sleep(1.0)
    await simulation.customers.pay_within(2.0)


async def a_full_node_leads_again(simulation: Simulation) -> None:
    """A full node is made leader right after it handed over, and hands over again at once."""
    full = await simulation.leader()
    await simulation.sleep(5.0)  # a node reports being fit only some seconds after its start
    await a_leader_has_no_room(simulation)
    leader = await simulation.leader()
    replica, raft_id = leader.running.replica, full.running.config.raft_id
    leader.do(
        lambda: replica._feed_input(lambda: replica._consensus.transfer_leadership(0, raft_id))
    )
    await simulation.sleep(1.0)
    await simulation.customers.pay_within(2.0)


async def a_leader_loses_all_room_at_once(simulation: Simulation) -> None:
    """Another program takes the last byte of the leader's disk between two checks."""
    leader = await simulation.leader()
    await simulation.sleep(5.0)
    leader.disk.others_bytes = SIZE_BYTES - leader.disk.used_bytes - 2_000
    await simulation.sleep(1.0)
    await simulation.customers.pay_within(2.0)


async def power_fails_behind_a_checkpoint(simulation: Simulation) -> None:
    """Restarting from a snapshot does not rewrite earlier rows, so they must be durable first."""
    leader = await simulation.leader()
    while not leader.running.store.snapshot_bytes:
        await simulation.customers.pay()
    await simulation.sleep(0.1)
    leader.crash(loses_all=True)
    leader.start()
    await simulation.sleep(0.1)
    if "rebuilding an index" in str(simulation.trace):
        simulation.checks.fail(f"rows are missing that the checkpoint of {leader} builds on")


async def a_leader_has_a_slow_disk(simulation: Simulation) -> None:
    """The leader's disk is slow, so another node takes over."""
    leader = await simulation.leader()
    leader.machine.sync_s = 0.5
    for _ in range(10):
        await simulation.customers.pay()
    await simulation.sleep(2.0)
    await simulation.customers.pay_within(0.1)


async def nobody_has_room(simulation: Simulation) -> None:
    """All disks are full. Payers promptly get an error until there is space again."""
    await simulation.leader()
    for node in simulation.nodes.values():
        node.disk.others_bytes = int(0.95 * SIZE_BYTES)
    await simulation.sleep(1.0)
    payment = await simulation.customers.pay(deadline_s=30.0)
    if not isinstance(payment.told, StorageFull):
        simulation.checks.fail(f"no node has room, and a payer hears {payment.told}")
