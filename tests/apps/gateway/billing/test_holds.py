"""How a call's hold is placed, grown, renewed and charged."""

import asyncio
from dataclasses import replace

import pytest
from tests.apps.gateway.billing.worker import S, used
from tests.apps.gateway.waiting import until

from tallystick import (
    Code,
    ConnectionFailed,
    LimitOf,
    Overloaded,
    PayeeOverloaded,
    QuoteNotFound,
    RecordRefused,
    StorageFull,
    parse_usage,
)
from tallystick_gateway import limits
from tallystick_gateway.billing.hold_journal import OpenHold
from tallystick_gateway.problems.errors import FundsBusy, Throttled
from tallystick_proto.clock import PROCESS_CLOCK


async def test_a_call_is_charged_its_usage_as_far_as_its_hold_may_grow(worker):
    costs = []
    for usage, bounds, paid, loss in (
        (None, None, 0, 0),
        ("input=10,output=5", None, 60, 0),
        ("input=10,output=100", None, 820, 0),
        ("input=10,output=100", (300, lambda: 0), 300, 520),  # the hub's maximum
        ("input=10,output=100", (999, lambda: 0), 400, 420),  # four times the hold
        ("input=10,output=100", (999, lambda: 500), 500, 320),  # the believable prompt
    ):
        hold = await worker.reserve(100, payee=worker.joined)
        hold.on_end = costs.append
        if bounds:
            hold.limit_growth(*bounds)
        charge = await hold.settle(usage and used(usage))
        assert (charge.amount, charge.loss, bool(charge.receipt)) == (paid, loss, paid > 0)
        assert await worker.earned() == (0, sum(costs))
    assert worker.holds.held_for(worker.payer) == (0, 0)
    assert not worker.holds.has_calls(worker.payer)


async def test_a_hold_grows_by_what_is_missing_and_repeats_no_refusal(worker):
    hold = await worker.reserve(100, await worker.mandated(1_000))

    async def cover(cost):
        """Returns whether a cost is covered, what is on hold, and the number of new records."""
        before = len(worker.ledger.log)
        is_covered = await hold.cover(parse_usage(f"input={cost // 2}"))
        return is_covered, worker.held, len(worker.ledger.log) - before

    assert await cover(100) == (True, 100, 0)
    assert await cover(1_200) == (False, 100, 1)
    assert await cover(600) == (True, 600, 1)
    assert await cover(1_200) == (False, 600, 0)
    hold.limit_growth(700, lambda: 0)
    assert await cover(702) == (False, 600, 0)
    assert await cover(700) == (True, 700, 1)
    hold.limit_growth(999, lambda: 0)
    worker.before(worker.client.holds, "extend", ConnectionFailed("Lost."))
    assert [await cover(900), await cover(800)] == [(False, 700, 0)] * 2


async def test_a_call_is_served_only_while_its_hold_is_renewed(worker):
    hold, start_ns = await worker.reserve(), worker.client.now_ns()

    async def after(seconds):
        """Returns the hold's expiry, and whether its call must end."""
        worker.pass_time(seconds)
        worker.market.cluster.loop_clock.advance_s(seconds)
        await worker.holds.renew_due()
        life_s = round((worker.ledger.state.holds[hold.id].expires_at_ns - start_ns) / S)
        return life_s, hold.is_expiring(asyncio.get_running_loop().time())

    down = ConnectionFailed("Down.")
    worker.before(worker.client.holds, "extend", down, down, None, down, None)
    assert [await after(x) for x in (400, 60, 340)] == [(900, False), (900, False), (900, True)]
    assert [await after(x) for x in (0, 400, 400)] == [(1700, False), (1700, False), (1700, True)]
    assert worker.held == 100


async def test_calls_end_before_a_jump_of_the_clock_expires_their_holds(worker, monkeypatch):
    hold = await worker.reserve()
    monkeypatch.setattr(type(PROCESS_CLOCK), "accepts_jump_within", lambda *_: True)
    assert hold.is_expiring(0)
    with pytest.raises(ConnectionFailed):
        await worker.reserve()


async def test_the_journal_has_exactly_the_holds_that_may_exist(worker):
    with pytest.raises(RecordRefused):
        await worker.reserve(10**7)
    worker.ledger.state.min_timestamp_ns += 20 * S  # so the SDK retries with another id
    hold = await worker.reserve(100, replace(worker.payer, tag=b"t" * 16), worker.joined)
    entry = OpenHold(worker.client.now_ns() + 15 * S, account=worker.joined.account.hex())
    assert (worker.journaled, worker.holds.ending) == ({hold.id: entry}, 0)
    assert (await worker.client.holds.get_terms([hold.id]))[0].end_user == b"t" * 16


@pytest.mark.parametrize("error", [ConnectionFailed("Lost."), asyncio.CancelledError()])
async def test_a_hold_whose_receipt_is_lost_is_released(worker, monkeypatch, error):
    reserve = worker.client.holds.reserve

    async def lose_receipt(_, *arguments, **options):
        await reserve(*arguments, **options)
        raise error

    monkeypatch.setattr(type(worker.client.holds), "reserve", lose_receipt)
    with pytest.raises(type(error)):
        await worker.reserve()
    assert (worker.held, worker.holds.ending) == (100, 1)
    assert await worker.earned() == (0, 0)


async def test_a_quota_blocks_its_customer_and_an_outage_blocks_everybody(worker):
    ann, bob = worker.payer, replace(await worker.mandated(999), principal=b"b" * 16)
    quota, health = Overloaded(Code.OVERLOADED), worker.holds.health
    for payer, failure, expected in (
        (ann, StorageFull(Code.OVERLOADED), StorageFull),
        (ann, quota, Throttled),
        (ann, None, Throttled),
        (bob, quota, PayeeOverloaded),  # under a mandate, the payee signs
        (bob, ConnectionFailed("Down."), ConnectionFailed),
        (bob, None, ConnectionFailed),
    ):
        worker.before(worker.client.holds, "reserve", failure)
        with pytest.raises(expected):
            await worker.reserve(100, payer)
    await until(lambda: not health.is_unreachable)
    await worker.reserve(100, bob)
    assert (worker.held, health.is_full) == (100, False)


async def test_a_refusal_is_reused_only_for_the_same_key_or_mandate(worker, monkeypatch):
    monkeypatch.setattr(limits, "REFUSAL_CACHE_S", 600)
    revoked, low = await worker.with_spend_key(), await worker.mandated(99)
    await worker.client.keys.revoke(revoked.spend_key)
    records = len(worker.ledger.log)
    for payer in (revoked, low, low):
        with pytest.raises(RecordRefused):
            await worker.reserve(100, payer)
    assert len(worker.ledger.log) == records + 1
    await worker.reserve(99, low)
    await worker.reserve(200, await worker.mandated(200))
    await worker.reserve(400)
    assert worker.holds.held_for(worker.payer) == (699, 400)
    assert worker.holds.held_for(replace(worker.payer, account=b"b" * 16)) == (0, 0)


async def test_an_unknown_quote_that_cannot_be_sent_is_not_retried(worker):
    worker.pricing.terms = replace(worker.pricing.terms, card=bytes(16), quote=b"q" * 16)
    with pytest.raises(QuoteNotFound):
        await worker.reserve()


async def test_a_call_waits_for_its_own_limit_without_delaying_other_keys(worker, monkeypatch):
    monkeypatch.setattr(limits, "WAIT_FOR_HOLDS_S", 60)
    member = await worker.with_spend_key()
    await worker.client.limits.set(LimitOf.key(member.spend_key), worker.market.unit, 150)
    first = await worker.reserve(100, member)
    with pytest.raises(FundsBusy):
        await worker.reserve(100, member, waits=False)
    second = asyncio.create_task(worker.reserve(100, member))
    await until(lambda: worker.holds._queue.waiting)
    await worker.reserve(7, waits=False)
    await first.settle(None)
    await second
    assert worker.held == 107
