"""An x402 payment is offered at the right price, journaled first, and accepted once."""

from dataclasses import replace

import pytest
from tests.apps.gateway.billing.worker import S, used

from tallystick import Code, ConnectionFailed, InsufficientFunds, Overloaded
from tallystick_gateway.billing.hold_journal import OpenHold
from tallystick_gateway.billing.payer import ANONYMOUS
from tallystick_gateway.problems.errors import ApiError, PaymentRefused, Throttled
from tallystick_gateway.routing.plan import Caller


def accept(worker, payment, holds=None):
    return worker.x402(holds).accept(payment, worker.own, worker.pricing, 100)


def advance_database(worker, monkeypatch, seconds):
    now_s = worker.database.blocking.now_s() + seconds
    monkeypatch.setattr(worker.database.blocking, "now_s", lambda: now_s)


async def test_a_payment_must_match_its_offer(worker):
    for payment, problem in (
        (worker.payment(99), "too small"),
        (worker.payment(life_s=449), "expires too soon"),
        (worker.payment(card=b"c" * 16), "prices"),
        (worker.payment(model=b"m" * 16), "prices"),
        (worker.payment(tiers=(b"t" * 16,)), "prices"),
        (replace(worker.payment(), valid_until_ns=worker.client.now_ns()), "has expired"),
    ):
        with pytest.raises(PaymentRefused, match=problem):
            await accept(worker, payment)
    with pytest.raises(ApiError, match="Invalid x402 payment"):
        worker.x402().parse("e30=")
    assert await worker.earned() == (0, 0)


async def test_the_claim_the_journal_and_the_ledger_each_prevent_a_second_use(worker, monkeypatch):
    payment, other = worker.payment(), worker.new_holds("journal-1")
    hold = await accept(worker, payment)
    created_ns = worker.ledger.state.holds[hold.id].created_at_ns
    assert worker.journaled == {hold.id: OpenHold(created_ns)}
    assert 600 < hold.serve_until - worker.market.cluster.loop_clock._now_s() <= 700
    for seconds, holds in ((800, other), (10**6, worker.holds), (0, other)):
        advance_database(worker, monkeypatch, seconds)
        with pytest.raises(PaymentRefused, match="being used"):
            await accept(worker, payment, holds)
    assert (await hold.settle(used("input=60"))).loss == 20
    advance_database(worker, monkeypatch, 10**6)
    with pytest.raises(PaymentRefused, match="already used"):
        await accept(worker, payment)
    assert (worker.journaled, await worker.earned()) == ({}, (100, 0))


async def test_a_payment_that_created_no_hold_leaves_no_claim(worker):
    too_large = worker.payment(10**7)
    for _ in range(2):
        with pytest.raises(InsufficientFunds):
            await accept(worker, too_large)
    assert worker.journaled == {}


@pytest.mark.parametrize(("valid_s", "awaited_s"), [(20, 25), (10**9, 905)])
async def test_a_payment_with_an_unknown_outcome_is_released(worker, valid_s, awaited_s):
    now_ns = worker.client.now_ns()
    payment = replace(worker.payment(), valid_until_ns=now_ns + valid_s * S)
    worker.before(worker.client.holds, "get", ConnectionFailed("Down."))
    with pytest.raises(ConnectionFailed):
        await accept(worker, payment)
    assert worker.journaled == {payment.hold: OpenHold(now_ns + awaited_s * S, is_unverified=True)}
    assert await worker.earned() == (0, 0)


async def test_a_quota_blocks_the_signing_key_and_not_the_principal_that_it_names(worker):
    worker.before(worker.client, "submit", Overloaded(Code.OVERLOADED))
    for _ in range(2):
        with pytest.raises(Throttled):
            await accept(worker, worker.payment())
    await worker.reserve()


async def test_an_offer_has_the_public_price_unless_the_caller_names_itself(worker):
    quoted = await worker.upstream({"prices": {"input": "1000", "output": "4000"}})
    by_card, x402, ann = await worker.upstream(), worker.x402(), worker.payer.principal
    for caller, factor in ((Caller("", ann), 1), (Caller("", ANONYMOUS), 2), (None, 2)):
        plan = worker.plan(quoted, caller=caller)
        (offer,) = await x402.offers(plan)
        assert offer["payTo"] == worker.own.account.hex()
        assert int(offer["amount"]) == factor * (plan.request.prompt_bound() + 400)
    assert await x402.offers(worker.plan(await worker.upstream({"sold_as": "unpriced"}))) == []
    underpaid = Caller("", ANONYMOUS, payment=worker.payment(int(offer["amount"]) - 1))
    with pytest.raises(ApiError, match="too small"):
        await worker.call(worker.plan(by_card, caller=underpaid), x402)
    plan = worker.plan(await worker.upstream(payee=worker.joined), quoted, by_card)
    await x402.keep_paid_upstreams(plan, worker.payment())
    assert plan.candidates == [by_card]
