"""Scenes that check that a read sees everything acknowledged before it."""

from unittest.mock import patch

from tallystick_core import RaftCore, RaftMessageType
from tests.simulator.node import SimNode, address_of
from tests.simulator.simulation import Simulation

from tallystick import limits
from tallystick_node.consensus.replica import Role


async def a_former_leader_is_asked(simulation: Simulation) -> None:
    """A deposed leader is partitioned from the other nodes, but not from its clients."""
    former = await simulation.leader()
    await simulation.customers.pay()
    simulation.network.isolate(former.raft_id, list(simulation.nodes))
    await simulation.until(lambda: simulation.leading() is not former, "another leader")
    await simulation.customers.pay()
    await simulation.customers.look(at=former)


async def a_leader_was_asleep(simulation: Simulation) -> None:
    """The leader is paused for longer than an election, and gets a read before it notices."""
    former = await simulation.leader()
    await simulation.customers.pay()
    simulation.network.isolate(former.raft_id, list(simulation.nodes))
    former.pause()
    await simulation.until(lambda: simulation.leading() is not former, "another leader")
    await simulation.customers.pay()
    look = simulation.start(simulation.customers.look(at=former))
    await simulation.sleep(0.1)
    former.resume()
    await look


async def a_new_leader_is_asked(simulation: Simulation) -> None:
    """A new leader does not know that the last payment is committed, and cannot commit yet."""
    former = await simulation.leader()
    await simulation.customers.pay()
    known = former.running.replica.status().commit_index
    simulation.network.stops = lambda _, __, frame: (
        bool(frame) and RaftCore.peek(frame).commit > known
    )
    await simulation.customers.pay()
    former.crash()
    simulation.network.stops = lambda _, __, frame: (
        bool(frame) and RaftCore.peek(frame).msg_type == RaftMessageType.APPEND
    )
    others = [node for node in simulation.nodes.values() if node is not former]

    def elected() -> list[SimNode]:
        return [node for node in others if node.running.replica.role is Role.LEADER]

    await simulation.until(elected, "another leader")
    await simulation.customers.look(at=elected()[0])


async def a_slow_follower_is_asked(simulation: Simulation) -> None:
    """A follower learns of a commit long before it applies it."""
    follower = (await simulation.followers())[0]
    follower.machine.work_s = 1.0
    await simulation.customers.pay()
    await simulation.customers.pay()
    await simulation.customers.look(at=follower)


async def a_second_reader_comes(simulation: Simulation) -> None:
    """A payment is acknowledged while the first reader's read index request is in flight."""
    follower = (await simulation.followers())[0]
    follower.machine.work_s = 0.3
    simulation.network.stops = lambda _, __, frame: (
        bool(frame) and RaftCore.peek(frame).msg_type == RaftMessageType.HEARTBEAT
    )
    first = simulation.start(simulation.customers.look(at=follower))
    await simulation.sleep(0.02)
    await simulation.customers.pay()
    second = simulation.start(simulation.customers.look(at=follower))
    await simulation.sleep(0.02)
    # The leader can respond again, but the follower does not learn that the payment is committed.
    stops = simulation.network.stops
    simulation.network.stops = lambda sender, to, frame: (
        to == follower.raft_id and stops(sender, to, frame)
    )
    await simulation.sleep(0.3)
    simulation.network.repair()
    await first
    await second


async def a_read_index_arrives_late(simulation: Simulation) -> None:
    """The response for a first reader arrives after a payment, and after a second reader began."""
    leader = await simulation.leader()
    follower = (await simulation.followers())[0]
    await simulation.customers.pay()
    await simulation.sleep(1.0)
    network, responses = simulation.network, []
    network.client_round_trip_s = 0.0

    def holds_back(_: int, to: int, frame: bytes) -> bool:
        kind = RaftCore.peek(frame).msg_type if frame and to == follower.raft_id else None
        if kind == RaftMessageType.READ_INDEX_RESPONSE:
            responses.append(frame)
        return kind in (RaftMessageType.READ_INDEX_RESPONSE, RaftMessageType.APPEND)

    network.stops = holds_back
    first = simulation.start(simulation.customers.look(at=follower))
    await simulation.until(lambda: responses, "the leader's response")
    await simulation.customers.pay()
    second = simulation.start(simulation.customers.look(at=follower))
    await simulation.sleep(0.3)
    follower.do(lambda: follower.running.replica._deliver(leader.raft_id, responses[0]))
    await simulation.until(first.done, "the first read", within_s=0.2)
    await simulation.sleep(0.1)
    network.repair()
    await second


async def long_reads_move_to_a_follower(simulation: Simulation) -> None:
    """A follower serves a long history, and the leader takes over once that follower is cut off."""
    party = simulation.customers.parties[1]
    client = simulation.client(
        party.signer, await simulation.leader(), *await simulation.followers()
    )
    choice = client._connection.reader._follower
    with patch.multiple(
        limits, LONG_READ_BYTES=1, NEAR_FOLLOWER_FACTOR=10.0, NEAR_FOLLOWER_MARGIN_S=1
    ):
        first = await client.history.page(party.account)
        await simulation.until(lambda: choice._address, "a follower")
    (follower,) = (x for x in simulation.nodes.values() if address_of(x.raft_id) == choice.address)
    pages = follower.running.history_reads
    with patch.object(pages, "page", wraps=pages.page) as page:
        if (await client.history.page(party.account)).records != first.records or not page.called:
            simulation.checks.fail("the chosen follower did not serve the history")
    simulation.network.isolate(follower.raft_id, list(simulation.nodes))
    await client.history.page(party.account)
    if choice.address is not None:
        simulation.checks.fail("a follower that is cut off is still chosen")
