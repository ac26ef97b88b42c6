"""Observed usage is captured without `payee=`, if one of the client's signers is the payee."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from tests.client.memory_network import in_memory
from tests.client.outcomes import outage

import tallystick as ts
from tallystick.holding._default_payee import DefaultPayee
from tallystick.holding._state import hold_state
from tallystick_ledger.signing.keys import SigningKey

pytestmark = in_memory


@pytest.fixture
async def own(market):
    """Makes the payee's account one of the payer's own."""
    market.payee_account = (await market.client.accounts.open(market.unit)).id
    return market


async def test_a_block_between_two_own_accounts_charges_its_usage(own):
    async with own.client.holds.reserve(*own.accounts, 1_000) as hold:
        await hold.observe(5)
    assert (own.earned, hold.is_open) == (5, False)


async def test_a_block_that_a_customer_signs_pays_the_clients_own_account(market):
    async with (
        market.new_client(market.payee) as shop,
        shop.holds.reserve(*market.accounts, 1_000, signer=market.payer) as hold,
    ):
        await hold.observe(5)
    assert market.earned == 5


async def test_the_signer_of_the_hold_may_be_the_payee(own):
    async with (
        own.new_client(own.payee) as other,
        other.holds.reserve(*own.accounts, 1_000, signer=own.payer) as hold,
    ):
        await hold.observe(5)
    assert own.earned == 5


async def test_a_long_block_is_captured_periodically(own):
    async with own.client.holds.reserve(*own.accounts, 1_000) as hold:
        await hold.observe(5)
        for _ in range(45):
            own.cluster.clock.advance_s(1)
            await asyncio.sleep(1)
        assert own.earned == 5


async def test_a_block_without_usage_leaves_the_hold_to_another_process(own):
    async with own.client.holds.reserve(*own.accounts, 1_000) as hold:
        pass
    await own.client.holds.capture(hold.id, 7, final=True)
    assert own.earned == 7


async def test_a_key_that_cannot_capture_is_reported(own):
    key = SigningKey(b"\x44" * 32)
    await own.client.keys.add(key, ts.Scope.SPEND)
    async with own.new_client(ts.Signer(key, own.payer.principal)) as billing:
        with pytest.raises(ts.KeyRefused) as caught:
            async with billing.holds.reserve(*own.accounts, 1_000) as hold:
                await hold.observe(5)
    assert caught.value.code == "SCOPE_DENIED"


async def test_an_outage_that_hides_the_payee_is_reported(own, monkeypatch):
    async def fail(*_):
        raise ts.ConnectionFailed("No node responded.")

    with monkeypatch.context() as patch:
        patch.setattr(DefaultPayee, "_owns", fail)
        with pytest.raises(ts.ConnectionFailed):
            async with own.client.holds.reserve(*own.accounts, 1_000) as hold:
                await hold.observe(5)
    await hold.end()
    assert own.earned == 5


async def test_an_awaited_hold_is_captured_before_it_expires(own):
    hold = await own.client.holds.reserve(*own.accounts, 1_000)
    await hold.observe(5)
    for _ in range(50):
        own.cluster.clock.advance_s(1)
        await asyncio.sleep(1)
    assert own.earned == 5


async def test_a_slow_lookup_of_the_payee_runs_once_and_does_not_track_a_closed_hold(own):
    hold, lookups = await own.client.holds.reserve(*own.accounts, 1_000), []

    async def find_payee():
        lookups.append(hold.id)
        return await asyncio.sleep(5, own.payer)

    hold.paid_to(find_payee)
    for amount in (4, 5):
        await hold.observe(amount)
    await hold.capture(5, final=True, signer=own.payer)
    await asyncio.sleep(6)
    assert lookups == [hold.id]
    assert hold not in hold_state(own.client._connection).renewer._holds


async def test_a_closed_hold_ends_without_its_payee(own):
    hold = await own.client.holds.reserve(*own.accounts, 1_000)
    hold.paid_to(AsyncMock(side_effect=outage()))
    await hold.observe(5)
    receipt = await hold.capture(5, final=True, signer=own.payer)
    assert await hold.end() == receipt
