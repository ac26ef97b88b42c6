"""Scenes about the outcomes that payers receive, and what they do without a response."""

import asyncio

from tallystick_core import RaftCore
from tests.simulator.network import CLIENT
from tests.simulator.node import SimNode
from tests.simulator.simulation import Simulation

from tallystick.reading.envelope_lookup import Presence
from tallystick.results import OUTCOME
from tallystick_ledger.codes import Code


async def all_lose_power(simulation: Simulation) -> None:
    """All nodes lose power right after a payment is acknowledged."""
    await simulation.customers.pay()
    for node in simulation.nodes.values():
        node.crash()


async def many_pay_at_once(simulation: Simulation) -> None:
    """Slow disks make many payments share a block. Each payer gets its own receipt."""
    await _with_slow_disks(simulation)
    pay = simulation.customers.pay
    await asyncio.gather(*(pay(payer, 3, amount=payer + 1) for payer in (0, 1, 2) * 3))


async def one_pays_over_a_link(simulation: Simulation) -> None:
    """A payer sends several payments on a direct connection before the first response."""
    pay = simulation.customers.pay
    for _ in range(4):
        await pay()
    if not simulation.seen["links"]:
        simulation.checks.fail("payments follow one another, and no link was opened for them")
    await _with_slow_disks(simulation)
    payments = []
    for amount in (1, 2, 3):
        payments.append(simulation.start(pay(amount=amount)))
        await simulation.sleep(0.005)
    await asyncio.gather(*payments)


async def _with_slow_disks(simulation: Simulation) -> SimNode:
    """Slows the disks and returns the leader, which clients know by then."""
    await simulation.customers.pay()
    for node in simulation.nodes.values():
        node.machine.sync_s = 0.05
    return await simulation.leader()


async def answers_are_lost(simulation: Simulation) -> None:
    """All responses for a block are lost. Payers resend the same bytes to a new leader."""
    leader = await _with_slow_disks(simulation)
    simulation.network.cut(leader.raft_id, CLIENT)
    pay = simulation.customers.pay
    payments = [simulation.start(pay(payer, 3, amount=payer + 1)) for payer in (0, 1, 2)]
    await simulation.sleep(1.0)
    leader.kill()
    await asyncio.gather(*payments)


async def a_payer_gives_up(simulation: Simulation) -> None:
    """A payer times out without a response, but the payment is committed anyway."""
    leader = await simulation.leader()
    await simulation.customers.pay()
    simulation.network.cut(leader.raft_id, CLIENT)
    await simulation.customers.pay(deadline_s=1.0)


async def a_payer_asks_a_day_later(simulation: Simulation) -> None:
    """A payer asks about an unanswered, expired envelope whose id no node has in memory."""
    leader = await simulation.leader()
    simulation.network.cut(leader.raft_id, CLIENT)
    payment = await simulation.customers.pay(deadline_s=0.5)
    for node in simulation.nodes.values():
        node.kill()
    await simulation.sleep(86_400.0)
    simulation.network.repair()
    for node in simulation.nodes.values():
        node.start()
    await simulation.customers.pay()
    await simulation.customers.send(payment)


async def a_payment_expires_under_way(simulation: Simulation) -> None:
    """A payment is in the leader's log, but expires before any other node receives it."""
    leader = await simulation.leader()
    simulation.network.stops = lambda sender, _, frame: (
        sender == leader.raft_id and bool(frame) and RaftCore.peek(frame).entry_count > 0
    )
    payment = simulation.start(simulation.customers.pay(valid_for_s=1.0))
    await simulation.sleep(3.0)
    (sent,) = simulation.customers.payments
    answer = await leader.running.pipeline.submit(sent.stored.envelope)
    if OUTCOME.unpack_from(answer.outcomes)[0] == Code.TOO_LATE:
        simulation.checks.fail(f"TOO_LATE was said of {sent}, which is in flight")
    found = await simulation.customers.client_of(sent.payer).resolve(sent.stored)
    if found.presence is Presence.NEVER:
        simulation.checks.fail(f"the SDK says that {sent} was never made, and it is in flight")
    simulation.network.repair()
    await payment
