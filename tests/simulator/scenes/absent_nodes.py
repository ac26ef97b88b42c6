"""Scenes in which nodes 1 and 2 restore the ledger without node 3."""

from dataclasses import replace
from functools import partial

from tests.simulator.lost_disks import come_back, lose_disk, until_it_votes
from tests.simulator.machine import wall_clock_ns
from tests.simulator.scenes.restores import _all_logs, _make_anew, _offline
from tests.simulator.simulation import Simulation

from tallystick_ledger.governance.restore import Restoration, sign
from tallystick_ledger.governance.restore_terms import NodeList, sign_term
from tallystick_ledger.proofs.checkpoints import origin_of


async def _restore_without_the_third(simulation: Simulation) -> list[bytes]:
    await simulation.customers.pay()
    for node in simulation.nodes.values():
        node.kill()
    blocks, ledger = await _all_logs(simulation), simulation.ledger
    now_ns = wall_clock_ns(simulation.loop)
    text = Restoration(origin_of(ledger.genesis), 0, bytes(32), 2**40, now_ns).encode()
    nodes = NodeList(frozenset({1, 2}), frozenset({3}))
    decision = sign_term(sign(text, ledger.genesis, ledger.operator), nodes, ledger.operator)
    simulation.checks.was_restored()
    for node in simulation.nodes.values():
        lose_disk(node)
        node.identity = replace(node.identity, restorations=(decision,))
    for raft_id in (1, 2):
        _create(simulation, raft_id, blocks)
    await simulation.customers.pay()
    for raft_id in (1, 2):
        await until_it_votes(simulation[raft_id])
    return blocks


def _create(simulation: Simulation, raft_id: int, blocks: list[bytes]) -> None:
    _offline(simulation[raft_id], partial(_make_anew, blocks=blocks))
    simulation[raft_id].start()


async def a_plan_is_used_again_with_the_absent_node(simulation: Simulation) -> None:
    """The keys of nodes 2 and 3 are a majority, but only node 1 has the latest payment."""
    simulation.may_complain.append("was absent when the ledger was restored")
    blocks = await _restore_without_the_third(simulation)
    simulation[1].kill()
    find = lose_disk(simulation[2])
    for raft_id in (2, 3):
        _create(simulation, raft_id, blocks)
    await simulation.customers.pay(deadline_s=10.0)
    lose_disk(simulation[3])
    find()
    simulation[1].start()
    await simulation.leader()
    await come_back(simulation[3])


async def a_copy_has_missed_the_recovery_of_the_absent_node(simulation: Simulation) -> None:
    """Nodes 1 and 3 acknowledge a payment. A copy of node 1 must not elect node 2 without it."""
    await _restore_without_the_third(simulation)
    first, second, third = (simulation[each] for each in (1, 2, 3))
    files, image = first.back_up()
    await come_back(third)
    await until_it_votes(third)
    second.kill()
    await simulation.customers.pay()
    third.kill()
    identity, find = first.identity, lose_disk(first)
    first.identity = identity
    first.directory.mkdir()
    first.put_back(files, image)
    for node in (first, second):
        node.start()
    await simulation.customers.pay(deadline_s=10.0)
    find()
