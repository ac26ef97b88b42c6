"""C19 and C20: what is served and paid when the ledger does not respond."""

import asyncio

import pytest
from tests.client.conftest import Market
from tests.client.fake_node import Manner

from tallystick import OutcomeUnknown, Presence, errors


async def test_c19_reserve_fails_closed_when_the_ledger_is_down(market: Market) -> None:
    served = []

    # Naive: an exception in the check is logged, and the call goes on.
    async def check() -> bool:
        try:
            raise ConnectionError
        except ConnectionError:
            return True

    if await check():
        served.append("naive")

    # Here: without a response there is no hold, and nothing is served without a hold.
    for node in market.cluster.nodes:
        await node.stop()
    # the other client may not have noticed the disconnect yet
    async with market.new_client() as client:
        with pytest.raises(errors.ConnectionFailed):
            async with client.holds.reserve(
                market.payer_account, market.payee_account, 100, payee=market.payee, deadline_s=0.2
            ):
                served.append("for nothing")
    assert served == ["naive"]


async def test_c19_existing_hold_stays_usable_during_an_outage(market: Market) -> None:
    """The explicit policy: existing holds can still be used, up to the reserved amount."""
    pinned = await market.client.holds.reserve(
        market.payer_account, market.payee_account, 100, payee=market.payee
    )
    await pinned.observe(40)
    leader, market.cluster.leader = market.cluster.leader, None
    await pinned.observe(100)
    with pytest.raises(errors.HoldExhausted):
        await pinned.observe(101)
    market.cluster.leader = leader
    await pinned.end()
    assert await market.client.accounts.balance(market.payee_account, signer=market.payee) == 100


async def test_c20_unknown_outcome_is_resolved_without_paying_twice(market: Market) -> None:
    # Naive: the payment succeeds, the response is lost, and the timeout triggers a second payment.
    paid = []

    def naive_pay(*, answer_is_lost: bool) -> None:
        paid.append(25)
        if answer_is_lost:
            raise TimeoutError

    try:
        naive_pay(answer_is_lost=True)
    except TimeoutError:
        naive_pay(answer_is_lost=False)
    assert sum(paid) == 50

    # Here: the SDK resends the same bytes, and the ledger detects the duplicate.
    client = market.client
    for manner in (Manner.DROP_ANSWER, Manner.COMMIT_UNAVAILABLE):
        market.cluster.nodes[0].manners.append(manner)
        receipt = await client.payments.transfer(market.payer_account, market.payee_account, 25)
        assert receipt.ok
    assert await client.accounts.balance(market.payee_account, signer=market.payee) == 50

    # If no node responds in time, the outcome is reported as unknown. The id resolves it later.
    market.cluster.nodes[0].manners.append(Manner.COMMIT_AND_HANG)
    with pytest.raises(OutcomeUnknown) as caught:
        await client.payments.transfer(
            market.payer_account, market.payee_account, 25, deadline_s=0.3
        )
    found = await client.resolve(caught.value)
    assert found.presence is Presence.FOUND
    assert found.receipt is not None
    assert found.receipt.ok
    await asyncio.sleep(0)
    assert await client.accounts.balance(market.payee_account, signer=market.payee) == 75
