"""How real model servers differ, as data: one `Mode` per server, each with its sources.

The llama.cpp mode, and the Ollama mode's counts of prompts, are checked against the real servers
(`tests/real/test_fake.py`). Where a mode names no source for a behavior, it follows OpenAI's API as
the `openai` package types it.
"""

from dataclasses import dataclass
from typing import Any, Literal

Json = dict[str, Any]
_OPENAI_APIS = frozenset({"chat/completions", "completions", "responses", "embeddings"})
_ALL_APIS = _OPENAI_APIS | {"messages", "messages/count_tokens", "rerank"}


@dataclass(frozen=True)
class Mode:
    name: str
    apis: frozenset[str] = _ALL_APIS  # paths below /v1
    has_tokenize: bool = False
    cap_fields: tuple[str, ...] = ("max_completion_tokens", "max_tokens")  # the first one set wins
    cap_covers_reasoning: bool = True  # if not, only `max_completion_tokens` does
    choices: Literal["any", "ignored", "refused"] = "any"  # what it does with n > 1
    running_usage: bool = False  # honors `stream_options.continuous_usage_stats`
    usage_unasked: bool = False  # streams usage without `stream_options.include_usage`
    reasoning_field: str | None = "reasoning_content"  # None: reasoning is billed but not shown
    tool_deltas: Literal["id_once", "empty_id", "whole", "whole_index_0"] = "id_once"
    comment: str = ""  # sent before the first event
    context_includes_cap: bool = False  # refuses a request if prompt + cap exceeds the context
    context_error: str = ""  # its message; empty if it never refuses a long prompt


_MODES = (
    # No real server: it accepts everything, every prompt has PROMPT_TOKENS tokens, and a response
    # that reaches the cap ends like any other.
    Mode(
        "default",
        running_usage=True,
        usage_unasked=True,
        context_error="This model's maximum context length is {context} tokens.",
    ),
    # Observed with build b9222. It reports usage per choice, and without a stream only that of the
    # first choice. It counts the end-of-sequence token. `timings_per_token` is its running usage.
    Mode(
        "llama.cpp",
        has_tokenize=True,
        cap_fields=("n_predict", "max_completion_tokens", "max_tokens"),
        context_error="request ({prompt} tokens) exceeds the available context size "
        "({context} tokens), try increasing it",
    ),
    # Running usage is per choice, the last usage is the sum: vllm/entrypoints/openai/
    # chat_completion/serving.py. Context: vllm-project/vllm#42474. Messages streams report cache
    # reads only at the end: #40912, #49456.
    Mode(
        "vllm",
        has_tokenize=True,
        running_usage=True,
        reasoning_field="reasoning",
        context_includes_cap=True,
        context_error="This model's maximum context length is {context} tokens. However, you "
        "requested {cap} output tokens and your prompt contains at least {prompt} input tokens, "
        "for a total of at least {total} tokens.",
    ),
    # `reasoning_tokens` is a top-level usage field, included in `completion_tokens`:
    # python/sglang/srt/entrypoints/openai/usage_processor.py. Routes: http_server.py there.
    Mode(
        "sglang",
        has_tokenize=True,
        running_usage=True,
        context_includes_cap=True,
        context_error="Requested token count exceeds the model's maximum context length of "
        "{context} tokens. You requested a total of {total} tokens: {prompt} tokens from the input "
        "messages and {cap} tokens for the completion.",
    ),
    # No `n` or cached tokens: openai/openai.go. Ignores `max_completion_tokens`: ollama/ollama
    # #7125. A failure ends the stream without an error: middleware/openai.go. Parallel tool calls
    # share index 0: NousResearch/hermes-agent#3468. Routes: server/routes.go. Observed with 0.24.0:
    # it drops old messages to fit its context, and `message_start` has a guess of the prompt.
    Mode(
        "ollama",
        apis=_OPENAI_APIS | {"messages"},
        cap_fields=("max_tokens",),
        choices="ignored",
        reasoning_field="reasoning",
        tool_deltas="whole_index_0",
    ),
    # A reasoning model. It refuses `max_tokens` in chat completions: simonw/llm#724.
    Mode(
        "openai",
        apis=_OPENAI_APIS,
        reasoning_field=None,
        context_error="This model's maximum context length is {context} tokens. However, your "
        "messages resulted in {prompt} tokens.",
    ),
    # `max_tokens` does not limit thinking: Model Studio's API reference. Usage and empty tool call
    # ids: the recordings of qwen3-max in vercel/ai.
    Mode(
        "dashscope",
        apis=frozenset({"chat/completions", "embeddings"}),
        cap_covers_reasoning=False,
        tool_deltas="empty_id",
        context_error="Range of input length should be [1, {context}]",
    ),
    # Reasoning is in `total_tokens` but not in `completion_tokens`, and tool calls come whole: the
    # recordings of grok-3-mini in vercel/ai.
    Mode(
        "xai",
        apis=frozenset({"chat/completions", "responses"}),
        tool_deltas="whole",
        context_error="This model's maximum prompt length is {context} but the request contains "
        "{prompt} tokens.",
    ),
    # Usage is on the chunk with the finish reason: the recordings of deepseek-reasoner in
    # vercel/ai. Comments: api-docs.deepseek.com/quick_start/rate_limit.
    Mode(
        "deepseek",
        apis=frozenset({"chat/completions"}),
        cap_fields=("max_tokens",),
        choices="refused",
        comment="keep-alive",
        context_includes_cap=True,
        context_error="This model's maximum context length is {context} tokens. However, you "
        "requested {total} tokens ({prompt} in the messages, {cap} in the completion).",
    ),
    # Comments, and an error beside `choices` in mid-stream: streaming.mdx and
    # errors-and-debugging.mdx of its documentation. `reasoning_details`: agno-agi/agno#8794.
    Mode(
        "openrouter",
        apis=_OPENAI_APIS | {"messages"},
        choices="ignored",
        usage_unasked=True,
        reasoning_field="reasoning",
        comment="OPENROUTER PROCESSING",
        context_includes_cap=True,
        context_error="This endpoint's maximum context length is {context} tokens. However, you "
        "requested about {total} tokens ({prompt} of text input, {cap} in the output).",
    ),
)
MODES = {mode.name: mode for mode in _MODES}


def chat_usage(mode: Mode, prompt: int, cached: int, output: int, reasoning: int) -> Json:
    """Returns the usage of a chat or text completion. `output` includes `reasoning`."""
    usage = {"prompt_tokens": prompt, "completion_tokens": output, "total_tokens": prompt + output}
    cache = {"prompt_tokens_details": {"cached_tokens": cached}}
    cache_or_null = cache if cached else {"prompt_tokens_details": None}
    details = cache | {"completion_tokens_details": {"reasoning_tokens": reasoning}}
    predictions = {"accepted_prediction_tokens": 0, "rejected_prediction_tokens": 0}
    audio = {"audio_tokens": 0}
    full = {
        "prompt_tokens_details": {"cached_tokens": cached} | audio,
        "completion_tokens_details": {"reasoning_tokens": reasoning} | audio | predictions,
    }
    match mode.name:
        case "default":
            return usage | (details if reasoning else cache_or_null)
        case "llama.cpp":
            return usage | cache
        case "vllm":
            return usage | cache_or_null
        case "sglang":
            return usage | cache_or_null | {"reasoning_tokens": reasoning}
        case "openai":
            usage |= full
        case "dashscope":
            usage |= details if reasoning else cache
        case "xai":
            full["prompt_tokens_details"] |= {"text_tokens": prompt, "image_tokens": 0}
            usage |= full | {"num_sources_used": 0, "cost_in_usd_ticks": 5_000 * output}
            usage["completion_tokens"] -= reasoning
        case "deepseek":
            usage |= details | {"prompt_cache_hit_tokens": cached}
            usage["prompt_cache_miss_tokens"] = prompt - cached
        case "openrouter":
            usage |= details | {"cost": output / 1e6, "is_byok": False}
            usage["cost_details"] = {"upstream_inference_cost": None}
    return usage


def error_body(mode: Mode, api: str, message: str, code: str, status: int = 400) -> Json:
    """Returns an error in the server's format. `code` is the one that OpenAI would use."""
    kind = {400: "invalid_request_error", 404: "not_found_error"}.get(status, "server_error")
    if mode.name == "llama.cpp":  # also in the Messages API
        kind = "exceed_context_size_error" if code == "context_length_exceeded" else kind
        return {"error": {"code": status, "message": message, "type": kind}}
    if api.startswith("messages"):
        return {"type": "error", "error": {"type": kind, "message": message}}
    error = {"message": message, "type": kind, "param": None, "code": code}
    python_error = error | {"type": "BadRequestError", "code": status}
    return {
        "vllm": {"error": python_error},
        "sglang": {"object": "error"} | python_error,
        "dashscope": {"error": error | {"code": "invalid_parameter_error"}},
        "xai": {"code": "invalid-argument", "error": message},
        "deepseek": {"error": error | {"code": kind}},
        "openrouter": {"error": {"message": message, "code": status}},
    }.get(mode.name, {"error": error})


def model_entry(mode: Mode, context: int) -> Json:
    """Returns the model as `/v1/models` lists it."""
    return {"id": "fake", "object": "model", "created": 1, "owned_by": mode.name} | {
        "llama.cpp": {"owned_by": "llamacpp", "meta": {"n_ctx": context, "n_ctx_train": 1 << 20}},
        "vllm": {"max_model_len": context},
        "sglang": {"max_model_len": context},
        "ollama": {"owned_by": "library"},
        "openrouter": {"context_length": context},
    }.get(mode.name, {})
