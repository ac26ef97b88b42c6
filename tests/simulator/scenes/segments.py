"""Scenes in which the old log moves to segments while nodes run, crash and lag."""

from functools import partial
from unittest.mock import patch

from tests.simulator.simulation import Simulation

from tallystick_node.applying import apply
from tallystick_node.applying.segment_writer import SegmentSealer


async def old_log_is_sealed(simulation: Simulation) -> None:
    """Nodes crash during sealing, and a lagging node catches up from segments."""
    with patch.object(apply, "SegmentSealer", partial(SegmentSealer, segment_entries=6)):
        for node in simulation.nodes.values():
            node.kill()
            node.start()
        away = (await simulation.followers())[0]
        away.kill()
        for turn in range(8):
            leader = await simulation.leader()
            for _ in range(4):
                await simulation.customers.pay()
            if turn % 2:
                leader.crash()
                leader.start()
        away.start()
        await simulation.until(away.has_caught_up, "the lagging node has caught up")
        for _ in range(12):  # sealing starts once enough entries have arrived
            if not _all_have_sealed(simulation):
                await simulation.customers.pay()
                await simulation.sleep(1.0)
        await simulation.until(lambda: _all_have_sealed(simulation), "all have sealed the same")


def _all_have_sealed(simulation: Simulation) -> bool:
    """Whether all nodes have the same segments, and rows only for later entries."""
    nodes = list(simulation.nodes.values())
    names = {tuple(path.name for path in node.running.store.segments.paths()) for node in nodes}
    return len(names) == 1 and all(
        node.running.store.first_unsealed_index > simulation.checks.last_index - 6 for node in nodes
    )
