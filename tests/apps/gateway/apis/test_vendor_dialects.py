"""What vendors add to the APIs: cache lifetimes, rate limits, fields and compression."""

import gzip
import json

import pytest
from tests.apps.gateway.conftest import HELLO, PRICES

from tallystick import Meter, NameKind
from tallystick_gateway import Gateway, Route
from tallystick_gateway.apis import APIS
from tallystick_gateway.apis.upstream_errors import upstream_error
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.problems.server_faults import ServerFault
from tallystick_gateway.upstreams.estimates import new_tracker

ROUTE = Route(upstream="http://127.0.0.1:1/v1", max_output=9)
QUOTA = "You exceeded your current quota, please check your plan and billing details."
LINK = " See https://vendor.invalid/error-code#token-limit"
LONG = "x" * 5_000


async def test_a_cache_write_has_the_reported_lifetime_or_else_the_requested_one(place):
    hour = {"prompt_cache_options": {"ttl": "1h"}}
    parts = [{"type": "text", "text": "Hi", "cache_control": {"ttl": x}} for x in ("1h", "5m")]
    prices = PRICES | {"cache_write": "3000", "cache_write_1h": "6000"}
    names = [(NameKind.METER, each) for each in prices]
    await place.market.client.names.ensure(names, signer=place.market.payee)
    async with Gateway(place.settings({"prices": prices})) as gateway:
        for asked, in_usage, in_headers, cost in (
            ({}, {}, {}, 300),
            (hour, {}, {}, 600),
            (hour | {"messages": [HELLO[0] | {"cache_control": {"ttl": "12h"}}]}, {}, {}, 600),
            ({"messages": [{"role": "user", "content": parts}]}, {}, {}, 600),
            ({"prompt_cache_options": {"ttl": ["1h"]}}, {}, {}, 300),
            (hour, {"ephemeral_5m_input_tokens": 100}, {}, 300),
            (hour, {"ttl_30m_tokens": 100}, {}, 300),
            (hour, {}, {"5m": "100", "1h": "0"}, 300),
            (hour, {}, {"5m": "many"}, 600),
            ({}, {}, {"5m": "60", "1h": "40"}, 420),
            ({}, {}, {"1h": "9999"}, 600),
        ):
            details = {"cache_write_tokens": 100, "cache_creation": in_usage}
            usage = {"prompt_tokens": 100, "completion_tokens": 0, "prompt_tokens_details": details}
            body = {"choices": [{"finish_reason": "stop"}], "usage": usage}
            place.model.raw, before = json.dumps(body).encode(), place.earned
            place.model.raw_headers = {
                f"msh-usage-cache-write-tokens-{x}": count for x, count in in_headers.items()
            }
            await place.chat(gateway, **asked)
            assert place.earned - before == cost, (asked, in_usage, in_headers)


@pytest.mark.parametrize("status", [429, None])
@pytest.mark.parametrize(
    ("code", "message", "is_busy"),
    [
        ("insufficient_quota", QUOTA + LINK, True),
        ("insufficient_quota", "Allocated quota exceeded, please increase your quota limit.", True),
        ("Throttling.AllocationQuota", QUOTA, True),
        ("rate_limit_reached_error", "Your organization has reached its TPM.", True),
        ("1302", "Rate limit reached for requests", True),
        ("insufficient_quota", QUOTA, False),
        ("insufficient_quota", "Free allocated quota exceeded." + LINK, False),
        ("Arrearage", "Overdue." + LINK, False),
        ("rate_limit_error", "Insufficient balance.", False),
    ],
)
def test_a_rate_limit_is_told_from_an_empty_account(status, code, message, is_busy):
    error = upstream_error(ROUTE, "m", {"error": {"code": code, "message": message}}, status)
    expected = (429, ServerFault.BUSY, "1") if is_busy else (502, ServerFault.CREDIT, None)
    assert (error.status, error.fault, error.headers.get("Retry-After")) == expected
    assert error.code != "insufficient_quota"


def parse(message, *fields, api="chat/completions", **more):
    body = {"model": "m", "messages": [HELLO[0] | message], **more}
    return body, APIS[api].parse(body, {"m": ROUTE.model_copy(update={"fields": fields})})


def test_a_lifetime_ends_at_its_last_breakpoint_if_another_follows():
    def block(text, **control):
        return [{"type": "text", "text": text, "cache_control": control}]

    for system, least, most in (("Be brief.", 1, 1_000), (LONG, 2_000, 2_000)):
        _, request = parse({"content": block(LONG)}, api="messages", system=block(system, ttl="1h"))
        request.priced_meters = {Meter.CACHE_WRITE_1H}
        tracker = new_tracker(request)
        usage = {"input_tokens": 1, "cache_creation_input_tokens": 2_000}
        tracker.add_usage(usage, excludes_cache=True)
        assert least <= tracker.prompt[Meter.CACHE_WRITE_1H] <= most


def test_an_estimate_keeps_the_reported_cache_writes():
    tracker = new_tracker(parse({})[1], 100)
    tracker.reported_writes = {Meter.CACHE_WRITE_1H: 90}
    assert dict(tracker.used().usage) == {Meter.INPUT: 10, Meter.CACHE_WRITE_1H: 90}
    assert dict(tracker.prompt_only(80).usage) == {Meter.CACHE_WRITE_1H: 80}


def test_fields_for_agents_are_forwarded_and_held():
    tool = {"type": "function", "function": {"name": "f", "description": LONG}}
    options = {"thinking": {"keep": "all"}, "preserve_thinking": True, "reasoning_split": True}
    for body, request in (
        parse({"tools": [tool]}, **options),
        parse({"encrypted_content": LONG}),
        parse({"memo": LONG}, "messages[].memo"),
        parse({"memo": LONG}, "messages[].memo", api="messages"),
    ):
        assert request.fields == body
        assert request.prompt_bound() > len(LONG)
    assert parse({"memo": LONG}, "memo")[1].fields["messages"] == HELLO


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("tools", [{"type": "builtin_function", "function": {"name": "$web_search"}}]),
        ("audio", {"id": "a"}),
        ("file_ids", ["f"]),
        ("memo", [{"file_id": "f"}]),
    ],
)
def test_a_listed_field_of_a_message_admits_nothing_unmetered(name, value):
    with pytest.raises(ApiError):
        parse({name: value}, f"messages[].{name}")


async def test_compression_is_named_and_costs_nothing(place):
    header, packed = {"Content-Encoding": "gzip"}, gzip.compress(b"{}")
    async with Gateway(place.settings()) as gateway:
        reply = await place.post(gateway, "chat/completions", packed, **header)
        assert (reply.status, "gzip" in reply.text) == (415, True)
        place.model.raw, place.model.raw_headers = packed, header
        # This request has only the header, as behind a proxy that decompresses.
        reply = await place.post(gateway, "chat/completions", {"messages": HELLO}, **header)
        assert (reply.status, "gzip" in reply.text, place.earned) == (502, True, 0)
