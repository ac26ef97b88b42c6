"""Which output cap fits an amount. A token of the prompt costs 2, and one of output 8."""

from types import SimpleNamespace

import pytest

from tallystick_gateway.billing.allowances import CallAllowance
from tallystick_gateway.calls.caps import UnfundedCall, largest_cap

AMPLE = 10**9


async def unfunded(worker, rest=AMPLE, max_hold=AMPLE, **fields):
    """Returns a call with a prompt of 10 tokens and a cap of 1,000, which can cost 8,020."""
    route = {"max_output": 1_000, "default_output": 10, "template_tokens": 7}
    request = worker.plan(await worker.upstream(route), **fields).request
    request.cap, blocked = 1_000, []
    known = SimpleNamespace(
        subsidized=None,
        for_call=lambda *_: CallAllowance(rest, max_hold),
        without_blocked=tuple,
        block=blocked.extend,
        blocked=blocked,
    )
    return UnfundedCall(request, worker.payer, worker.own, worker.pricing, 10, known)


@pytest.mark.parametrize(
    ("fields", "amount", "cap"),
    [
        ({}, 20 + 8 * 30, 30),
        ({}, 20 + 8 * 30 - 1, 29),
        ({}, 27, 0),
        ({}, 99_999, 100),
        ({"n": 4}, 20 + 8 * 4 * 30, 30),
        ({"n": 4, "thinking_budget": 5}, 20 + 8 * 4 * 30, 25),
    ],
)
async def test_the_largest_cap_covers_all_choices_and_their_thinking(worker, fields, amount, cap):
    request = worker.plan(await worker.upstream(), **fields).request
    assert largest_cap(request, worker.pricing, 10, amount) == cap


async def test_an_automatic_cap_falls_to_an_eighth_of_the_funds(worker):
    for rest, max_hold, has_other_calls, cap in (
        (8 * 8_020, 8_020, True, 1_000),
        (8 * 8_000, AMPLE, False, 1_000),  # a call by itself pays for its prompt besides
        (8 * 4_000, AMPLE, False, 500),
        (8 * 4_000, AMPLE, True, 497),
        (AMPLE, 4_020, False, 499),
        (0, AMPLE, False, 10),
    ):
        call = await unfunded(worker, rest, max_hold)
        assert call.lower_cap_to_share(has_other_calls=has_other_calls) == (cap < 1_000)
        assert (call.request.cap, call.amount) == (cap, 20 + 8 * cap)


async def test_the_clients_own_cap_is_never_lowered(worker):
    call = await unfunded(worker, rest=0, max_tokens=1_000)
    assert not call.lower_cap_to_share(has_other_calls=False)
    assert (call.request.cap, call.smallest_amount) == (1_000, 8_020)


async def test_the_smallest_and_the_largest_hold_of_a_call(worker):
    call = await unfunded(worker, rest=500, max_hold=300, n=2, thinking_budget=5)
    assert call.smallest_amount == 20 + 8 * 2 * (1 + 5)
    call.request.min_cap = 30
    assert call.smallest_amount == 20 + 8 * 2 * (30 + 5)
    assert call.amount_with_headroom() == 2 * (10 + 7) + 8 * 2 * (1_005 + 1_000)
    assert call.largest_hold(has_other_calls=False) == 300


async def test_a_useless_cap_waits_for_other_calls_unless_they_caused_the_refusal(worker):
    call = await unfunded(worker)
    for now, is_busy, cap in ((255, False, 900), (256, False, 256), (255, True, 255)):
        read = SimpleNamespace(amount=20 + 8 * now, after_holds=20 + 8 * 900)
        assert call.affordable_cap(read, is_busy=is_busy) == cap


def reading(grants, largest_hold):
    funds = SimpleNamespace(largest_hold=lambda: largest_hold, covers=lambda _: True)
    return SimpleNamespace(eligible=lambda *_: grants, funds=lambda *_, **__: funds)


async def test_a_hold_that_grants_seem_to_cover_is_repeated_once_with_the_same_grants(worker):
    call, terms = await unfunded(worker), SimpleNamespace(registrar=b"")
    old, new = ((SimpleNamespace(terms=terms, left=each),) for each in (1, 2))
    assert not call.recheck_grants(reading((), AMPLE), old)
    assert not call.recheck_grants(reading(old, 8_019), old)
    assert call.recheck_grants(reading(old, 8_020), old)
    assert call.recheck_grants(reading(new, 8_020), old)
    assert call.recheck_grants(reading(new, 8_020), new)
    assert not call.recheck_grants(reading(new, 8_020), new)
    assert call.known.blocked == [*new]
