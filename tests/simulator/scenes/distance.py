"""Scenes in which the leader works, so every request must succeed in a few round trips."""

import asyncio
from statistics import median

from tests.simulator.ledger import FUNDS
from tests.simulator.simulation import Simulation

from tallystick import Signer, SigningKey, errors

_WORK_S = 0.025


async def _timed_payments(simulation: Simulation, count: int, rate: float) -> list[float]:
    """Pays at random moments, and returns how long each payment took."""

    async def pay(after_s: float) -> float:
        await simulation.sleep(after_s)
        began_s = simulation.loop.time()
        if not (await simulation.customers.pay()).is_done:
            simulation.checks.fail("a payment failed")
        return simulation.loop.time() - began_s

    starts_s = [simulation.chance.uniform(0, count / rate) for _ in range(count)]
    return await asyncio.gather(*map(pay, starts_s))


async def _warm_up(simulation: Simulation) -> None:
    """Puts the client beside the nodes, and lets it measure the commit time."""
    simulation.network.client_round_trip_s = 0.0
    for _ in range(5):
        await simulation.customers.pay()


async def every_node_is_read(simulation: Simulation) -> None:
    """Overlapping reads at each node all succeed, while payments continue."""
    await simulation.customers.pay()
    work = []
    for _ in range(5):
        work.append(simulation.start(simulation.customers.pay()))
        work += [simulation.start(simulation.customers.look(at=at)) for at in simulation.members]
        await simulation.sleep(0.13)
    await asyncio.gather(*work)
    if simulation.seen["reads"] != 5 * len(simulation.members):
        simulation.checks.fail(f"only {simulation.seen['reads']} reads succeeded")


async def many_payments_overlap(simulation: Simulation) -> None:
    """At 200 payments a second, a payment still takes about one round trip."""
    await _warm_up(simulation)
    took_s = median(await _timed_payments(simulation, 200, rate=200))
    if took_s > 1.1 * simulation.network.round_trip_s + _WORK_S:
        simulation.checks.fail(f"the median payment took {took_s:.3f} s")


async def refusals_share_a_client_with_payments(simulation: Simulation) -> None:
    """An empty account and an unknown key keep paying. Their refusals delay no other payment."""
    await _warm_up(simulation)
    payer, payee = simulation.customers.parties[:2]
    client = simulation.customers.client_of(payer)
    unknown = Signer(SigningKey(bytes(range(32))), payee.signer.principal)

    async def refuse(after_s: float, signer: Signer) -> object:
        await simulation.sleep(after_s)
        return await client.payments.transfer(
            payer.account, payee.account, 9 * FUNDS, signer=signer
        )

    empty = [simulation.start(refuse(at / 50, payer.signer)) for at in range(75)]
    strangers = [simulation.start(refuse(at / 5, unknown)) for at in range(5)]
    took_s = max(await _timed_payments(simulation, 40, rate=20))
    if took_s > 1.25 * simulation.network.round_trip_s + 2 * _WORK_S:
        simulation.checks.fail(f"a payment took {took_s:.3f} s")
    for error in await asyncio.gather(*empty, return_exceptions=True):
        if not isinstance(error, errors.InsufficientFunds) or isinstance(
            error, errors.OutcomeUnknown
        ):
            simulation.checks.fail(f"an empty account got {error!r}")
    for error in await asyncio.gather(*strangers, return_exceptions=True):
        if not isinstance(error, errors.Refused):
            simulation.checks.fail(f"an unknown key got {error!r}")


async def a_read_takes_longer_than_an_attempt(simulation: Simulation) -> None:
    """Each response arrives after the SDK has tried the next node, and still counts."""
    await simulation.customers.pay()
    before_s = simulation.network.client_round_trip_s
    simulation.network.client_round_trip_s = 2.5
    await simulation.customers.look(0)
    simulation.network.client_round_trip_s = before_s
    if not simulation.seen["reads"]:
        simulation.checks.fail("the late response was discarded")


async def a_refusal_meets_a_follower_without_a_leader(simulation: Simulation) -> None:
    """The follower cannot confirm it, and the client still sends its payments to the leader."""
    await _warm_up(simulation)
    leader = await simulation.leader()
    simulation.network.isolate(leader.raft_id % 3 + 1, list(simulation.nodes))
    await simulation.sleep(3.0)
    payer, payee = simulation.customers.parties[:2]
    client = simulation.customers.client_of(payer)
    unknown = Signer(SigningKey(bytes(range(32))), payee.signer.principal)
    pool = client._connection.pool
    target = pool.target
    refusal = simulation.start(
        client.payments.transfer(payer.account, payee.account, 1, signer=unknown)
    )
    while not refusal.done():
        if pool.target is not target:
            simulation.checks.fail("a refusal diverted the other payments")
        await simulation.sleep(0.001)
    if not isinstance(refusal.exception(), errors.Refused):
        simulation.checks.fail("an unknown key was not refused")
