"""What a payer can spend, by its balance, limits, mandates and grants."""

from dataclasses import replace
from unittest.mock import Mock

import pytest
from tests.apps.gateway.billing.worker import used
from tests.client.fake_node import OPERATOR

from tallystick import ConnectionFailed, LimitExceeded, LimitOf, LimitTarget, LimitWindow
from tallystick_gateway.billing.allowances import Allowances
from tallystick_gateway.billing.grants import Funds, _Offer, read_grants
from tallystick_gateway.billing.payer import UNLIMITED, Payee
from tallystick_gateway.billing.spendable import Ceiling, SpendableAmount, read_allowance


async def allowance(worker, payer):
    return await read_allowance(worker.client, payer, worker.own, *worker.holds.held_for(payer))


async def test_only_a_payments_own_limits_bound_it(worker):
    client, unit, account = worker.client, worker.market.unit, worker.payer.account
    member = await worker.with_spend_key()
    euro = await client.units.create("EUR", 2, member.principal, signer=OPERATOR)
    for limit in (
        (LimitOf.key(member.spend_key), unit, 500),
        (LimitOf.account(account), unit, 900),
        (LimitOf.key(member.spend_key), euro.id, 1),
        (LimitOf.payee(account, worker.joined.account), unit, 2, LimitWindow.HELD),
        (LimitOf.principal(member.principal), unit, UNLIMITED),
    ):
        await client.limits.set(*limit)
    await client.payments.transfer(account, worker.own.account, 30, signer=member.signer)
    await worker.reserve(100, member)
    await worker.reserve(7)
    found = await allowance(worker, member)
    assert sorted(x[:2] for x in found.bounds) == [(370, 470), (763, 870), (999_863, 999_970)]
    assert (found.amount, found.after_holds) == (370, 470)
    assert (found.rest(of_key=True), found.rest(of_key=False)) == (370, 763)
    await client.limits.set(LimitOf.account(account), unit, 10)  # less than was spent
    found = await allowance(worker, member)
    assert (found.amount, found.after_holds, found.rest(of_key=False)) == (0, 0, 0)
    assert found.rests["The rest of the account's daily limit"] == 0
    worker.pass_time(86_400)  # yesterday's holds give nothing back to today's limit
    assert (await allowance(worker, member)).after_holds == 10
    worker.before(client.limits, "of_key", ConnectionFailed("Down."))
    assert await allowance(worker, member) is None


def test_a_refusal_names_the_exceeded_limit_or_else_the_lowest_bound():
    balance, daily = "The available balance", "The rest of this API key's daily limit"
    rests = {balance: 5, daily: 7, "The rest of this API key's limit": 9}
    found = SpendableAmount(tuple(Ceiling(rest, rest, name) for name, rest in rests.items()))
    for window, name in ((LimitWindow.DAY, daily), (LimitWindow.MONTH, balance), (None, balance)):
        error = Mock(LimitExceeded, scope=LimitTarget.KEY, window=window, above=0)
        assert found.refused_by(error) == (name, rests[name])


async def test_a_mandate_pays_only_its_provider_up_to_its_rest(worker):
    payer, own = await worker.mandated(500, cap_each=450), worker.own
    await worker.reserve(100, payer)
    assert [x[:2] for x in (await allowance(worker, payer)).bounds] == [(400, 500), (450, 450)]
    assert (await allowance(worker, payer)).with_grants(()).amount == 400
    assert await allowance(worker, replace(payer, mandates=())) is None
    a, b = (Payee(b"", replace(own.signer, principal=x * 16), is_own=False) for x in (b"a", b"b"))
    both = replace(payer, mandate=b"own", mandates=((b"a" * 16, b"to a"),))
    for each, expected in (
        (both, [b"own", b"to a", None]),
        (both.under(b"new", own), [b"new", b"to a", None]),
        (both.under(b"new", a), [b"own", b"new", None]),
    ):
        assert [each.mandate_to(payee) for payee in (own, a, b)] == expected
    assert payer.under(b"new", own).mandates == ((own.signer.principal, b"new"),)


async def test_only_live_grants_for_this_payer_provider_model_and_unit_count(worker):
    client, seller, ann = worker.client, worker.own.signer, worker.payer.principal
    model, pool = worker.pricing.terms.model, worker.joined.account
    euro = (await client.units.create("EUR", 2, ann, signer=OPERATOR)).id
    euros = (await client.accounts.open(euro, signer=seller)).id
    await client.units.issue(euro, euros, 99)
    await client.units.issue(worker.market.unit, pool, 99)
    ours = (await client.grants.make_list([seller.principal, model])).id
    others = (await client.grants.make_list([b"x" * 16])).id
    for source, amount, terms in (
        (pool, 1, {"providers": ours, "models": ours}),
        (pool, 2, {"ends_in_s": 100}),
        (pool, 3, {"models": others}),
        (pool, 4, {"providers": others}),
        (pool, 5, {"regions": others}),
        (euros, 6, {}),
    ):
        await client.grants.make(source, ann, amount, signer=seller, **{"ends_in_s": 999} | terms)
    assert await read_grants(client, seller) == []  # it is only their sponsor
    found = await allowance(worker, worker.payer)
    assert not any(each.pays(ann) for each in found.grants)
    assert {each.left for each in found.eligible(model, client.now_ns())} == {1, 2}
    worker.pass_time(101)
    assert {each.left for each in found.eligible(model, client.now_ns())} == {1}
    assert {each.state.left for each in (await allowance(worker, worker.payer)).grants} == {1, 3}
    hold = await worker.reserve()
    await client.holds.capture_usage(hold.id, "input=50", final=True, signer=seller)
    assert {each.state.left for each in (await allowance(worker, worker.payer)).grants} == {3}


@pytest.mark.parametrize(
    ("ratio", "cap", "left", "largest", "total"),
    [(200_000, 999, 999, 500, 500), (500_000, 30, 70, 430, 470), (500_000, 70, 30, 430, 430)],
)
def test_a_grant_adds_its_ratio_up_to_its_cap_and_its_funds(ratio, cap, left, largest, total):
    funds = Funds(400, (_Offer(ratio, cap, left),))
    assert (funds.largest_hold(), funds.total()) == (largest, total)
    assert (funds.covers(largest), funds.covers(largest + 1)) == (True, False)


def test_a_hold_is_rounded_up_only_if_that_covers_it():
    halves = (_Offer(500_000, 50, 50),) * 2
    assert [Funds(x, halves).round_up(y) for x, y in ((0, 7), (1, 7), (0, 101))] == [8, 7, 101]


async def test_a_known_allowance_follows_the_holds_and_charges_of_its_account(worker):
    cache, payers = (
        Allowances(worker.client, worker.holds),
        [await worker.mandated(500), worker.payer],
    )
    known = [cache.of(each, worker.own) for each in payers]
    hold = await known[0].count(worker.reserve(100, payers[0]), 100)
    for each, payer in zip(known, payers, strict=True):
        await cache.refresh(each, payer, worker.own)
    assert [each.for_call((), 0).rest for each in known] == [400, 999_900]
    await hold.settle(used("input=30"))
    await known[1].count(worker.reserve(7), 7)
    assert [each.for_call((), 0).rest for each in known] == [440, 999_933]
