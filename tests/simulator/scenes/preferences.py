"""Scenes in which operators prefer a node as the leader."""

from tallystick_core import RaftCore, RaftMessageType
from tests.simulator.changes import lead
from tests.simulator.disk import SIZE_BYTES
from tests.simulator.simulation import Simulation


async def _prefer(simulation: Simulation, *preferred: int) -> None:
    """Restarts the nodes with these settings."""
    for node, setting in zip(simulation.members, preferred, strict=True):
        node.kill()
        node.preferred_leader = setting
        node.start()
    await simulation.leader()


async def _until_it_leads(simulation: Simulation, raft_id: int) -> None:
    await simulation.until(lambda: simulation[raft_id].leads, "the preferred leader", within_s=15)


async def _require_stable_leader(simulation: Simulation, seconds: float = 12.0) -> None:
    replica = (await simulation.leader()).running.replica
    term = replica.term
    await simulation.sleep(seconds)
    if replica.term != term:
        simulation.checks.fail("leadership moved without a reason")


async def the_preferred_leader_restarts(simulation: Simulation) -> None:
    """Leadership returns to the node that two of three prefer, and stays there."""
    await _prefer(simulation, 2, 2, 1)
    await _until_it_leads(simulation, 2)
    simulation[2].crash()
    await simulation.customers.pay_within(10.0)
    simulation[2].start()
    returned = simulation.start(_until_it_leads(simulation, 2))
    while not returned.done():
        await simulation.customers.pay_within(0.5)
        await simulation.sleep(0.1)
    await _require_stable_leader(simulation)


async def each_node_prefers_the_next(simulation: Simulation) -> None:
    """Settings that disagree move nothing."""
    await _prefer(simulation, 2, 3, 1)
    await _require_stable_leader(simulation)


async def the_preferred_node_is_unfit(simulation: Simulation) -> None:
    """It has a wrong clock, then a nearly full disk, and then lags. It leads only afterwards."""
    node = simulation[3]
    node.machine.ahead_s = -4.0
    await _prefer(simulation, 3, 3, 3)
    await lead(simulation, 1)
    await _require_stable_leader(simulation)
    node.disk.others_bytes = int(SIZE_BYTES * 0.95)
    await simulation.sleep(1.0)
    node.machine.ahead_s = 0.0
    await _require_stable_leader(simulation, 5.0)
    node.machine.apply_s = 15.0
    await simulation.customers.pay()
    await simulation.sleep(3.0)
    node.disk.others_bytes = 0
    await _require_stable_leader(simulation, 8.0)
    node.machine.apply_s = 0.0
    await _until_it_leads(simulation, 3)


async def the_preferred_node_keeps_crashing(simulation: Simulation) -> None:
    """It crashes every 14 seconds, and soon stops getting the leadership."""
    await _prefer(simulation, 3, 3, 3)
    for crash in range(7):
        simulation[3].kill()
        await simulation.leader()
        simulation[3].start()
        await (simulation.sleep(14.0) if crash < 5 else _require_stable_leader(simulation, 14.0))


async def transfers_to_the_preferred_node_fail(simulation: Simulation) -> None:
    """Each failed transfer pauses the payments for a second, so the leader tries less often."""
    await _prefer(simulation, 3, 3, 3)
    await lead(simulation, 1)
    tried_s = []

    def stops(_: int, __: int, frame: bytes) -> bool:
        is_transfer = bool(frame) and RaftCore.peek(frame).msg_type == RaftMessageType.TIMEOUT_NOW
        if is_transfer:
            tried_s.append(simulation.loop.time())
        return is_transfer

    simulation.network.stops = stops
    await simulation.sleep(60.0)
    if not 2 <= len(tried_s) <= 5:
        simulation.checks.fail(f"the leader tried {len(tried_s)} transfers in a minute")


async def the_preferred_node_cannot_reach_a_voter(simulation: Simulation) -> None:
    """It would cut that voter off, so it leads only once the voter is down anyway."""
    await _prefer(simulation, 3, 3, 3)
    await lead(simulation, 1)
    simulation.network.isolate(3, [2])
    await _require_stable_leader(simulation)
    simulation[2].kill()
    await _until_it_leads(simulation, 3)
