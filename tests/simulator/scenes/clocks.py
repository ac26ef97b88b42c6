"""Scenes with wrong clocks, and with time that must advance on an idle ledger."""

from tests.simulator.simulation import Simulation


async def a_leader_ahead_meets_the_third(simulation: Simulation) -> None:
    """Two clocks disagree. The third node breaks the tie, and the leader learns that last.

    The leader therefore gives a payment a timestamp that the others already reject.
    """
    leader = await simulation.leader()
    third = (await simulation.followers())[0]
    third.kill()
    await simulation.sleep(12.0)  # the third node's clock report is stale by then
    leader.machine.ahead_s = 15.0
    await simulation.sleep(2.0)
    simulation.network.stops = lambda sender, to, frame: (
        not frame and {sender, to} == {leader.raft_id, third.raft_id}
    )
    third.start()
    await simulation.sleep(1.5)
    payment = simulation.start(simulation.customers.pay_within(5.0))
    await simulation.sleep(0.1)
    simulation.network.repair()
    await payment


async def a_hold_expires_while_nobody_pays(simulation: Simulation) -> None:
    """A hold expires on an idle ledger, and its payer gets the money back automatically."""
    payer, payee = simulation.customers.parties[:2]
    client = simulation.client(payer.signer)
    await simulation.leader()
    await client.holds.reserve(payer.account, payee.account, 100, expires_in_s=5.0)
    await simulation.sleep(10.0)
    row = await client.accounts.get(payer.account)
    if row is None or row.debits_pending:
        simulation.checks.fail("a hold has not expired 5 s after its end")


async def clocks_were_an_hour_ahead(simulation: Simulation) -> None:
    """All clocks are corrected by an hour. Log time cannot go back, but payments continue."""
    for node in simulation.nodes.values():
        node.machine.ahead_s = 3600.0
    await simulation.sleep(3.0)
    await simulation.customers.pay()
    for node in simulation.nodes.values():
        node.machine.ahead_s = 0.0
    await simulation.sleep(3.0)
    await simulation.customers.pay()
    await simulation.customers.pay_within(1.0)
