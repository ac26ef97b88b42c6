"""All nodes repeatedly lose power at once while nodes join and leave.

Each seed runs `CUTS` power cuts. After each, the plan resumes, and the new leader rewrites any
change that was lost.
"""

from typing import Final

from tests.simulator.changes import NEWCOMERS, change, may_leave
from tests.simulator.simulation import Simulation

from tallystick_ledger.records import NodeRole

CUTS: Final = 5
# The membership changes: nodes are replaced one at a time, and then one more leaves.
_PLAN: Final = (
    (NodeRole.LEARNER, 4),
    (NodeRole.VOTER, 4),
    (NodeRole.GONE, 1),
    (NodeRole.LEARNER, 5),
    (NodeRole.VOTER, 5),
    (NodeRole.GONE, 2),
    (NodeRole.GONE, 3),
    (NodeRole.LEARNER, 6),
    (NodeRole.VOTER, 6),
    (NodeRole.GONE, 4),
)


class PowerCuts:
    """A scene with repeated power cuts during membership changes."""

    newcomers = NEWCOMERS
    __name__ = "power cuts"

    async def __call__(self, simulation: Simulation) -> None:
        """Runs the scene with the simulation's random generator."""
        chance = simulation.chance
        await simulation.leader()
        changing = simulation.start(self._change(simulation))
        paying = simulation.start(self._pay(simulation))
        for _ in range(CUTS):
            await simulation.sleep(chance.choice((0.01, 0.1, 0.5, 2.0)) * chance.random())
            before = max(node.membership.newest.number for node in simulation.nodes.values())
            running = [node for node in simulation.nodes.values() if node.is_up]
            loses_all = chance.random() < 0.5
            for node in running:
                node.crash(loses_all=loses_all)
            for node in chance.sample(running, len(running)):
                await simulation.sleep(chance.choice((0.0, 0.0, 1.0)))
                node.start()
            simulation.seen["power cuts"] += 1
            # Advance the plan, so that the next power cut hits a different change.
            while before == max(
                node.membership.newest.number for node in simulation.nodes.values()
            ):
                if changing.done():
                    break
                await simulation.sleep(0.01)
        await changing
        paying.cancel()

    async def _change(self, simulation: Simulation) -> None:
        for number, (role, raft_id) in enumerate(_PLAN, start=1):
            node = simulation[raft_id]
            if role == NodeRole.LEARNER:
                node.start()
            await change(simulation, role, raft_id, number=number)
            if role == NodeRole.GONE and hasattr(node.node, "replica") and may_leave(node)():
                node.kill()
            simulation.seen["changes of members"] += 1

    async def _pay(self, simulation: Simulation) -> None:
        while True:
            await simulation.customers.pay(deadline_s=5.0)
            await simulation.sleep(0.02)
