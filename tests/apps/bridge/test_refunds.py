"""A payee's refund reaches the payer once, however late, and across restores of either ledger."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from tests.apps.bridge.world import MONEY
from tests.client.memory_ledger import only_in_memory

from tallystick import Capture, CaptureSource, Destination, ProtocolError
from tallystick.resources.payments import Payments
from tallystick_bridge import limits
from tallystick_bridge.refunds import Refunds

pytestmark = only_in_memory


async def payment(scene, delay_s=0, cited=0):
    """Pays 700 for a price of 105, and returns the sequence number of the transfer."""
    hold = await scene.send()
    sequence = await scene.pay_by_hand(hold)
    await asyncio.sleep(delay_s)
    named = Destination.of(scene.north.client.ledger_id, scene.payee.account, 700)
    terms = {"final": True, "destination": named, "delivered": cited or sequence}
    capture = Capture(hold, 105, CaptureSource.PROVIDER_REPORTED, **terms)
    await scene.south.client.send(capture, signer=scene.inbox.signer)
    return sequence


async def refund(scene, cited, amount):
    await scene.north.client.payments.refund(cited, amount, signer=scene.payee.signer)


async def spent(scene, after_s):
    await asyncio.sleep(after_s)
    return MONEY - await scene.south.balance(scene.payer)


@asynccontextmanager
async def forwarding(scene):
    async with scene.route() as route:
        task = asyncio.create_task(Refunds(route).forward_forever(Mock()))
        yield route
        assert task.cancel()


async def test_a_late_refund_is_owed_in_proportion_once_its_hold_is_deleted(scene, monkeypatch):
    other, cited = await payment(scene, cited=1), await payment(scene, delay_s=3 * 86_400)
    for each, amount in ((other, 700), (cited, 10), (cited, 10), (cited, 1), (cited, 100)):
        await refund(scene, each, amount)
    await asyncio.sleep(80 * 86_400)
    await scene.south.issue(scene.inbox.account, 1)  # deletes the closed holds
    async with scene.route() as route:
        refunds = Refunds(route)
        for _ in range(2):
            received = await refunds.unfinished()
            owed = [await refunds.refund_owed(each) for each in received]
            assert [each and each.amount for each in owed] == [None, 1, 2, None, 15]
        for _ in range(2):  # as a second relayer would
            assert await refunds._send(received[1], Mock(), is_first=True)
        monkeypatch.setattr(Payments, "find", AsyncMock(side_effect=ProtocolError("Malformed.")))
        with pytest.raises(ProtocolError):  # instead of counting the refund as forwarded
            await refunds._send(received[1], Mock(), is_first=True)
        assert await refunds.unfinished() == [received[0], *received[2:]]
    assert await spent(scene, 0) == 209


async def test_only_confirmed_refunds_in_the_routes_direction_are_unfinished_or_owed(scene):
    async def pay_and_refund(side, payer, payee, **key):
        payments = side.client.payments
        paid = await payments.transfer(payer.account, payee.account, 5, signer=payer.signer)
        await payments.refund(paid.sequence, 5, signer=payee.signer, **key)

    await refund(scene, await payment(scene), 100)
    unrefunded = await payment(scene)
    async with scene.route() as route:
        refunds = Refunds(route)
        (received,) = await refunds.unfinished()
        unconfirmed = replace(received, refund=replace(received.refund, cited=unrefunded))
        assert await refunds.refund_owed(unconfirmed) is None
        key = (await refunds.refund_owed(received)).reference
        await pay_and_refund(scene.south, scene.inbox, scene.payer, idempotency_key=key)
        await pay_and_refund(scene.north, scene.payee, scene.pool)
        assert await refunds.unfinished() == [received]
        history = route.target.ledger.client.history
        history.cursor = AsyncMock(
            return_value=(await history.cursor()).moved_to(received.sequence)
        )
        assert await refunds.unfinished() == []  # the stream from that cursor has it


async def test_a_refused_refund_stays_in_its_queue_with_backoff(scene, memory, monkeypatch):
    monkeypatch.setattr(limits, "RETRY_MAX_S", 4)
    monkeypatch.setattr("tallystick.limits.POLL_PAUSE_S", 60)
    await refund(scene, await payment(scene), 100)
    await scene.south.client.accounts.suspend(scene.inbox.account, "order 7")
    size = len(memory[0].ledger.log)
    async with forwarding(scene):
        assert await spent(scene, 14) == 105
        assert len(memory[0].ledger.log) - size == 5  # after 0, 1, 3, 7 and 11 s
        await scene.south.client.accounts.resume(scene.inbox.account, "order 8")
        assert await spent(scene, 5) == 90


async def test_refunds_are_forwarded_after_a_restore_of_either_ledger(scene, memory):
    first, second = await payment(scene), await payment(scene)
    async with forwarding(scene) as route:
        with memory[0].losing_records():
            await refund(scene, first, 100)
            assert await spent(scene, 2) == 210 - 15
        assert await spent(scene, 3) == 210 - 15
        with memory[1].losing_records():
            await refund(scene, first, 200)
            assert await spent(scene, 2) == 210 - 45
        await refund(scene, second, 400)  # with the sequence number of the lost refund
        assert await spent(scene, 3) == 210 - 105
        assert await Refunds(route).unfinished() == []
