"""Response wrappers and implicit usage: streams, batches and speech.

The bodies are modelled on the vendors' streaming and batch docs, and their clients' types.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from tallystick.prices import UsageRefused, join_events, read_usage
from tallystick.prices.errors import UsageReason
from tallystick_cli.support.price_options import read_answer

Body = dict[str, Any]

CACHED = {"input_tokens": 100, "cache_creation_input_tokens": 1000, "cache_read_input_tokens": 0}
SPLIT = {"ephemeral_5m_input_tokens": 0, "ephemeral_1h_input_tokens": 1000}
# Anthropic, "Streaming messages": the counts of message_delta are cumulative.
ANTHROPIC = [
    {
        "type": "message_start",
        "message": {
            "type": "message",
            "model": "claude-sonnet-4-5",
            "content": [],
            "usage": {**CACHED, "cache_creation": SPLIT, "output_tokens": 1, "speed": "fast"},
        },
    },
    {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
    {"type": "message_delta", "delta": {}, "usage": CACHED | {"output_tokens": 50}},
    {"type": "message_stop"},
]


def test_anthropic_stream_events_are_merged_into_one_usage(tmp_path: Path) -> None:
    answer = join_events(ANTHROPIC)
    assert answer is not None
    reading = read_usage(answer)
    assert str(reading.usage) == "input=100,cache_write_1h=1000,output=50"
    assert (reading.model, reading.tier) == ("claude-sonnet-4-5", "fast")
    saved = tmp_path / "stream.txt"
    saved.write_text("".join(f"event: x\ndata: {json.dumps(each)}\n\n" for each in ANTHROPIC))
    assert read_answer(saved) == reading


def test_partial_anthropic_stream_is_rejected_or_flagged() -> None:
    with pytest.raises(UsageRefused) as caught:
        read_usage(ANTHROPIC[2])
    assert caught.value.reason is UsageReason.PART
    plain = {"type": "message_delta", "usage": CACHED | {"cache_creation_input_tokens": 0}}
    plain["usage"]["output_tokens"] = 50
    assert "its first event" in read_usage(plain).notes[0]
    assert join_events(ANTHROPIC[:2]) is None  # truncated stream


def test_searches_in_earlier_chunks_are_not_lost() -> None:
    cited = {"annotations": [{"type": "url_citation"}]}
    usage = {"prompt_tokens": 10, "completion_tokens": 5, "total_tokens": 15}
    openai = [
        {"id": "1", "model": "gpt-5", "choices": [{"delta": cited}], "usage": None},
        {"id": "1", "model": "gpt-5", "choices": [], "usage": usage},
    ]
    with pytest.raises(UsageRefused, match="annotations"):
        read_usage(join_events(openai) or {})
    counts = {"promptTokenCount": 10, "totalTokenCount": 15, "candidatesTokenCount": 5}
    found = {"groundingMetadata": {"webSearchQueries": ["a", "b"]}}
    chunk = {"modelVersion": "gemini-3.7-flash", "usageMetadata": counts}
    gemini = [chunk | {"candidates": [found]}, chunk | {"candidates": [{"finishReason": "STOP"}]}]
    assert str(read_usage(join_events(gemini) or {}).usage) == "input=10,output=5,web_search=2"


OPENAI = {"model": "m", "usage": {"prompt_tokens": 10, "completion_tokens": 5, "total_tokens": 15}}
MESSAGE = {"type": "message", "model": "m", "usage": {"input_tokens": 10, "output_tokens": 5}}
GEMINI = {
    "modelVersion": "m",
    "usageMetadata": {"promptTokenCount": 10, "candidatesTokenCount": 5, "totalTokenCount": 15},
}


@pytest.mark.parametrize(
    "line",
    [
        {"custom_id": "1", "response": {"status_code": 200, "body": OPENAI}, "error": None},
        {"custom_id": "1", "response": OPENAI},  # some servers leave the status out
        {"custom_id": "1", "result": {"type": "succeeded", "message": MESSAGE}},
        {"key": "1", "response": GEMINI},
        {"metadata": {"key": "1"}, "response": GEMINI},
        {"request": {}, "status": "", "processed_time": "2026-09-01T00:00:00Z", "response": GEMINI},
        {"recordId": "1", "modelInput": {}, "modelOutput": MESSAGE},
    ],
)
def test_batch_result_line_gets_the_batch_tier(line: Body) -> None:
    reading = read_usage(line)
    assert (str(reading.usage), reading.tier) == ("input=10,output=5", "batch")


@pytest.mark.parametrize("beside", [{}, {"request": {}}, {"metadata": {"user": "1"}}])
def test_unknown_response_wrapper_is_named_in_the_error(beside: Body) -> None:
    with pytest.raises(UsageRefused) as caught:
        read_usage({"response": GEMINI, **beside})
    assert (caught.value.reason, caught.value.field) == (UsageReason.UNKNOWN_SHAPE, "response")


SPOKEN = {"input_tokens": 14, "output_tokens": 101, "total_tokens": 115}


@pytest.mark.parametrize("catalog", ["genai", pytest.param("litellm", marks=pytest.mark.thorough)])
def test_speech_output_is_billed_as_audio_tokens(catalog, request) -> None:
    """OpenAI's last event of a speech response does not split its counts: all are audio."""
    usage = read_usage({"type": "speech.audio.done", "usage": SPOKEN}).usage
    assert str(usage) == "input=14,output_audio=101"
    at_ns = 1_788_220_800 * 10**9
    book = request.getfixturevalue(catalog)  # 12 USD per million, which one lists as output
    assert book.price("openai", "gpt-4o-mini-tts", usage, at_ns).amount_nano == 1_220_400


def test_single_modality_apis_imply_the_output_meter() -> None:
    drawn = {"type": "image_generation.completed", "usage": SPOKEN}
    assert str(read_usage(drawn).usage) == "input=14,output_image=101"
    gemini = GEMINI | {"modelVersion": "gemini-3.8-flash-tts"}
    assert str(read_usage(gemini).usage) == "input=10,output_audio=5"
    heard = {"type": "transcript.text.done", "usage": {"type": "tokens", **SPOKEN}}
    with pytest.raises(UsageRefused, match="audio and text input"):
        read_usage(heard)


def test_whole_float_counts_are_accepted() -> None:
    """Cohere's client for Python reads all numbers as floats."""
    billed = {"billed_units": {"input_tokens": 10.0, "output_tokens": 5.0}}
    assert str(read_usage({"usage": billed}).usage) == "input=10,output=5"


def searched(**more: object) -> Body:
    text = "https://vertexaisearch.cloud.google.com/grounding-api-redirect/x"
    usage = GEMINI["usageMetadata"] | more
    candidates = [{"content": {"parts": [{"text": text}]}}]
    return {"modelVersion": "gemini-3.5-flash", "usageMetadata": usage, "candidates": candidates}


def test_searches_while_thinking_are_billed() -> None:
    calls = [{"tool": "GOOGLE_SEARCH", "successfulToolCallCount": 3}]
    usage = read_usage(searched(billedToolCalls=calls)).usage
    assert str(usage) == "input=10,output=5,web_search=3"
    with pytest.raises(UsageRefused, match="a search without a count"):
        read_usage(searched())
    with pytest.raises(UsageRefused, match="ORACLE"):
        read_usage(searched(billedToolCalls=[{"tool": "ORACLE", "successfulToolCallCount": 1}]))
