"""Scenes in which a ledger is restored onto new nodes."""

import shutil
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import TypeVar

from tests.simulator.disk import Image
from tests.simulator.lost_disks import lose_disk
from tests.simulator.node import DATABASE_DIRECTORY, SimNode, database_on
from tests.simulator.scenes.liars import order, payment_of
from tests.simulator.simulation import Simulation
from tests.simulator.virtual_loop import Process

from tallystick_admin.backup.audit.replay import NodeBlocks
from tallystick_admin.backup.restore import final_backup
from tallystick_admin.backup.restore.node_directory import write_restored_log
from tallystick_node.storage import Store

Result = TypeVar("Result")


async def a_ledger_goes_on_from_all_its_logs(simulation: Simulation) -> None:
    """All nodes lose power. The longest log has three blocks that were never replicated."""
    former = await simulation.leader()
    await simulation.customers.pay()
    simulation.network.isolate(former.raft_id, list(simulation.nodes))
    for _ in range(3):
        former.do(lambda: order(former, payment_of(simulation)))
    await simulation.until(lambda: simulation.leading() is not former, "another leader")
    await simulation.customers.pay()
    for node in simulation.nodes.values():
        node.crash()
    simulation.network.repair()
    _make_all(simulation, await _all_logs(simulation))


async def a_decision_is_used_again(simulation: Simulation) -> None:
    """Two disks of a restored ledger are lost, and the old restore decision is used again.

    The third node, which is unreachable, has what they have acknowledged since.
    """
    simulation.may_complain.append("known here with a different incarnation")
    await simulation.customers.pay()
    for node in simulation.nodes.values():
        node.kill()
    blocks = await _all_logs(simulation)
    _make_all(simulation, blocks)
    third, *others = (*await simulation.followers(), await simulation.leader())
    await simulation.customers.pay()
    third.kill()
    found_again = [lose_disk(node) for node in others]
    for node in others:
        _offline(node, partial(_make_anew, blocks=blocks))
        node.start()
    await simulation.customers.pay(deadline_s=10.0)
    third.start()
    await simulation.sleep(5.0)
    for find in found_again:
        find()


async def _all_logs(simulation: Simulation) -> list[bytes]:
    """Returns the most complete log among the stopped nodes."""
    stores = {raft_id: _offline(node, _open) for raft_id, node in simulation.nodes.items()}
    chosen = stores[final_backup.most_up_to_date_node(stores)]
    blocks = list(NodeBlocks(chosen, chosen.last_index))
    for store in stores.values():
        store.close()
    await simulation.sleep(0.1)
    for node in simulation.nodes.values():
        node._note_syncs()
    return blocks


def _make_all(simulation: Simulation, blocks: list[bytes]) -> None:
    """Creates all nodes as `tallystick restore` does."""
    simulation.checks.was_restored()
    for node in simulation.nodes.values():
        shutil.rmtree(node.directory / DATABASE_DIRECTORY)
        node.disk.put_back(Image({}))
        _offline(node, partial(_make_anew, blocks=blocks))
        node.start()


def _make_anew(node: SimNode, blocks: list[bytes]) -> None:
    path = node.directory / DATABASE_DIRECTORY
    Store.create(path, node.identity, database=database_on(node.disk))
    with closing(_open(node)) as store:
        write_restored_log(node.directory, store, blocks, lambda _: None)


def _open(node: SimNode) -> Store:
    path = node.directory / DATABASE_DIRECTORY
    return Store.open(path, node.identity, database=database_on(node.disk))


def _offline(node: SimNode, work: Callable[[SimNode], Result]) -> Result:
    """Runs a function on a node's machine while the node is stopped."""
    node.process = process = Process(node.simulation.loop, node.name)
    try:
        return process.context.run(work, node)
    finally:
        node.process = None
