"""Which prices a route with length bands sells at, while it has no card with its own prices."""

from dataclasses import replace

import pytest
from tests.apps.gateway.billing.worker import PER_TOKEN, S, used
from tests.apps.gateway.conftest import PRICES

from tallystick_gateway.billing.payer import ANONYMOUS
from tallystick_gateway.billing.pricing import RoutePrices
from tallystick_gateway.hub.terms import AcceptedPrices
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.routing.plan import Caller

BANDED = PRICES | {"input_above_500": "3000"}
ON_CARD = PER_TOKEN | {"input_above_500": 3, "output_above_500": 8}
OLD = ON_CARD | {"input_above_500": 7}
LONG = [{"role": "user", "content": "x" * 501}]
IMAGE = {"type": "image_url", "image_url": {"url": "data:image/png;base64,AAAA"}}
PDF = {"type": "file", "file": {"file_data": "data:application/pdf;base64,JVBERi0x"}}


async def price(worker, upstream, messages=LONG, **options):
    """Returns what each token of a long prompt costs under a call's hold, or the refusal."""
    try:
        call = await worker.call(worker.plan(upstream, messages=messages, **options), worker.x402())
    except ApiError as error:
        return error.status, error.headers.get("Retry-After")
    return call.hold.cost(used("input=1000").usage) // 1_000


def publish_as_own(upstream, *cards):
    upstream.provider.quotes.use_cards([*cards], [each.row.card for each in cards])


async def test_before_the_first_card_only_prompts_within_the_first_band_are_quoted(worker):
    route = {"prices": BANDED | {"input_above_900": "4000"}, "image_tokens": 1, "file_tokens": 1}
    upstream = await worker.upstream(route)
    room = 500 - worker.plan(upstream).request.prompt_bound()
    for content, expected in (
        ("Hello!" + "x" * room, 2),
        ("Hello!" + "x" * (room + 1), (503, "59")),
        ([IMAGE], (503, "59")),
        ([PDF], (503, "59")),
    ):
        assert await price(worker, upstream, [{"role": "user", "content": content}]) == expected


async def test_x402_agents_get_no_offer_that_a_quote_cannot_price(worker):
    upstream, short = await worker.upstream({"prices": BANDED}), [{"role": "user", "content": "x"}]
    named, anonymous = Caller("", worker.payer.principal), Caller("", ANONYMOUS)
    assert await price(worker, upstream, short, caller=named) == (402, None)
    assert await price(worker, upstream, caller=named) == (503, "59")
    assert await price(worker, upstream, short, caller=anonymous) == (503, "59")
    for messages, offers in ((short, 1), (LONG, 0)):
        plan = worker.plan(upstream, caller=named, messages=messages)
        assert len(await worker.x402().offers(plan)) == offers


@pytest.mark.parametrize(("wait_s", "retry_after"), [(20, "21"), (80, "59")])
async def test_a_refusal_says_when_the_card_takes_effect(worker, wait_s, retry_after):
    upstream = await worker.upstream({"prices": BANDED})
    publish_as_own(upstream, (await worker.publish(ON_CARD, effective_in_s=100 + wait_s)).card)
    status, seconds = await price(worker, upstream)
    assert (status, abs(int(seconds) - int(retry_after)) <= 1) == (503, True)


async def test_only_the_gateways_own_accepted_card_sells_at_other_prices(worker):
    upstream, old = await worker.upstream({"prices": BANDED}), (await worker.publish(OLD)).card
    upstream.provider.quotes.use_cards([old], ())
    assert await price(worker, upstream) == (503, "59")
    publish_as_own(upstream, worker.pricing.card, old)
    assert await price(worker, upstream) == 7
    for accepted, expected in ((3_500_000, 7), (3_499_999, (503, "59"))):
        bands = {0: {"input": accepted, "output": 8 * 10**6}}
        assert await price(worker, replace(upstream, accepted=AcceptedPrices(bands))) == expected


async def test_a_route_never_sells_by_the_card_of_another_route(worker):
    upstream, old = await worker.upstream({"prices": BANDED}), (await worker.publish(OLD)).card
    quotes, own = upstream.provider.quotes, upstream.prices
    flat, other = (RoutePrices.of("m", x) for x in (PRICES, BANDED | {"input": "1000"}))
    reordered = RoutePrices.of("m", dict(reversed(BANDED.items())))
    for routes, card, expected in (
        ([flat, own], worker.pricing.card, (503, "59")),
        ([own], worker.pricing.card, 2),
        ([other, own], old, (503, "59")),
        ([flat, own, other], old, 7),
        ([reordered, own], old, 7),
        ([other], old, 7),  # the request was parsed before the change
    ):
        await quotes.load(routes, frozenset())
        publish_as_own(upstream, card)
        assert await price(worker, upstream) == expected


async def test_the_ledgers_clock_chooses_between_two_cards(worker):
    upstream, old = await worker.upstream({"prices": BANDED}), (await worker.publish(OLD)).card
    new = (await worker.publish(ON_CARD, supersedes=old.row.card, effective_in_s=102)).card
    starts_ns = new.row.effective_from_ns
    publish_as_own(upstream, replace(old, row=replace(old.row, superseded_from_ns=starts_ns)), new)
    quotes, client = upstream.provider.quotes, worker.client
    for seconds, skew_s, expected in ((0, 4, 7), (3, 0, 3), (0, -4, 3)):
        worker.pass_time(seconds)
        quotes.now_ns = lambda skew_s=skew_s: client.now_ns() + skew_s * S
        assert await price(worker, upstream) == expected


async def test_a_card_that_a_restore_has_lost_gives_way_to_its_predecessor(worker):
    upstream, old = await worker.upstream({"prices": BANDED}), (await worker.publish(OLD)).card
    new = (await worker.publish(ON_CARD)).card
    lost = replace(new, row=replace(new.row, card=b"c" * 16))
    publish_as_own(upstream, lost)
    assert await price(worker, upstream) == (503, "59")
    publish_as_own(upstream, old, lost)
    assert await price(worker, upstream) == 7
