"""Scenes for programs that watch an account or serve metered requests."""

import asyncio
from collections import Counter

from tests.simulator.simulation import Simulation


async def a_watcher_changes_nodes(simulation: Simulation) -> None:
    """The watcher's nodes die one after another, and it still sees each payment once."""
    party = simulation.customers.parties[1]
    seen = Counter[int]()

    async def watch() -> None:
        async for record in simulation.client(party.signer).history.watch(party.account):
            seen[record.sequence] += 1

    await simulation.leader()
    watcher = simulation.start(watch())
    await simulation.sleep(1.0)
    for node in simulation.nodes.values():
        node.kill()
        await asyncio.gather(*(simulation.customers.pay(payer) for payer in (0, 2, 3)))
        node.start()
        await simulation.sleep(0.5)
    await simulation.sleep(5.0)
    watcher.cancel()
    await asyncio.wait([watcher])
    made = Counter(payment.told.sequence for payment in simulation.customers.payments)
    if seen != made:
        simulation.checks.fail(f"a watcher saw {dict(seen)}, and {sorted(made)} were paid")


async def a_request_is_served(simulation: Simulation) -> None:
    """The leader dies during a request's hold, charge and release. It is billed once."""
    payer, payee = simulation.customers.parties[:2]
    client = simulation.client(payer.signer)
    reserved = client.holds.reserve(payer.account, payee.account, 100, payee=payee.signer)
    await _end_the_leader(simulation)
    async with reserved as hold:
        await _end_the_leader(simulation)
        await hold.capture(30)
        await hold.observe(70)
        await _end_the_leader(simulation)
    simulation.customers.got[1] += 70
    row = await client.accounts.get(payer.account)
    if row is None or row.debits_pending:
        simulation.checks.fail("the rest of a hold was not given back")


async def _end_the_leader(simulation: Simulation) -> None:
    """Stops the leader after a short delay, for a limited time."""
    leader = await simulation.leader()

    async def end() -> None:
        await simulation.sleep(0.002)
        leader.crash()
        await simulation.sleep(3.0)
        leader.start()

    simulation.start(end())
