"""Counts that a response spreads over several list items are added up."""

import pytest

from tallystick.prices.adapters import read_usage


def _tokens(prompt, output, **rest):
    return {"input_tokens": prompt, "output_tokens": output, **rest}


ITERATIONS = [
    _tokens(1, 10, type="message"),
    _tokens(2, 20, type="message"),
    _tokens(4, 40, type="compaction", cache_read_input_tokens=5),
    _tokens(8, 80, type="compaction", cache_read_input_tokens=6),
]
TOOLS = [
    *[{"type": "web_search_call"}] * 4,
    {"type": "web_search_call", "action": {"type": "open_page"}},
    *[{"type": "file_search_call"}] * 3,
    *({"type": "code_interpreter_call", "container_id": each} for each in "aba"),
]
GEMINI = {"promptTokenCount": 15, "candidatesTokenCount": 9}
DETAILS = {
    "promptTokensDetails": [
        {"modality": name, "tokenCount": count}
        for name, count in (("IMAGE", 1), ("DOCUMENT", 2), ("TEXT", 4))
    ],
    "billedToolCalls": [{"tool": "GOOGLE_SEARCH", "successfulToolCallCount": n} for n in (2, 5)],
}
CANDIDATES = [{"groundingMetadata": {"webSearchQueries": [*each]}} for each in ("ab", "bc")]


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (
            {"type": "message", "usage": _tokens(3, 30, iterations=ITERATIONS)},
            {"input": 15, "output": 150, "cache_read": 11},
        ),
        (
            {
                "object": "response",
                "usage": _tokens(1, 9, total_tokens=10, input_tokens_details={"cached_tokens": 0}),
                "output": TOOLS,
            },
            {"input": 1, "output": 9, "web_search": 4, "file_search": 3, "code_session": 2},
        ),
        (
            {"usageMetadata": GEMINI | DETAILS},
            {"input": 12, "input_image": 3, "output": 9, "web_search": 7},
        ),
        (
            {"usageMetadata": GEMINI, "modelVersion": "gemini-3-pro", "candidates": CANDIDATES},
            {"input": 15, "output": 9, "web_search": 3},
        ),
    ],
)
def test_every_item_counts(body, expected):
    assert {meter.name.lower(): n for meter, n in dict(read_usage(body).usage).items()} == expected
