"""Responses of model servers, each with the usage that it reports."""

from typing import Any

Body = dict[str, Any]


def chat(details: Body | None = None, **usage: object) -> Body:
    counts = {"prompt_tokens": 100, "completion_tokens": 50, "total_tokens": 150}
    extra = {} if details is None else {"prompt_tokens_details": details}
    return {"model": "m", "usage": counts | extra | usage}


def responses(**usage: object) -> Body:
    return {"usage": {"input_tokens": 100, "output_tokens": 50, "total_tokens": 150} | usage}


def anthropic(**usage: object) -> Body:
    counts = {"input_tokens": 100, "output_tokens": 50, "cache_read_input_tokens": 0}
    return {"model": "m", "usage": counts | usage}


def span(**more: object) -> Body:
    attributes = {"gen_ai.usage.input_tokens": 100, "gen_ai.usage.output_tokens": 50}
    return attributes | {key.replace("__", "."): value for key, value in more.items()}


def message(kind: str, given: int, made: int, **more: object) -> Body:
    return {"type": kind, "input_tokens": given, "output_tokens": made} | more


PLAIN = "input=100,output=50"
HALF = "input=40,cache_read=60,output=50"
READ: list[tuple[str, Body, str]] = [
    ("Moonshot", chat(cached_tokens=60), HALF),
    ("Mistral", chat(num_cached_tokens=60, prompt_token_details={"cached_tokens": 60}), HALF),
    ("DeepSeek", chat(prompt_cache_hit_tokens=60, prompt_cache_miss_tokens=40), HALF),
    (
        "LiteLLM's proxy",
        chat(
            {"cached_tokens": 60, "audio_tokens": 0, "text_tokens": 40},
            cache_read_input_tokens=60,
            cache_creation_input_tokens=0,
        ),
        HALF,
    ),
    (
        "LiteLLM's proxy, written",
        chat(
            {
                "cache_creation_tokens": 30,
                "cache_creation_token_details": {"ephemeral_1h_input_tokens": 30},
            },
            cache_creation_input_tokens=30,
        ),
        "input=70,cache_write_1h=30,output=50",
    ),
    (
        "OpenAI, kept for twelve hours",
        responses(
            input_tokens_details={
                "cached_tokens": 0,
                "cache_write_tokens": 30,
                "cache_write_tokens_details": {"ttl_30m_tokens": 10, "ttl_12h_tokens": 20},
            }
        ),
        "input=70,cache_write=10,cache_write_12h=20,output=50",
    ),
    (
        "xAI, whose total shows that reasoning is apart",
        chat(completion_tokens_details={"reasoning_tokens": 30}, total_tokens=180),
        "input=100,output=50,reasoning=30",
    ),
    (
        "gateways that fill in zeros",
        chat({"text_tokens": 0, "audio_tokens": 0, "cached_tokens": 0}),
        PLAIN,
    ),
    (
        "realtime",
        responses(
            input_token_details={
                "text_tokens": 10,
                "audio_tokens": 80,
                "image_tokens": 10,
                "cached_tokens": 50,
                "cached_tokens_details": {"text_tokens": 5, "audio_tokens": 40, "image_tokens": 5},
            },
            output_token_details={"text_tokens": 20, "audio_tokens": 30},
        ),
        (
            "input=5,input_audio=40,input_image=5,cache_read=5,cache_read_audio=40"
            ",cache_read_image=5,output=20,output_audio=30"
        ),
    ),
    (
        "a transcription by tokens",
        responses(type="tokens", input_token_details={"audio_tokens": 90, "text_tokens": 10}),
        "input=10,input_audio=90,output=50",
    ),
    (
        "a transcription by time",
        {"usage": {"type": "duration", "seconds": 9.0}},
        "audio_second_in=9",
    ),
    (
        "images",
        responses(input_tokens_details={"text_tokens": 60, "image_tokens": 40}),
        "input=60,input_image=40,output_image=50",
    ),
    (
        "compaction",
        anthropic(iterations=[message("compaction", 900, 70), message("message", 100, 50)]),
        "input=1000,output=120",
    ),
    (
        "turns with tools",
        anthropic(iterations=[message("message", 60, 20), message("message", 40, 30)]),
        PLAIN,
    ),
    (
        "Python's google-genai",
        {
            "model_version": "gemini-2.5-flash",
            "usage_metadata": {
                "prompt_token_count": 100,
                "candidates_token_count": 50,
                "thoughts_token_count": None,
                "total_token_count": 150,
                "traffic_type": None,
                "prompt_tokens_details": [{"modality": "AUDIO", "token_count": 20}],
            },
        },
        "input=80,input_audio=20,output=50",
    ),
    ("an embedding of Gemini", {"usageMetadata": {"promptTokenCount": 7, "promptTokenDetails": []}},
     "input=7"),
    (
        "Cohere",
        {
            "usage": {
                "billed_units": {"input_tokens": 41, "output_tokens": 25},
                "tokens": {"input_tokens": 1441, "output_tokens": 54},
                "cached_tokens": 144,
            }
        },
        "input=41,output=25",
    ),
    ("a rerank of Cohere", {"meta": {"billed_units": {"search_units": 2}}}, "query=2"),
    ("a span", {"name": "chat", "attributes": span()}, PLAIN),
    (
        "a span of OTLP",
        {
            "attributes": [
                {"key": "gen_ai.usage.input_tokens", "value": {"intValue": "100"}},
                {"key": "gen_ai.usage.output_tokens", "value": {"intValue": "50"}},
                {"key": "gen_ai.usage.cache_read.input_tokens", "value": {"intValue": "60"}},
            ]
        },
        HALF,
    ),
    (
        "a span with deprecated names",
        {"gen_ai.usage.prompt_tokens": 100, "gen_ai.usage.completion_tokens": 50},
        PLAIN,
    ),
    (
        "a span whose total shows that cached tokens are apart",
        span(gen_ai__usage__cache_read_input_tokens=60, gen_ai__usage__total_tokens=210),
        "input=100,cache_read=60,output=50",
    ),
    ("an event", {"type": "response.done", "response": responses()}, PLAIN),
    ("a result of a batch", {"custom_id": "1", "response": {"body": chat()}}, PLAIN),
    ("a result of Anthropic's", {"custom_id": "1", "result": {"message": anthropic()}}, PLAIN),
]  # fmt: skip
