"""Scenes in which programs follow accounts. `watchers.py` compares their mirrors with the log."""

import asyncio

from tests.simulator.network import CLIENT
from tests.simulator.restoring import back_up
from tests.simulator.simulation import Simulation
from tests.simulator.watchers import Watchers

from tallystick.errors import ConnectionFailed
from tallystick.transport.nodes import WATCH_CHANGES
from tallystick_proto.v1.changes_pb2 import ListChangesRequest


async def _watchers(simulation: Simulation, account_count: int = 3) -> Watchers:
    watchers = Watchers(simulation)
    await watchers.open_accounts(account_count)
    await watchers.pay()
    await simulation.sleep(1.0)
    return watchers


async def watches_span_restores(simulation: Simulation) -> None:
    """A restore loses payments, and the next one uses an older backup that lacks its decision."""
    watchers = await _watchers(simulation)
    watchers.start_all()
    older = await back_up(simulation)
    await watchers.pay(2)
    for backup in (await back_up(simulation), older):
        await watchers.pay(2)
        await simulation.sleep(3.0)
        await watchers.restore(backup)
        await watchers.pay(8)
        await simulation.sleep(3.0)
    await watchers.check()


async def many_watches_start_slowly(simulation: Simulation) -> None:
    """A client with a wrong clock watches 120 accounts, and at first reaches no node."""
    watchers = await _watchers(simulation, 120)
    first = (await simulation.followers())[0]
    client = watchers.client(ahead_s=3.0)
    mirrors = [watchers.watch(client, each, late_s=0.5) for each in watchers.accounts]
    await watchers.pay()
    simulation.network.isolate(CLIENT, list(simulation.nodes))
    await simulation.sleep(4.0)
    first.kill()
    simulation.network.repair()
    await watchers.check()
    if any(each.rows[0][2] < each.first_amount for each in mirrors):
        simulation.checks.fail("a watch delivered a payment from before its call")


async def a_watched_node_is_cut_off(simulation: Simulation) -> None:
    """The watcher's node still responds to clients, but no longer receives the log."""
    watchers = await _watchers(simulation)
    nodes = *await simulation.followers(), await simulation.leader()
    client = simulation.client(simulation.customers.parties[1].signer, *nodes)
    watchers.watch(client, watchers.accounts[0])
    await simulation.sleep(3.0)
    simulation.network.isolate(nodes[0].raft_id, list(simulation.nodes))
    await watchers.check()


async def a_raw_watch_is_cut_off(simulation: Simulation) -> None:
    """`WatchChanges` ends with an error, instead of reporting progress without the payments."""
    party, follower = simulation.customers.parties[1], (await simulation.followers())[0]
    reader = simulation.client(party.signer, follower)._connection.reader
    request = ListChangesRequest(accounts=party.account)
    responses = reader.stream(WATCH_CHANGES, request, party.signer.key)
    await anext(responses)
    simulation.network.isolate(follower.raft_id, list(simulation.nodes))
    try:
        for _ in range(3):
            await anext(responses)
    except ConnectionFailed as error:
        if "quorum" not in str(error):
            raise
    else:
        simulation.checks.fail("a node that is cut off keeps reporting progress")


async def many_watches_find_no_node(simulation: Simulation) -> None:
    """All of them raise near their deadline, although only a few may read at a time."""
    party = simulation.customers.parties[1]
    history = simulation.client(party.signer).history
    simulation.network.isolate(CLIENT, list(simulation.nodes))
    watches = (anext(history.watch(party.account)) for _ in range(200))
    errors = asyncio.gather(*watches, return_exceptions=True)
    await simulation.until(errors.done, "errors", within_s=20.0)
