"""Backups of a running ledger, and restores that lose what came after them."""

from dataclasses import dataclass, replace

from tests.simulator.machine import wall_clock_ns
from tests.simulator.scenes.restores import _make_all
from tests.simulator.simulation import Simulation

from tallystick_admin.backup.audit.replay import NodeBlocks
from tallystick_ledger.governance.restore import Restoration, hash_of, sign
from tallystick_ledger.proofs.checkpoints import origin_of
from tallystick_ledger.proofs.signed_notes import Note


@dataclass(frozen=True)
class Backup:
    blocks: list[bytes]
    last_sequence: int
    decisions: tuple[Note, ...]


async def back_up(simulation: Simulation) -> Backup:
    """Copies what the leader has applied."""
    node = await simulation.leader()
    store, reads = node.running.store, node.running.reads
    blocks = node.process.context.run(lambda: [*NodeBlocks(store, reads.applied_index)])
    return Backup(blocks, reads.next_sequence - 1, node.identity.restorations)


async def restore(simulation: Simulation, backup: Backup) -> Backup:
    """Replaces all nodes. Returns the backup with the new decision, whose tree is left blank."""
    for node in simulation.nodes.values():
        node.kill()
    await simulation.sleep(1.0)
    ledger, earlier = simulation.ledger, backup.decisions
    when = wall_clock_ns(simulation.loop), hash_of(earlier[-1]) if earlier else b""
    decision = Restoration(origin_of(ledger.genesis), 0, bytes(32), backup.last_sequence, *when)
    decisions = (*earlier, sign(decision.encode(), ledger.genesis, ledger.operator))
    for node in simulation.nodes.values():
        node.identity = replace(node.identity, restorations=decisions)
    simulation.trace.say("", f"restored up to record {backup.last_sequence}")
    _make_all(simulation, backup.blocks)
    return replace(backup, decisions=decisions)
