"""An unrecognised field that may be billable is rejected by name."""

import pytest
from tests.client.prices.server_responses import READ
from tests.client.prices.unknown_counts import Body, plant_new_counts

from tallystick.prices import UsageRefused, read_usage
from tallystick.prices.errors import UsageReason

CHAT = {"prompt_tokens": 9, "completion_tokens": 5, "total_tokens": 14}
RESPONSES = {"input_tokens": 9, "output_tokens": 5, "total_tokens": 14}
ANTHROPIC = {"input_tokens": 9, "output_tokens": 5, "cache_read_input_tokens": 0}
GEMINI = {"promptTokenCount": 9, "candidatesTokenCount": 5, "totalTokenCount": 14}
BEDROCK = {"inputTokens": 9, "outputTokens": 5, "totalTokens": 14}
SPAN = {"gen_ai.usage.input_tokens": 9, "gen_ai.usage.output_tokens": 5}


def test_unknown_count_anywhere_in_usage_is_rejected() -> None:
    assert plant_new_counts([body for _, body, *_ in READ]) > 20


REFUSED = [
    ({"usage": CHAT | {"prompt_tokens_details": {"smell_tokens": 3}}}, "smell_tokens"),
    ({"usage": CHAT | {"num_sources_used": 4}}, "usage.num_sources_used"),
    ({"usage": CHAT | {"search_context_size": "low"}}, "usage.search_context_size"),
    ({"usage": CHAT, "model": "gpt-4o-search-preview"}, "gpt-4o-search-preview"),
    ({"usage": CHAT | {"is_byok": True}}, "usage.is_byok"),
    ({"usage": CHAT, "service_tier": {"type": "flex"}}, "service_tier.type"),
    ({"usage": CHAT, "svg_usage": {"model": "m", "input_tokens": 5}}, "svg_usage"),
    ({"usage": CHAT, "usage_breakdown": {"models": [{"usage": CHAT}]}}, "usage_breakdown"),
    (
        {"usage": CHAT, "choices": [{"message": {"executed_tools": [{"type": "search"}]}}]},
        "choices[0].message.executed_tools",
    ),
    (
        {
            "usage": CHAT,
            "choices": [{"message": {"annotations": [{"type": "url_citation"}]}}],
        },
        "choices[0].message.annotations",
    ),
    ({"usage": RESPONSES, "output": [{"type": "smell_call"}]}, "output[0].type"),
    ({"usage": RESPONSES, "output": [{"type": "image_generation_call"}]}, "output[0].type"),
    ({"usage": RESPONSES, "output": [{"type": "code_interpreter_call"}]}, "output[0].type"),
    (
        {"usage": RESPONSES, "output": [{"type": "web_search_call", "action": {"type": "buy"}}]},
        "output[0].action.type",
    ),
    (
        {"usage": RESPONSES, "tool_usage": {"image_gen": {"input_tokens": 5}}},
        "tool_usage",
    ),
    ({"usage": ANTHROPIC | {"server_tool_use": {"code_execution_requests": 1}}}, "code_execution"),
    ({"usage": ANTHROPIC | {"fallback_credit": {"status": {"type": "redeemed"}}}}, "status.type"),
    (
        {
            "usage": ANTHROPIC,
            "content": [{"type": "server_tool_use", "name": "bash_code_execution"}],
        },
        "content[0].name",
    ),
    (
        {"usage": ANTHROPIC, "content": [{"type": "server_tool_use", "name": "web_search"}]},
        "content[0].name",
    ),
    ({"usageMetadata": GEMINI | {"smellTokenCount": 4}}, "usageMetadata.smellTokenCount"),
    (
        {
            "usageMetadata": GEMINI,
            "modelVersion": "gemini-3-pro",
            "candidates": [{"groundingMetadata": {"retrievalQueries": ["x"]}}],
        },
        "candidates[0].groundingMetadata.retrievalQueries",
    ),
    (
        {
            "usageMetadata": GEMINI | {"toolUsePromptTokenCount": 5, "totalTokenCount": 19},
            "modelVersion": "gemini-3-pro",
            "candidates": [{"groundingMetadata": {"webSearchQueries": ["x"]}}],
        },
        "candidates",
    ),
    (
        {
            "usage": BEDROCK,
            "trace": {
                "guardrail": {"in": {"invocationMetrics": {"usage": {"topicPolicyUnits": 1}}}}
            },
        },
        "trace.guardrail",
    ),
    (SPAN | {"gen_ai.usage.smell_tokens": 3}, "gen_ai.usage.smell_tokens"),
    (SPAN | {"openai.request.service_tier": "flex"}, "openai.request.service_tier"),
]


@pytest.mark.parametrize(("body", "field"), REFUSED)
def test_unknown_field_is_rejected_unless_declared_free(body: Body, field: str) -> None:
    with pytest.raises(UsageRefused) as caught:
        read_usage(body)
    assert caught.value.reason is UsageReason.UNREAD
    assert field in str(caught.value)
    assert caught.value.field
    assert read_usage(body, free=[caught.value.field]).usage.input_length


def test_free_field_pattern_matches_every_list_item() -> None:
    body = {"usage": RESPONSES, "output": [{"type": "a_call"}, {"type": "b_call"}]}
    assert read_usage(body, free=["output[].type"]) == read_usage({"usage": RESPONSES})


def test_message_content_is_not_scanned_for_billable_fields() -> None:
    said = {"usage": {"novel_tokens": 7}, "tier": "gold", "speed": 9}
    for key in ("metadata", "content", "messages", "instructions", "text"):
        assert read_usage({"usage": CHAT, key: said}).usage.input_length == 9
    assert read_usage({"usage": CHAT, "x_groq": {"id": "x", "usage": CHAT}}).tier == "standard"


def test_excessively_nested_body_is_rejected() -> None:
    deep: object = 1
    for _ in range(200):
        deep = {"a": deep}
    with pytest.raises(UsageRefused):
        read_usage({"usage": CHAT | {"deep": deep}})
