"""The payment worker's decisions over hours and days, and with false reports from one node."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from tests.client.memory_ledger import only_in_memory

from tallystick import (
    ConnectionFailed,
    Destination,
    HistoryFilter,
    LimitOf,
    Outcome,
    ReturnReason,
    Transfer,
    reference_of,
)
from tallystick_bridge import incoming_holds, limits, payee_transfers
from tallystick_bridge.payment_worker import PaymentWorker

pytestmark = only_in_memory
DOWN = AsyncMock(side_effect=ConnectionFailed("It is down."))


class Worker(PaymentWorker):
    """Looks for holds only on request, so that long waits are cheap."""

    async def run(self, seconds=0.9):
        for entry in await incoming_holds.open_holds(self._route):
            await self._add(entry)
        await asyncio.sleep(seconds)

    @property
    def alarms(self):
        return [each.args[0] for each in self._metrics.alarm.call_args_list]


@asynccontextmanager
async def working(scene, **terms):
    async with scene.route(**terms) as route:
        worker = Worker(route, Mock())
        task = asyncio.create_task(worker.process_forever())
        yield worker
        assert task.cancel()


async def is_open(scene, *holds):
    return [(await scene.south.hold(scene.payer, each)).is_open for each in holds]


async def refusal_count(side, party):
    wanted = HistoryFilter(outcome=Outcome.REFUSED)
    page = await side.client.history.page(party.account, wanted=wanted, signer=party.signer)
    return len(page.records)


async def limit_pool(scene, amount):
    of = LimitOf.account(scene.pool.account)
    await scene.north.client.limits.set(of, scene.north.unit, amount, signer=scene.pool.signer)


async def test_the_terms_apply_to_the_minor_unit_and_nanosecond(scene, monkeypatch):
    await limit_pool(scene, 1_000)
    await scene.pay_by_hand(b"h" * 16, 300)
    async with scene.route(min_amount="1 CNY", fee_percent="1", margin_hours=1) as route:
        assert (await route.offer()).most == 700
        for amount, price, captured, now_ns, reason in (
            (100, 15 + 5 + 1, 0, 0, None),
            (100_000, 14_286 + 5 + 143, 0, 0, None),
            (100, 20, 0, 0, ReturnReason.PRICE),
            (100, 99, 1, 0, ReturnReason.PRICE),
            (100, 21, 0, 1, ReturnReason.TOO_LATE),
        ):
            hold = Mock(maximum=price, captured=captured, expires_at_ns=3_600 * 10**9)
            named = Destination.of(bytes(32), scene.payee.account, amount)
            assert route.refusal(hold, named, now_ns, may_pay=True) is reason
        north = route.target.ledger
        monkeypatch.setattr(north.client, "now_ns", lambda: 50)
        for south_ns, expected in ((57, 993), (43, 1_000)):
            south = Mock(**{"client.now_ns.return_value": south_ns})
            assert north.time_of(300 * 10**9 + 1_000, south) == expected


async def test_look_up_finds_transfers_whose_keys_the_ledger_has_forgotten(scene, monkeypatch):
    paid, marked = await scene.send(), await scene.send()
    await scene.pay_by_hand(marked, 1, scene.company.spares[1])
    await scene.pay_by_hand(paid)
    await asyncio.sleep(3_600)
    later = await scene.send(70)
    await scene.pay_by_hand(later, 70)
    await scene.pay_by_hand(b"h" * 16, 3)
    await asyncio.sleep(2 * 86_400)
    async with working(scene, margin_hours=1) as worker:
        with monkeypatch.context() as outage:
            outage.setattr(worker._here, "send", DOWN)
            await worker.run()
        await worker.run(2)
    assert [(await scene.ended(each)).amount for each in (paid, later)] == [105, 15]
    assert (await scene.ended(marked), worker.alarms) == (ReturnReason.NONE, [])
    assert await scene.north.balance(scene.payee) == 773


async def test_recent_holds_are_paid_and_captured_while_the_history_is_unavailable(scene):
    paid, new = await scene.send(), await scene.send(70)
    await scene.pay_by_hand(paid)
    async with working(scene) as worker:
        worker._there.client.history = Mock(side_effect=DOWN.side_effect)
        await worker.run()
    assert [(await scene.ended(each)).amount for each in (paid, new)] == [105, 15]


async def test_a_full_round_finds_a_mark_that_one_node_has_left_out_before(scene):
    marked = await scene.send()
    await scene.pay_by_hand(marked, 1, scene.company.spares[1])
    async with working(scene) as worker:
        await worker._add(*await incoming_holds.open_holds(worker._route))
        payment = replace(worker._payments.pop(marked), read_until_ns=2**62)
        others = [replace(payment, hold=x.to_bytes(16)) for x in range(1, limits.ROUND_PAYMENTS)]
        await worker._look_up([payment, *others])
    assert payment.done.is_mark


async def test_only_a_transfer_of_the_route_with_the_holds_key_is_confirmed(scene):
    north, pool, payee, spare = scene.north, scene.pool, scene.payee, scene.company.spares[1]
    holds, sequences = [await scene.send() for _ in range(4)], []
    await north.issue(spare, 700)
    for record in (
        Transfer(pool.account, payee.account, 700, reference_of(holds[0])),
        Transfer(spare, payee.account, 700, reference_of(holds[1]), unique=True),
        Transfer(pool.account, payee.account, 699, reference_of(holds[2]), unique=True),
        Transfer(
            pool.account,
            await north.account(payee.signer),
            700,
            reference_of(holds[3]),
            unique=True,
        ),
    ):
        sequences += [(await north.client.send(record, signer=pool.signer)).sequence]
    async with working(scene, open=False) as worker:
        claimed = {holds[0]: sequences[0], holds[1]: sequences[1], holds[2]: sequences[3]}
        assert await payee_transfers.confirm(worker._route, claimed) == {}
        await worker.run()
        assert [bool(worker._payments[each].cause) for each in holds[1:]] == [True] * 3
    assert await is_open(scene, *holds) == [False, True, True, True]


async def test_a_reported_hold_is_paid_only_if_it_is_open_and_for_the_route(scene, monkeypatch):
    south, named = scene.south, Destination.of(scene.north.client.ledger_id, scene.payee.account, 7)
    await south.reserve(scene.payer, scene.company.spares[0], 105, named)
    released, _ = await scene.send(70), await scene.send(700)
    page = await south.client.history.page(scene.payer.account, signer=scene.payer.signer)
    await south.client.holds.release(released, signer=scene.inbox.signer)

    async def follow(*_):
        yield replace(page.records[0], made=b"")

    async with working(scene) as worker:
        monkeypatch.setattr(worker._here, "follow", follow)
        assert [each async for each in incoming_holds.new_holds(worker._route, None)] == []
        monkeypatch.setattr(limits, "MAX_HOLDS", 2)
        for entry in page.records[:3]:
            await worker._add(entry)
        await asyncio.sleep(3)
        assert (worker._payments, worker.alarms) == ({}, [])
    assert await scene.north.balance(scene.payee) == 700


async def test_a_blocked_payment_waits_with_backoff_until_it_is_too_late(scene, monkeypatch):
    monkeypatch.setattr(limits, "RETRY_MAX_S", 4)
    await limit_pool(scene, 699)
    hold, small = await scene.send(life_s=3_600 + 14), await scene.send(70)
    async with working(scene, margin_hours=1, max_amount="7 CNY", max_in_flight="7 CNY") as worker:
        await worker.run(13)
        assert await is_open(scene, hold, small) == [True, False]
        assert await refusal_count(scene.north, scene.pool) == 5  # after 0, 1, 3, 7 and 11 s
        assert worker._payments[hold].read_until_ns < scene.north.client.now_ns() - 1_800 * 10**9
        assert await scene.ended(hold) is ReturnReason.BUSY


async def test_the_next_batch_does_not_pay_a_hold_that_has_closed_while_it_waited(scene):
    await limit_pool(scene, 699)
    hold = await scene.send()
    async with working(scene) as worker:
        await worker.run(0.5)
        await scene.south.client.holds.release(hold, signer=scene.inbox.signer)
        await limit_pool(scene, 700)
        await worker.run(2)
    assert await scene.north.balance(scene.payee) == 0


async def test_a_frozen_account_costs_one_attempt_and_lost_holds_raise_alarms(scene, monkeypatch):
    monkeypatch.setattr(limits, "RETRY_FIRST_S", 30)
    paid, unpaid, released = [await scene.send(life_s=60) for _ in range(3)]
    await scene.pay_by_hand(paid)
    await scene.north.client.accounts.freeze(scene.pool.account, signer=scene.pool.signer)
    await scene.south.client.accounts.suspend(scene.inbox.account, "order 7")
    async with working(scene) as worker:
        await worker.run(40)
        assert await is_open(scene, paid, unpaid) == [True, True]
        assert worker._payments[unpaid].backoff.bound_s == 60
        assert await refusal_count(scene.north, scene.pool) == 3
        assert await refusal_count(scene.south, scene.inbox) == 2
        await scene.south.client.holds.release(released, signer=scene.inbox.signer)
        await asyncio.sleep(30)
        await scene.south.issue(scene.payer.account, 1)  # expires the holds
        await asyncio.sleep(30)
    assert sorted(worker.alarms) == ["expired", "paid_not_captured"]


async def test_an_earlier_payment_is_at_risk_until_its_hold_closes(scene, monkeypatch):
    earlier = await scene.send(700, 1)
    await scene.pay_by_hand(earlier)
    async with working(scene, max_amount="7 CNY", max_in_flight="7 CNY") as worker:
        monkeypatch.setattr(worker._here, "send", DOWN)
        await worker.run()
        hold = await scene.send(7)
        await worker.run()
        assert worker._payments[hold].cause
        assert await scene.north.balance(scene.payee) == 700
        await scene.south.client.holds.release(earlier, signer=scene.inbox.signer)
        await worker.run(2)
    assert await scene.north.balance(scene.payee) == 707


async def test_the_cancel_limit_refills_and_exempts_a_payment_in_doubt(scene, monkeypatch):
    monkeypatch.setattr(limits, "MARKS_AT_ONCE", 2)
    monkeypatch.setattr(limits, "MARKS_PER_S", 0.01)

    async def returned_count(after_s):
        await asyncio.sleep(after_s)
        holds = [await scene.send(700, 1) for _ in range(3)]
        await worker.run()
        left = [each for each in holds if await is_open(scene, each) == [True]]
        for each in left:
            await scene.south.client.holds.release(each, signer=scene.inbox.signer)
        return 3 - len(left)

    async with working(scene, margin_hours=1) as worker:
        assert await returned_count(1_000) == 2
        with monkeypatch.context() as outage:
            outage.setattr(worker._there, "send", DOWN)
            in_doubt = [await scene.send(life_s=3_600.4) for _ in range(3)]
            await worker.run(0.4)
        assert [await scene.ended(each) for each in in_doubt] == [ReturnReason.TOO_LATE] * 3
        await scene.send()  # a payment does not count
        assert [await returned_count(150), await returned_count(250)] == [0, 1]
        paid = await scene.send(700, 1)
        await scene.pay_by_hand(paid)
        await worker.run()
        assert (await scene.ended(paid)).amount == 1
        assert await refusal_count(scene.north, scene.pool) == 0


async def test_the_arrival_estimate_is_a_moving_average_of_delivery_times(scene, monkeypatch):
    async with scene.route() as route:
        worker = Worker(route, Mock())
        monkeypatch.setattr("tallystick_bridge.payment_worker.time", Mock(monotonic=lambda: 10**7))
        for took_s, average_s in (5, 5), (15, 7), (2, 6):
            worker._record_delivery([Mock(seen_s=10**7 - took_s, cause=None)])
            assert route.arrival_s == pytest.approx(average_s)
