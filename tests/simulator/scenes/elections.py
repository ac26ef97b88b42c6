"""Scenes about elections and former leaders."""

from tallystick_core import RaftCore, RaftMessageType
from tests.simulator.scenes.liars import order, payment_of
from tests.simulator.simulation import Simulation

from tallystick.transport.nodes import WATCH_CHANGES
from tallystick_proto.v1.changes_pb2 import ListChangesRequest

_VOTES = (RaftMessageType.REQUEST_VOTE, RaftMessageType.REQUEST_PRE_VOTE)


async def a_voter_restarts(simulation: Simulation) -> None:
    """Node 1 is elected by node 3 alone and goes silent. 3 restarts, and 2 asks for its vote."""

    def stops(sender: int, to: int, frame: bytes) -> bool:
        is_vote = bool(frame) and RaftCore.peek(frame).msg_type in _VOTES
        return {sender, to} == {1, 2} or (sender == 1 and not is_vote)

    simulation.network.stops = stops
    candidate, _, voter = simulation.nodes.values()
    await simulation.sleep(0.1)
    candidate.do(candidate.campaign)
    await simulation.sleep(0.1)
    voter.crash()
    voter.start()
    await simulation.sleep(5.0)


async def nodes_restart_in_turn(simulation: Simulation) -> None:
    """A rolling restart during payments. No payment waits for an election, or for open calls."""
    party = simulation.customers.parties[1]

    async def restart() -> None:
        for node in simulation.nodes.values():
            reader = simulation.client(party.signer, node)._connection.reader
            request = ListChangesRequest(accounts=party.account)
            watch = reader.stream(WATCH_CHANGES, request, party.signer.key)
            await anext(watch)
            await simulation.sleep(0.2)
            await node.stop()
            await watch.aclose()
            node.start()
            await simulation.until(node.has_caught_up, f"{node} has caught up")

    await simulation.leader()
    restarted = simulation.start(restart())
    while not restarted.done():
        await simulation.customers.pay_within(0.5)
        await simulation.sleep(0.05)


async def a_leader_hands_over(simulation: Simulation) -> None:
    """Leadership goes to the up-to-date follower. The other one receives only heartbeats."""
    leader = await simulation.leader()
    late = (await simulation.followers())[0]
    simulation.network.stops = lambda _, to, frame: (
        to == late.raft_id and bool(frame) and RaftCore.peek(frame).entry_count > 0
    )
    await simulation.customers.pay()
    leader.do(leader.transfer_leadership)
    await simulation.customers.pay_within(0.5)


async def the_host_sleeps(simulation: Simulation) -> None:
    """All nodes pause and resume. None saw a timeout on its own clock, so the leader stays."""
    await simulation.customers.pay()
    for _ in range(3):
        for node in simulation.nodes.values():
            node.pause()
        await simulation.sleep(10.0)
        for node in simulation.nodes.values():
            node.resume()
        await simulation.customers.pay_within(0.5)


async def a_follower_was_long_away(simulation: Simulation) -> None:
    """A follower needs entries that the restarted leader has only on disk."""
    follower = (await simulation.followers())[0]
    follower.kill()
    for _ in range(10):
        await simulation.customers.pay()
    for node in simulation.nodes.values():
        if node is not follower:
            await node.stop()
            node.start()
    follower.start()
    await simulation.until(follower.has_caught_up, f"{follower} has the log", within_s=5.0)


async def a_former_leader_has_more(simulation: Simulation) -> None:
    """A former leader's three unreplicated blocks are replaced by a shorter log. It restarts."""
    former = await simulation.leader()
    await simulation.customers.pay()
    simulation.network.isolate(former.raft_id, list(simulation.nodes))
    for _ in range(3):
        former.do(lambda: order(former, payment_of(simulation)))
    await simulation.until(lambda: simulation.leading() is not former, "another leader")
    simulation.network.repair()
    await simulation.until(former.has_caught_up, f"{former} has the others' log")
    former.kill()
    former.start()
    await simulation.sleep(0.1)


async def a_former_leader_leads_again(simulation: Simulation) -> None:
    """A former leader whose unreplicated blocks were replaced becomes leader again."""
    former = await simulation.leader()
    simulation.network.isolate(former.raft_id, list(simulation.nodes))
    await simulation.customers.pay(deadline_s=1.0)
    await simulation.until(lambda: simulation.leading() is not former, "another leader")
    simulation.network.repair()
    await simulation.sleep(0.5)
    while (leader := await simulation.leader()) is not former:
        leader.do(leader.transfer_leadership)
        await simulation.sleep(0.5)
    await simulation.customers.pay()
