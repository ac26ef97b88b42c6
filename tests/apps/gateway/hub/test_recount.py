"""The recount never accuses an honest provider, and claims only what it has checked.

The tokenizer has one token for `hello`, and one for any other byte.
"""

# ruff: noqa: F811 - imported fixtures

import asyncio
import json
from types import SimpleNamespace

import pytest
from tests.apps.gateway.hub.token_samples import BODIES, ROUTE, TEMPLATE, TOOL
from tests.apps.gateway.routing.routed_calls import (
    LATER,
    chat,
    hub,  # noqa: F401
    served_by,
    settings,
)
from tests.apps.gateway.upstreams.small_tokenizer import folder  # noqa: F401

from tallystick import Meter, Unpriced, Usage
from tallystick.prices.errors import UnpricedReason
from tallystick_gateway import Gateway, limits
from tallystick_gateway.apis import APIS
from tallystick_gateway.calls.recount import Recount
from tallystick_gateway.metrics import PREFIX, Metrics
from tallystick_gateway.routing.count_ratio import BY_X402, CallCost, CountRatio
from tallystick_gateway.settings import JoinedLimits
from tallystick_gateway.upstreams.estimates import new_tracker
from tallystick_gateway.upstreams.tokenizer import Tokenizer
from tallystick_ledger.records import Capture

CHAT = "chat/completions"
LONG = "hello" * 1_000
USER = {"role": "user", "content": LONG}
LONG_BOUND = 1_000 + 53
PLAIN = Usage({Meter.INPUT: 100})
SCHEMA = {"type": "json_schema", "schema": {"type": "object"}}
CALL = {"id": "1", "type": "function", "function": {"name": "f", "arguments": "{}"}}


def price(usage):
    prices = {Meter.REASONING: 4, Meter.CACHE_WRITE: 4, Meter.CACHE_READ: 0}
    return sum(count * prices.get(meter, 1) for meter, count in usage)


@pytest.fixture
def recount(folder):
    """Recounts three equal calls, and returns the last charge with the ratio and checked cost."""

    async def run(counts, fields=None, *, path=CHAT, sent=None, template=TEMPLATE, **route):
        (folder / "chat_template.jinja").write_text(template)
        route = {"tokenizer": "m", "max_output": 5_000} | route
        routes = {"m": ROUTE.with_limits(JoinedLimits(5_000), route)}
        request = APIS[path].parse({"model": "m"} | BODIES.get(path, {}) | (fields or {}), routes)
        tracker, ratio = new_tracker(request), CountRatio()
        prompt, output, *reasoning = counts
        usage = {"prompt_tokens": prompt, "completion_tokens": output}
        usage["completion_tokens_details"] = {"reasoning_tokens": sum(reasoning)}
        choices = [{"message": sent or {"content": "hello" * 100}}] if output else []
        body = json.dumps({"choices": choices, "usage": usage}).encode()
        APIS[CHAT].reader(request, tracker).read_body(body)
        check = Recount(request, tracker, Tokenizer.load(".", folder), ratio, b"a", asyncio.Lock())
        for _ in range(3):
            used = await check.check(tracker.used(), SimpleNamespace(cost=price))
        return tuple(count for _, count in used.usage), ratio.shown, ratio.checked_revenue // 3

    return run


@pytest.mark.parametrize(
    ("reported", "charged", "ratio"),
    [
        ((1_105, 113), (1_105, 113), 1),
        ((1_106, 113), (LONG_BOUND, 113), 1.05),
        ((900, 114), (900, 108), 1.01),
        ((3_000, 300), (LONG_BOUND, 108), 2.84),
    ],
)
async def test_the_charge_and_the_ratio_agree_on_too_many_tokens(recount, reported, charged, ratio):
    assert await recount(reported, {"messages": [USER]}) == (charged, ratio, sum(charged))


@pytest.mark.parametrize(
    ("path", "turn"),
    [
        (CHAT, {"role": "assistant", "reasoning": LONG}),
        (CHAT, {"role": "assistant", "reasoning_content": LONG, "tool_calls": [CALL]}),
        (CHAT, {"role": "tool", "tool_call_id": "1", "content": '"\n' * 250}),  # quoted by some
        ("responses", {"type": "reasoning", "content": [{"type": "reasoning_text", "text": LONG}]}),
        (
            "messages",
            {
                "role": "assistant",
                "content": [{"type": "thinking", "thinking": LONG, "signature": "x" * 9_000}],
            },
        ),
    ],
)
async def test_an_agents_history_is_paid_and_hides_no_inflation(recount, path, turn):
    fields = {"input" if path == "responses" else "messages": [USER, turn]}
    assert await recount((2_040, 100), fields, path=path) == ((2_040, 100), 1, 2_140)
    (prompt, _), ratio, _ = await recount((6_000, 100), fields, path=path)
    assert (prompt < 2_200, ratio > 2.5) == (True, True)


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        (CHAT, {"response_format": SCHEMA}),
        (CHAT, {"response_format": {"type": "json_object"}}),
        (CHAT, {"json_schema": {}}),
        (CHAT, {"grammar": "root ::= .*"}),
        (CHAT, {"logit_bias": {"1": 100}}),
        (CHAT, {"temperature": 2}),
        (CHAT, {"tools": [TOOL], "tool_choice": "required"}),
        (CHAT, {"tools": [TOOL], "max_tokens": 400}),
        ("responses", {"text": {"format": SCHEMA}}),
        ("messages", {"output_config": {"format": SCHEMA}}),
    ],
)
async def test_constrained_output_is_paid_and_unchecked(recount, path, fields):
    assert await recount((20, 400), fields, path=path) == ((20, 400), 1, 20)


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        (CHAT, {"response_format": {"type": "text"}, "grammar": "", "temperature": 1}),
        (CHAT, {"tools": [TOOL], "tool_choice": "auto"}),
        ("responses", {"text": {"format": {"type": "text"}, "verbosity": "low"}}),
        ("messages", {"output_config": {"effort": "low"}, "tool_choice": {"type": "auto"}}),
    ],
)
async def test_options_that_constrain_nothing_leave_the_output_checked(recount, path, fields):
    assert await recount((20, 400), fields, path=path) == ((20, 108), 3.28, 128)


async def test_a_stop_sequence_and_the_markup_of_a_tool_call_are_paid(recount):
    assert await recount((20, 130), {"stop": ["x" * 30]}) == ((20, 130), 1, 150)
    sent = {"tool_calls": [CALL]}
    assert await recount((20, 40), {"tools": [TOOL]}, sent=sent) == ((20, 40), 1, 20)


@pytest.mark.parametrize(
    "sent", [{"content": "hello" * 99 + "-" * 99}, {"content": "hello," * 99, "tool_calls": [CALL]}]
)
async def test_output_that_loosens_its_own_bound_is_unchecked(recount, sent):
    assert await recount((20, 300), {"tools": [TOOL]}, sent=sent) == ((20, 300), 1, 20)


async def test_a_call_that_cannot_be_checked_has_no_ratio(recount):
    image = {"type": "image_url", "image_url": "data:image/png,"}
    fields = {"messages": [{"role": "user", "content": [image]}]}
    found = await recount((900, 900), fields, image_tokens=1, hidden_reasoning=True)
    assert found == ((900, 900), None, 0)


async def test_encrypted_reasoning_is_bounded_by_its_bytes_and_unchecked(recount):
    fields = {"input": [USER, {"type": "reasoning", "encrypted_content": "x" * 1_000}]}
    assert await recount((2_000, 100), fields, path="responses") == ((2_000, 100), 1, 100)
    assert (await recount((4_000, 100), fields, path="responses"))[0] == (2_061, 100)


async def test_without_a_template_a_prompt_is_still_bounded(recount):
    assert await recount((900, 100), template="") == ((900, 100), 1, 100)
    charged, ratio, _ = await recount((3_000, 100), {"messages": [USER]}, template="")
    assert (charged, ratio) == ((2_068, 100), 1.43)


@pytest.mark.parametrize(
    "route",
    [
        {"template": "x" * 900},
        {"template": "{{ 'x' * 300 * messages | length }}"},
        {"template_tokens": limits.DEFAULT_TEMPLATE_TOKENS + 900},
    ],
)
async def test_what_a_template_or_an_allowed_system_prompt_adds_is_paid(recount, route):
    assert (await recount((900, 100), {"messages": LATER}, **route))[:2] == ((900, 100), 1)


async def test_embeddings_are_recounted(recount):
    found = await recount((3_000, 0), {"input": [LONG, [1, 2]]}, path="embeddings", max_output=0)
    assert found == ((1_018,), 2.95, 1_018)


async def test_reasoning_is_paid_as_such_only_as_far_as_it_is_sent(recount):
    blank = {"reasoning_content": " ", "content": "hello" * 99}
    assert (await recount((20, 100, 100), sent=blank))[:2] == ((20, 83, 17), 2.46)
    for sent in ({"reasoning": "hello" * 100}, {"content": "<think>" + "hello" * 99}):
        assert await recount((20, 100, 100), sent=sent) == ((20, 100), 1, 420)


def add_calls(ratio, customer, cost, usage=PLAIN, count=3):
    for _ in range(count):
        ratio.add(customer, cost, usage)


def test_the_alert_sums_over_all_customers_but_routing_does_not():
    ratio, metrics = CountRatio(), Metrics()
    metrics.add_recount("lab", "m", ratio)

    def scrape():
        names, labels = ("count_ratio", "checked_revenue_ratio"), {"provider": "lab", "model": "m"}
        return [metrics.registry.get_sample_value(PREFIX + name, labels) for name in names]

    assert scrape() == [None, None]
    add_calls(ratio, b"unchecked", CallCost(1_300))
    assert scrape() == [None, 0]
    add_calls(ratio, b"small", CallCost(100, 100))
    for customer in (b"a", b"b", BY_X402):
        add_calls(ratio, customer, CallCost(400, 400, 300))
    assert scrape() == [3.25, 400 / 1_700]  # the excess is not revenue
    costs = [ratio.expected_cost(each, PLAIN, price) for each in (b"a", b"small", b"new", BY_X402)]
    assert costs == [400, 100, 100, 100]


def test_a_provider_stays_flagged_after_its_victim_has_left():
    ratio = CountRatio()
    add_calls(ratio, b"large", CallCost(40_000, 40_000, 30_000))
    add_calls(ratio, b"small", CallCost(100, 100), count=1_000)
    assert ratio.is_inflated(5)


def test_a_meter_that_has_lost_its_price_does_not_drop_the_provider():
    def price_with_gap(usage):
        if usage[Meter.CACHE_WRITE]:
            raise Unpriced("lab", "m", "cache_write", UnpricedReason.NO_CARD)
        return price(usage)

    add_calls(ratio := CountRatio(), b"a", CallCost(400), Usage({Meter.CACHE_WRITE: 100}))
    assert ratio.expected_cost(b"a", PLAIN, price_with_gap) == 100


def test_old_calls_are_forgotten(monkeypatch):
    monkeypatch.setattr(limits, "RATIO_LIFE_S", -1)
    add_calls(ratio := CountRatio(), b"a", CallCost(400, 400, 300))
    assert (ratio.shown, ratio.expected_cost(b"a", PLAIN, price)) == (None, 100)


@pytest.mark.parametrize(("written", "excess", "cost"), [(1, 0, 400), (0, 0, 100), (0, 50, 200)])
def test_a_cache_discount_neither_wins_calls_nor_hides_inflation(written, excess, cost):
    usage = Usage({Meter.CACHE_WRITE if written else Meter.CACHE_READ: 100})
    add_calls(ratio := CountRatio(), b"a", CallCost(100, 100, excess), usage)
    assert ratio.expected_cost(b"a", PLAIN, price) == cost


@pytest.mark.thorough
async def test_inflation_is_not_paid_and_loses_each_customer_that_meets_it(place, hub, folder):
    (folder / "chat_template.jinja").write_text(TEMPLATE)
    cheat = await hub.join("cheat", (1, 1))
    cheat.model.prompt_tokens = 3_000
    keys = [(await hub.customer(name))[0] for name in ("bob", "cy", "dee")]
    async with Gateway(settings(place, tokenizer=str(folder))) as gateway:
        for key in keys:
            replies = [
                await chat(place, gateway, key, messages=[USER], max_tokens=10) for _ in range(4)
            ]
            assert [*map(served_by, replies)] == ["cheat"] * 3 + ["lab-b"]
    assert replies[0].json["usage"]["prompt_tokens"] == LONG_BOUND
    assert (await hub.earned())["cheat"] == 9 * (LONG_BOUND + 5)
    assert place.sent(Capture)[0].source.is_estimate


@pytest.mark.extended
@pytest.mark.parametrize(
    ("meter", "field"),
    [("cache_write", "cache_write_tokens"), ("cache_read", "cached_tokens")],
)
async def test_a_costly_meter_loses_even_a_running_conversation(place, hub, meter, field):
    sly = await hub.join(
        "sly", (0, 0), {"prices": {"input": "500", "output": "500", meter: "2000"}}
    )
    sly.model.usage = {"prompt_tokens_details": {field: 7}}
    async with Gateway(settings(place)) as gateway:
        fields = {"messages": [USER, *LATER], "max_tokens": 10}
        served = [served_by(await place.chat(gateway, **fields)) for _ in range(5)]
    assert served == ["sly"] * 3 + ["lab-b"] * 2
