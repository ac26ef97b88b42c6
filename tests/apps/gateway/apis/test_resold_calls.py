"""A route's default cap applies only to calls that name none, and a vendor's cost stays hidden."""

import json

import pytest
from tests.apps.gateway.conftest import HELLO

from tallystick import Usage
from tallystick_gateway.apis import APIS
from tallystick_gateway.apis.base import ChargeReport
from tallystick_gateway.settings import Route
from tallystick_gateway.upstreams.estimates import new_tracker

GIVEN = {"model": "m", "messages": HELLO, "input": "Hello!", "prompt": "Hello!"}
COSTS = {"cost": 0.4711, "estimated_cost": 0.4711, "cost_details": {"upstream": 0.4711}}
USAGE = {"usage": {"input_tokens": 3, "output_tokens": 1} | COSTS}
ROUTER = {"provider_metadata": {"gateway": {"cost": "0.4711", "routing": {"provider": "p4711"}}}}
OTHERS = {"metadata": {"totalCost": 4711}, "x_pricing": {"amount": 4711}}


def parse(api, default_output=None, **fields):
    route = Route(upstream="http://127.0.0.1:1/v1", max_output=100, default_output=default_output)
    required = {name: GIVEN[name] for name in ("model", *APIS[api].required)}
    return APIS[api].parse(required | fields, {"m": route})


@pytest.mark.parametrize("api", [name for name, each in APIS.items() if each.generates])
def test_the_default_cap_is_below_the_ceiling(api):
    asked = (None, -1, 5, 50, 500)
    assert [parse(api, 10, max_tokens=each).cap for each in asked] == [10, 10, 5, 50, 100]
    assert [parse(api, default).cap for default in (None, 500)] == [100, 100]


@pytest.mark.parametrize("is_stream", [True, False])
@pytest.mark.parametrize(
    ("api", "events"),
    [
        ("chat/completions", [{"choices": [{"finish_reason": "stop"} | USAGE]}]),
        ("chat/completions", [{"choices": [{"finish_reason": "stop"}], "x_groq": USAGE}]),
        ("chat/completions", [{"choices": [], "cost": 0.4711} | USAGE]),
        ("chat/completions", [{"choices": [{"delta": ROUTER, "finish_reason": "stop"}]} | OTHERS]),
        ("chat/completions", [{"choices": [{"message": ROUTER}]}]),
        ("completions", [{"choices": [{"text": "Hi"} | ROUTER]}]),
        ("messages", [{"type": "message_delta"} | ROUTER]),
        ("responses", [{"type": "response.completed", "response": {"output": [ROUTER]} | ROUTER}]),
        (
            "messages",
            [{"type": "message_start", "message": USAGE}, {"type": "message_delta"} | USAGE],
        ),
        (
            "responses",
            [{"type": f"response.{x}", "response": USAGE} for x in ("created", "completed")],
        ),
    ],
)
def test_a_vendors_cost_is_read_but_not_forwarded(api, events, is_stream):
    request = parse(api, stream=is_stream, stream_options={"include_usage": True})
    reader, charge = (
        APIS[api].reader(request, new_tracker(request)),
        ChargeReport(Usage({}), "1", {}),
    )
    sent = b"".join(reader.read_event(json.dumps(each).encode()) for each in events)
    sent += reader.end_stream(charge) if is_stream else reader.response_body(charge)
    assert (str(reader.vendor_cost.amount), b"4711" in sent) == ("0.4711", False)


OWN = {"cost": 815, "price": 815}


@pytest.mark.parametrize(
    ("api", "body"),
    [
        ("chat/completions", {"choices": [{"message": {"tool_calls": [{"function": OWN}]}}]}),
        ("completions", {"choices": [{"text": "cost", "logprobs": {"top_logprobs": [OWN]}}]}),
        ("messages", {"content": [{"type": "tool_use", "input": OWN}], "stop_reason": "tool_use"}),
        ("responses", {"output": [], "metadata": OWN | {"total_cost": 4711}}),
        ("chat/completions", {"choices": [], "metadata": OWN}),
        ("responses", {"output": [], "tools": [{"parameters": {"properties": OWN}}]}),
        ("embeddings", {"data": [OWN]}),
    ],
)
def test_a_whole_response_loses_the_cost_and_keeps_the_customers_own_fields(api, body):
    route = Route(upstream="http://127.0.0.1:1/v1", max_output=9 * APIS[api].generates)
    request = APIS[api].parse(
        {x: GIVEN[x] for x in ("model", *APIS[api].required)} | {"metadata": OWN}, {"m": route}
    )
    reader = APIS[api].reader(request, new_tracker(request))
    reader.read_body(json.dumps(body | USAGE | ROUTER).encode())
    sent = reader.response_body(ChargeReport(Usage({}), "1", {}))
    assert (b"4711" in sent, sent.count(b"815"), reader.vendor_cost.unit) == (False, 2, "USD")


@pytest.mark.parametrize(
    "fields",
    [
        {"provider_metadata": {"gateway": {"routing": 4711}}},
        {"x_groq": {"usage": {"currency": 4711}}},
        {"x_groq": {"usage": {"input": {"cost": 4711}}}},
    ],
)
def test_a_chunk_reveals_nothing_of_the_sellers_purchase(fields):
    request = parse("chat/completions", stream=True)
    read = request.api.reader(request, new_tracker(request)).read_event
    sent = read(json.dumps({"choices": [{"delta": {"content": "Hi"}}]} | fields).encode())
    assert (b"Hi" in sent, b"4711" in sent) == (True, False)
    assert read(b'{"choices": [], "usage": {"cost": 1}}') == b""
