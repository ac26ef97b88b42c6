"""What somebody sees who looks at an account: at least all that was acknowledged before."""

from tallystick_core import RaftCore, RaftMessageType
from tests.simulator.node import SimNode
from tests.simulator.simulation import Simulation

from tallystick_node.consensus.replica import Role


async def a_former_leader_is_asked(simulation: Simulation) -> None:
    """It is cut off from the others, who have gone on without it, but not from its clients."""
    former = await simulation.leader()
    await simulation.customers.pay()
    simulation.network.isolate(former.raft_id, list(simulation.nodes))
    await simulation.until(lambda: simulation.leading() is not former, "another leader")
    await simulation.customers.pay()
    await simulation.customers.look(at=former)


async def a_leader_was_asleep(simulation: Simulation) -> None:
    """For longer than an election, and does not know it when the first one asks."""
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
    """Nobody has told it that the last payment is committed, and it cannot commit anything yet."""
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
    """It hears what is committed long before it has applied that."""
    follower = (await simulation.followers())[0]
    follower.machine.work_s = 1.0
    await simulation.customers.pay()
    await simulation.customers.pay()
    await simulation.customers.look(at=follower)


async def a_second_reader_comes(simulation: Simulation) -> None:
    """The first one's question is with the leader when a payment is acknowledged."""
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
    # The leader can answer again, but the follower does not hear that the payment is committed.
    stops = simulation.network.stops
    simulation.network.stops = lambda sender, to, frame: (
        to == follower.raft_id and stops(sender, to, frame)
    )
    await simulation.sleep(0.3)
    simulation.network.mend()
    await first
    await second
