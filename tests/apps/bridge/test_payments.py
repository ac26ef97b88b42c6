"""A relayer on real nodes pays once, or releases the hold once with a reason."""

import asyncio
import os
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest
from tests.apps.bridge.conftest import Scene, get, metric
from tests.apps.bridge.world import MONEY, until
from tests.client.memory_ledger import also_in_memory
from tests.stalls import with_short_life

from tallystick import (
    Destination,
    HistoryFilter,
    Kind,
    LimitOf,
    Outcome,
    ReferenceUsed,
    ReturnReason,
    Scope,
    SignedReceipt,
    TooLate,
    Transfer,
)
from tallystick.cross_ledger.route_offers import read_offers
from tallystick_bridge import Relayer, Settings, limits
from tallystick_bridge.http_server import _RequestHandlers
from tallystick_bridge.ledger_connections import Ledger
from tallystick_bridge.status import read_status

pytestmark = pytest.mark.usefixtures("quick_retries")


async def offers(scene: Scene, agent: Relayer):
    await agent.ready()
    request = Mock(match_info={"ledger": scene.south.client.ledger_id.hex()})
    response = await _RequestHandlers(agent._routes).offers(request)
    return read_offers(response.text, scene.inbox.signer.public_key)


@pytest.mark.cluster
@pytest.mark.extended
async def test_a_slow_ledger_has_offers_while_the_last_poll_is_recent(scene, monkeypatch):
    async with scene.agent() as agent:
        await until(lambda: offers(scene, agent))
        is_reading = asyncio.Event()

        async def slow_read(_):
            is_reading.set()
            await asyncio.Event().wait()

        monkeypatch.setattr("tallystick_bridge.routes.Route._read_position", slow_read)
        await is_reading.wait()
        monkeypatch.setattr(limits, "OFFER_WAIT_S", 0.01)
        monkeypatch.setattr(limits, "POSITION_EVERY_S", 600)
        monkeypatch.setattr(limits, "OVERDUE_POLL_FACTOR", 1e-9)
        assert await offers(scene, agent) == []
        monkeypatch.setattr(limits, "OVERDUE_POLL_FACTOR", 1e9)
        assert len(await offers(scene, agent)) == 1
        monkeypatch.setattr(limits, "POSITION_EVERY_S", 0.001)
        assert await offers(scene, agent) == []


@pytest.mark.cluster
@pytest.mark.thorough
async def test_the_payee_is_paid_and_the_hold_captured(scene):
    before = await scene.send(700)
    async with scene.agent(fee_percent="1") as agent:
        (offer,) = await offers(scene, agent)
        assert offer.price(1_400) == 200 + 5 + 2
        after = await scene.send(1_400, 207)
        assert await scene.ended(before) is ReturnReason.PRICE  # it is one per cent short
        capture = await scene.ended(after)
        assert (capture.amount, capture.final) == (207, True)
        url = f"{agent.url}/receipts/{scene.north.client.ledger_id.hex()}/{capture.delivered}"
        status, text = await get(f"{url}/{after.hex()}")
        assert status == 200
        SignedReceipt.parse(text).verify(scene.north.client.genesis)
        assert (await get(f"{url}/{before.hex()}"))[0] == 404
        assert 'outcome="paid",route="south-north"} 1.0' in (await get(agent.metrics_url))[1]
    assert await scene.north.balance(scene.payee) == 1_400
    assert await scene.south.balance(scene.payer) == MONEY - 207


@also_in_memory(pytest.mark.thorough)
async def test_relayer_works_with_least_privilege_keys(scene):
    lines = scene.company.lines()
    lines["ledgers"]["south"]["key"] = await scene.south.key(scene.inbox.signer, Scope.METER)
    lines["ledgers"]["north"] |= {
        "key": await scene.north.key(scene.pool.signer, Scope.METER),
        "spend_key": await scene.north.key(scene.pool.signer, Scope.SPEND),
    }
    async with Relayer(Settings.load(scene.company.write(lines))):
        assert (await scene.ended(await scene.send())).amount == 105


@also_in_memory(pytest.mark.thorough)
async def test_unpayable_hold_is_released_with_a_reason_and_never_paid_later(scene):
    north, signer = scene.north, scene.payee.signer
    frozen, closed = await north.account(signer), await north.account(signer)
    await north.client.accounts.freeze(frozen, signer=signer)
    await north.client.accounts.close(closed, signer=signer)
    unit = await north.client.units.create(os.urandom(4).hex().upper(), exponent=0, issuer=signer)
    other = (await north.client.accounts.open(unit.id, signer=signer)).id
    expected = {
        await scene.send(to=os.urandom(16)): ReturnReason.PAYEE_UNKNOWN,
        await scene.send(to=frozen): ReturnReason.PAYEE_REFUSES,
        await scene.send(to=closed): ReturnReason.PAYEE_REFUSES,
        await scene.send(to=north.unit): ReturnReason.PAYEE_REFUSES,
        await scene.send(to=other): ReturnReason.PAYEE_UNIT,
        await scene.send(99): ReturnReason.AMOUNT,
        await scene.send(100_001): ReturnReason.AMOUNT,
        await scene.send(700, 104): ReturnReason.PRICE,
        await scene.send(life_s=3_600): ReturnReason.TOO_LATE,
        await scene.send(to=scene.pool.account): ReturnReason.NOT_ALLOWED,
        await scene.send(1, to=scene.company.spares[1]): ReturnReason.NOT_ALLOWED,
    }
    elsewhere = Destination.of(bytes(32), scene.payee.account, 700)
    unrouted = [
        await scene.south.reserve(scene.payer, scene.inbox.account, 105, each)
        for each in (elsewhere, None)
    ]
    async with scene.agent(min_amount="1 CNY"):
        assert {hold: await scene.ended(hold) for hold in expected} == expected
        assert [await scene.ended(hold) for hold in unrouted] == [ReturnReason.NO_ROUTE] * 2
    # as a slower replica of the relayer would, or an envelope still in flight
    for hold in expected:
        with pytest.raises(ReferenceUsed):
            await scene.pay_by_hand(hold)
    row = await scene.south.client.accounts.get(scene.payer.account, signer=scene.payer.signer)
    assert row.available == MONEY
    assert await north.balance(scene.pool, scene.company.spares[1]) == len(expected)


@also_in_memory(pytest.mark.thorough)
async def test_only_allowed_payers_and_payees_are_served(scene):
    stranger = await scene.south.party("stranger")
    named = Destination.of(scene.north.client.ledger_id, scene.payee.account, 700)
    terms = {"payers": [scene.payer.signer.principal.hex()], "payees": [scene.payee.account.hex()]}
    async with scene.agent(**terms):
        theirs = await scene.south.reserve(stranger, scene.inbox.account, 105, named)
        assert await scene.south.ended(stranger, theirs) is ReturnReason.NOT_ALLOWED
        other = await scene.send(to=await scene.north.account(scene.payee.signer))
        assert await scene.ended(other) is ReturnReason.NOT_ALLOWED
        assert (await scene.ended(await scene.send())).amount == 105


@also_in_memory(pytest.mark.thorough)
@pytest.mark.parametrize(
    "terms", [{"open": False}, {"rate_until": datetime(2001, 1, 1, tzinfo=UTC)}]
)
async def test_closed_route_captures_paid_holds_and_releases_the_rest(scene, terms):
    paid, unpaid = await scene.send(), await scene.send()
    sequence = await scene.pay_by_hand(paid)
    async with scene.agent(**terms) as agent:
        assert await offers(scene, agent) == []
        assert (await scene.ended(paid)).delivered == sequence
        assert await scene.ended(unpaid) is ReturnReason.CLOSED
    assert await scene.north.balance(scene.payee) == 700


@also_in_memory(pytest.mark.thorough)
async def test_restarted_relayer_resumes_unfinished_payments(scene):
    paid, marked, framed = [await scene.send() for _ in range(3)]
    sequence = await scene.pay_by_hand(paid)
    await scene.pay_by_hand(marked, 1, scene.company.spares[1])
    stranger = await scene.north.party("stranger")
    await scene.north.client.payments.transfer(  # looks like the relayer's own, but is incoming
        stranger.account,
        scene.pool.account,
        700,
        idempotency_key=int.from_bytes(paid, "little"),
        signer=stranger.signer,
    )
    (status,) = await read_status(scene.company.settings())
    states = [item.state for item in status.items]
    assert states == ["paid, not captured", "marked, not released", "not begun"]
    async with scene.agent():
        assert (await scene.ended(paid)).delivered == sequence
        assert await scene.ended(marked) is ReturnReason.NONE
        assert (await scene.ended(framed)).amount == 105
    assert await scene.north.balance(scene.payee) == 1_400


@pytest.mark.cluster
@pytest.mark.thorough
async def test_reference_used_by_another_transfer_needs_manual_resolution(scene, monkeypatch):
    hold = await scene.send()
    await scene.pay_by_hand(hold, 699)
    async with scene.agent() as agent:
        await until(lambda: metric(agent, "waiting"))
    assert (await scene.south.hold(scene.payer, hold)).is_open
    monkeypatch.setattr(limits, "STUCK_AFTER_S", -1)
    (status,) = await read_status(scene.company.settings())
    assert [item.needs_person for item in status.items] == [True]


@pytest.mark.cluster
@pytest.mark.thorough
async def test_relayers_with_different_terms_never_pay_and_release_the_same_hold(scene):
    async with scene.agent() as cheap, scene.agent(fee="0.06 USD") as expensive:
        await cheap.ready()
        await expensive.ready()
        holds = [await scene.send() for _ in range(20)]
        ends = [await scene.ended(hold) for hold in holds]
    paid = sum(not isinstance(end, ReturnReason) for end in ends)
    assert await scene.north.balance(scene.payee) == 700 * paid
    assert await scene.south.balance(scene.payer) == MONEY - 105 * paid


@also_in_memory(pytest.mark.thorough)
@pytest.mark.parametrize("trouble", ["empty", "limit", "suspended", "frozen"])
async def test_problem_with_the_relayers_account_releases_no_holds(scene, trouble):
    north, pool = scene.north.client, scene.pool
    account, own = pool.account, {"signer": pool.signer}
    of, spare = LimitOf.account(account), scene.company.spares[1]
    begin, end = {
        "empty": (
            lambda: north.payments.transfer(account, spare, MONEY - 699, **own),
            lambda: scene.north.issue(account, 1),
        ),
        "limit": (
            lambda: north.limits.set(of, scene.north.unit, 699, **own),
            lambda: north.limits.set(of, scene.north.unit, 700, **own),
        ),
        "suspended": (
            lambda: north.accounts.suspend(account, "order 7"),
            lambda: north.accounts.resume(account, "order 8"),
        ),
        "frozen": (
            lambda: north.accounts.freeze(account, **own),
            lambda: north.accounts.unfreeze(account, **own),
        ),
    }[trouble]
    await begin()
    async with scene.agent() as agent:
        most = [offer.most for offer in await offers(scene, agent)]
        assert most == ([699] if trouble in ("empty", "limit") else [])
        hold = await scene.send()
        await until(lambda: metric(agent, "waiting"))
        assert (await scene.south.hold(scene.payer, hold)).is_open
        await end()
        assert (await scene.ended(hold)).amount == 105
    assert await scene.north.balance(scene.payee) == 700


@pytest.mark.cluster
@pytest.mark.thorough
async def test_payment_is_returned_after_waiting_too_long(scene):
    of = LimitOf.account(scene.pool.account)
    await scene.north.client.limits.set(of, scene.north.unit, 699, signer=scene.pool.signer)
    async with scene.agent(margin_hours=1) as agent:
        await agent.ready()
        hold = await scene.send(life_s=3_601)
        assert await scene.ended(hold) in (ReturnReason.BUSY, ReturnReason.TOO_LATE)
    assert await scene.north.balance(scene.payee) == 0


@also_in_memory(pytest.mark.thorough)
async def test_a_suspension_on_the_payers_ledger_stops_the_route_at_once(scene):
    paid, unpaid = await scene.send(), await scene.send()
    await scene.pay_by_hand(paid)
    await scene.south.client.accounts.suspend(scene.inbox.account, "order 7")
    async with scene.agent() as agent:
        assert await offers(scene, agent) == []
        assert await scene.ended(unpaid) is ReturnReason.CLOSED
        await until(lambda: metric(agent, "waiting"))
        await scene.south.client.accounts.resume(scene.inbox.account, "order 8")
        assert (await scene.ended(paid)).amount == 105
    assert await scene.north.balance(scene.payee) == 700


@also_in_memory(pytest.mark.thorough)
async def test_uncaptured_payments_stay_within_max_in_flight(scene):
    holds = [await scene.send() for _ in range(5)]
    async with scene.agent(max_amount="7 CNY", max_in_flight="14 CNY"):
        for hold in holds:
            await scene.ended(hold)
    steps = []
    for side, party, kind in (
        (scene.north, scene.pool, Kind.TRANSFER),
        (scene.south, scene.inbox, Kind.CAPTURE),
    ):
        wanted = HistoryFilter((kind,), Outcome.EXECUTED)
        history = side.client.history(party.account, wanted=wanted, signer=party.signer)
        steps += [(it.timestamp_ns, 1 if kind is Kind.TRANSFER else -1) async for it in history]
    changes = [change for _, change in sorted(steps)]
    assert max(sum(changes[:end]) for end in range(11)) == 2


@also_in_memory(pytest.mark.thorough)
async def test_return_markers_for_dust_holds_are_rate_limited(scene, monkeypatch):
    monkeypatch.setattr(limits, "MARKS_AT_ONCE", 3)
    monkeypatch.setattr(limits, "MARKS_PER_S", 0)
    dust = [await scene.send(700, 1) for _ in range(6)]
    await scene.pay_by_hand(dust[-1])  # under earlier terms
    async with scene.agent() as agent:
        assert (await scene.ended(await scene.send())).amount == 105
        assert (await scene.ended(dust[-1])).amount == 1
        assert await metric(agent, "alarms_total", "too_many_returns") == 2
    assert await scene.north.balance(scene.pool, scene.company.spares[1]) == 3


@also_in_memory(pytest.mark.thorough)
async def test_stalled_relayers_late_transfer_is_rejected(scene):
    ledger = Ledger(scene.company.settings(), "north")
    async with ledger.client:
        record = Transfer(scene.pool.account, scene.payee.account, 700)
        with pytest.raises(TooLate):
            await ledger.send([record], decided_ns=ledger.client.now_ns() - 100 * 10**9)
    assert await scene.north.balance(scene.payee) == 0


@also_in_memory(pytest.mark.thorough)
async def test_status_finds_a_hold_that_was_paid_and_has_expired(scene):
    lost, _ = [await with_short_life(lambda x: scene.send(life_s=x)) for _ in range(2)]
    await scene.pay_by_hand(lost)

    async def have_expired():
        await scene.south.issue(scene.payer.account, 1)  # advances the ledger's time
        holds = scene.south.client.holds
        return not await holds.list_open(scene.payer.account, signer=scene.payer.signer)

    async def items():
        (status,) = await read_status(scene.company.settings(), lost_days=1)
        return [(it.what, it.amount) for it in status.items if it.needs_person]

    await until(have_expired)
    assert await until(items) == [(lost.hex(), "7.00 CNY")]


@also_in_memory(pytest.mark.thorough)
async def test_refunds_reach_the_payer_once_and_proportionally(scene):
    north = scene.north.client

    async def returned(amount):
        return await scene.south.balance(scene.payer) == MONEY - 105 + amount

    hold = await scene.send()
    sequence = await scene.pay_by_hand(hold)
    await north.payments.refund(sequence, 100, signer=scene.payee.signer)  # before the capture
    (status,) = await read_status(scene.company.settings())
    assert status.items[-1].state == "its hold is still open"
    async with scene.agent(), scene.agent():
        await until(lambda: returned(15))
        for amount in (1, 9):  # the first alone is worth less than a cent
            await north.payments.refund(sequence, amount, signer=scene.payee.signer)
        await until(lambda: returned(16))
    await north.payments.refund(sequence, 590, signer=scene.payee.signer)  # no relayer is running
    async with scene.agent():
        await until(lambda: returned(105))
    assert await scene.south.balance(scene.inbox) == await scene.north.balance(scene.pool) == MONEY
    (status,) = await read_status(scene.company.settings())
    assert status.items == []
