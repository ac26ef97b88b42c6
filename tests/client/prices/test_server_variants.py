"""Server variations: other names for counts, other places for the tier, fees among items.

The bodies are modelled on the types of the providers' own clients, which `adapters` lists.
"""

import pytest
from tests.client.prices.server_responses import (
    PLAIN,
    READ,
    Body,
    anthropic,
    chat,
    message,
    responses,
    span,
)

from tallystick.prices import (
    Card,
    Dialect,
    Meter,
    PriceLine,
    Served,
    Unpriced,
    Usage,
    UsageRefused,
    parse_usage,
    read_usage,
)
from tallystick.prices.errors import UnpricedReason, UsageReason


def gemini(**more: object) -> Body:
    usage = {"promptTokenCount": 100, "candidatesTokenCount": 50, "totalTokenCount": 150}
    return {"modelVersion": "gemini-2.5-pro", "usageMetadata": usage | more}


def converse(**more: object) -> Body:
    return {"usage": {"inputTokens": 100, "outputTokens": 50, "totalTokens": 150}} | more


@pytest.mark.parametrize(("body", "text"), [(body, text) for _, body, text in READ],
                         ids=[name for name, *_ in READ])  # fmt: skip
def test_counts_are_read_from_vendor_specific_fields(body: Body, text: str) -> None:
    assert read_usage(body).usage == parse_usage(text)


@pytest.mark.parametrize(
    ("details", "text"),
    [
        ({"created_cache_tokens": 30}, "input=70,cache_write=30,output=50"),
        ({"multimodal_tokens": {"image": 30}}, "input=70,input_image=30,output=50"),
        ({"created_cache_tokens": None, "multimodal_tokens": None}, PLAIN),
    ],
)
def test_an_import_reads_the_fields_of_vllm_as_a_gateway_does(details: Body, text: str) -> None:
    assert read_usage(chat(details)).usage == parse_usage(text)


def test_a_proxy_may_repeat_the_counts_under_the_other_names_or_leave_those_empty() -> None:
    for names in (
        {"input_tokens": 100, "output_tokens": 50},
        {"input_tokens": 0, "output_tokens": None, "input_tokens_details": None},
    ):
        assert read_usage(chat(**names)).usage == parse_usage(PLAIN)


def item(kind: str, **more: object) -> Body:
    return {"type": kind, "id": "x", "status": "completed"} | more


FEES = [
    (responses() | {"output": [item("web_search_call")] * 3 + [item("message")]}, "web_search=3"),
    (
        responses()
        | {
            "output": [
                item("web_search_call", action={"type": "search", "query": "q"}),
                item("web_search_call", action={"type": "open_page"}),
                item("web_search_call", action={"type": "find_in_page"}),
            ]
        },
        "web_search=1",
    ),
    (
        responses()
        | {
            "output": [item("web_search_call")] * 3,
            "tool_usage": {"web_search": {"num_requests": 2}, "image_gen": {"input_tokens": 0}},
        },
        "web_search=2",
    ),
    (responses() | {"output": [item("file_search_call")] * 2}, "file_search=2"),
    (
        responses()
        | {"output": [item("code_interpreter_call", container_id=each) for each in "aab"]},
        "code_session=2",
    ),
    (chat(server_tool_use={"web_search_requests": 2}), "web_search=2"),
    (
        anthropic(server_tool_use={"web_search_requests": 2, "web_fetch_requests": 5}),
        "web_search=2",
    ),
]


@pytest.mark.parametrize(("body", "text"), FEES)
def test_tool_fees_in_output_items_are_counted(body: Body, text: str) -> None:
    assert read_usage(body).usage == parse_usage(PLAIN) + parse_usage(text)


@pytest.mark.parametrize(
    ("model", "queries", "searches"),
    [
        ("gemini-2.5-flash", ["a", "b"], 1),
        ("gemini-3-pro", ["a", "b", "a"], 2),
        ("gemini-3", [], 0),
    ],
)
def test_google_search_is_counted_per_response_or_per_query(
    model: str, queries: list[str], searches: int
) -> None:
    found = {"webSearchQueries": queries, "groundingChunks": [{"web": {"uri": "u"}}]}
    body = gemini() | {"modelVersion": model, "candidates": [{"groundingMetadata": found}]}
    reading = read_usage(body)
    assert reading.usage[Meter.WEB_SEARCH] == searches
    assert bool(reading.notes) == bool(searches)


def test_google_maps_search_has_a_separate_meter() -> None:
    found = {"webSearchQueries": ["cafe"], "groundingChunks": [{"maps": {"uri": "u"}}]}
    reading = read_usage(gemini() | {"candidates": [{"groundingMetadata": found}]})
    assert reading.usage == parse_usage(PLAIN + ",maps_search=1")


@pytest.mark.parametrize(
    ("body", "tier"),
    [
        (chat() | {"service_tier": "flex"}, "flex"),
        (chat() | {"service_tier": "default"}, "standard"),
        (chat() | {"service_tier": None}, "standard"),
        (chat(service_tier="priority"), "priority"),
        (anthropic(service_tier="standard", speed="fast"), "fast"),
        (anthropic(service_tier="batch"), "batch"),
        (gemini(trafficType="ON_DEMAND"), "standard"),
        (gemini(trafficType="ON_DEMAND_PRIORITY"), "priority"),
        (gemini(trafficType="ON_DEMAND_FLEX"), "flex"),
        (gemini(trafficType="ON_DEMAND_OFFPEAK"), "offpeak"),
        (gemini(trafficType="PROVISIONED_THROUGHPUT"), "provisioned"),
        (gemini(serviceTier="flex", trafficType="ON_DEMAND"), "flex"),
        (gemini() | {"serviceTier": "standard"}, "standard"),
        (gemini() | {"serviceTier": "flex"}, "flex"),
        (anthropic() | {"service_tier": "priority"}, "priority"),
        (converse(serviceTier={"type": "default"}), "standard"),
        (converse(serviceTier={"type": "reserved"}), "reserved"),
        (converse(performanceConfig={"latency": "standard"}), "standard"),
        (converse(performanceConfig={"latency": "optimized"}), "optimized"),
        (span(openai__response__service_tier="flex"), "flex"),
        (span(gen_ai__openai__response__service_tier="priority"), "priority"),
        ({"custom_id": "1", "response": {"body": chat()}}, "batch"),
        (chat() | {"service_tier": "turbo"}, "turbo"),  # not in any price list, so unpriced
    ],
)
def test_tier_is_read_from_vendor_specific_fields(body: Body, tier: str) -> None:
    assert read_usage(body).tier == tier


@pytest.mark.parametrize(
    ("stated", "region"), [("us", "us"), ("global", ""), ("not_available", ""), (None, "")]
)
def test_inference_geo_maps_to_a_billable_region(stated: str | None, region: str) -> None:
    assert read_usage(anthropic(inference_geo=stated)).region == region


def test_model_is_read_from_the_prompt_router_trace() -> None:
    router = {"invokedModelId": "arn:aws:bedrock:eu-west-1:1:inference-profile/eu.amazon.nova-lite"}
    assert read_usage(converse(trace={"promptRouter": router})).model == "eu.amazon.nova-lite"


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (chat({"cached_tokens": 50}, cached_tokens=60), UsageReason.CONTRADICTS),
        (chat(prompt_cache_hit_tokens=60, prompt_cache_miss_tokens=50), UsageReason.CONTRADICTS),
        (chat({"cached_tokens": 50}, cache_read_input_tokens=60), UsageReason.FOREIGN_COUNTS),
        (chat({"text_tokens": 70, "cached_tokens": 60}), UsageReason.TOTAL_MISMATCH),
        (chat(input_tokens=99), UsageReason.CONTRADICTS),
        (chat(cache_write_tokens=30), UsageReason.FOREIGN_COUNTS),
        (chat({"cached_tokens": 9, "cached_tokens_details": {"audio_tokens": 1}}),
         UsageReason.PART_ABOVE_WHOLE),
        (chat(prompt_tokens=0, completion_tokens=0), UsageReason.TOTAL_MISMATCH),
        (chat(reasoning_tokens=30), UsageReason.AMBIGUOUS_OVERLAP),
        (anthropic(service_tier="batch", speed="fast"), UsageReason.CONTRADICTS),
        (
            anthropic(
                iterations=[
                    message("message", 100, 50),
                    message("advisor_message", 1, 1, model="n"),
                ]
            ),
            UsageReason.OTHER_MODEL,
        ),
        (anthropic(iterations=[message("message", 100, 51)]), UsageReason.TOTAL_MISMATCH),
        (
            span(gen_ai__usage__cache_read_input_tokens=60),
            UsageReason.AMBIGUOUS_OVERLAP,
        ),
        ({"usage": {"type": "duration", "seconds": 9.5}}, UsageReason.NOT_A_COUNT),
        ({"usage": {"type": "duration"}}, UsageReason.NO_INPUT_COUNT),
    ],
)  # fmt: skip
def test_contradictory_usage_fields_are_rejected(body: Body, reason: UsageReason) -> None:
    with pytest.raises(UsageRefused) as caught:
        read_usage(body)
    assert caught.value.reason is reason


def test_price_band_is_chosen_per_call_within_a_response() -> None:
    """Two calls of 150,000 tokens are not priced as one request of 300,000."""

    def usage(*lengths: int) -> Usage:
        calls = [message("compaction", lengths[0], 10), message("message", lengths[1], 10)]
        counts = {"input_tokens": lengths[1], "output_tokens": 10, "iterations": calls}
        return read_usage({"model": "m", "usage": counts}).usage

    expensive = PriceLine("m", Meter.INPUT, 2, above=200_000)
    card = Card(
        "p", "USD", (PriceLine("m", Meter.INPUT, 1), expensive, PriceLine("m", Meter.OUTPUT, 1))
    )
    served = Served("m", 0)
    assert card.price(usage(150_000, 150_000), served).micro_nano == 300_020
    assert card.price(usage(250_000, 250_000), served).micro_nano == 1_000_020
    with pytest.raises(Unpriced) as caught:
        card.price(usage(250_000, 20_000), served)
    assert caught.value.reason is UnpricedReason.SEVERAL_BANDS
    assert usage(150_000, 150_000).is_split_by([200_000])  # a ledger card cannot express this


def test_null_details_are_reported_as_unstated_meters() -> None:
    body = chat() | {"usage": chat()["usage"] | {"prompt_tokens_details": None}}
    reading = read_usage(body, null_details_are_none=True)
    assert {Meter.CACHE_READ, Meter.INPUT_AUDIO} <= reading.unstated
    assert Meter.REASONING not in reading.unstated
    assert not read_usage(chat(), null_details_are_none=True).unstated
    only_audio = chat({"audio_tokens": None, "cached_tokens": 60})
    assert read_usage(only_audio, null_details_are_none=True).unstated == {
        Meter.INPUT_AUDIO,
        Meter.CACHE_READ_AUDIO,
    }


def test_anthropic_dialect_is_detected_by_its_unique_fields() -> None:
    counts = {"input_tokens": 100, "output_tokens": 50}
    for body in (
        {"type": "message", "usage": counts},
        {"usage": counts | {"inference_geo": "us"}},
        {"usage": counts | {"speed": "fast"}},
    ):
        assert read_usage(body).dialect is Dialect.ANTHROPIC
        assert read_usage(body).usage == parse_usage(PLAIN)


def test_free_option_accepts_a_single_string() -> None:
    assert read_usage(chat(pings=3), free="usage.pings").usage == parse_usage(PLAIN)


def test_dialect_is_detected_from_the_response() -> None:
    found = {read_usage(body).dialect for _, body, _ in READ}
    assert found == set(Dialect) - {Dialect.OPENAI_EMBEDDINGS, Dialect.BEDROCK}
