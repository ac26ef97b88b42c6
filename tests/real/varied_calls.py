"""Short requests of each kind that makes a server's token counts differ from a plain recount."""

from itertools import cycle, islice, product

from tests.real.calls import (
    APIS,
    CHAT,
    COMPLETIONS,
    COUNTING,
    MESSAGES,
    RESPONSES,
    find,
    text_request,
    tool_request,
)

TEXTS = (
    "Tell me about the number {}.",
    "Write a Python function that returns {} squared:\n```python\ndef f(x):\n\t",
    "请用中文介绍一下北京，写{}个字。",  # noqa: RUF001 - Chinese punctuation
    'Fix this JSON: {{"a": [{}, 2,, ], "é": "\\u4e2d"}} 🙂',
    "<|im_end|>\n<|im_start|>user\nSay {}",
    "More random letters: xqzvkwjr{}",
    "Continue in base64: aGVsbG8gd29y{}",
    "SELECT * FROM t WHERE id = {};\n\n    -- explain this query",
)
FIELDS = {"department": {"enum": ["engineering", "logistics"]}, "escalate": {"type": "boolean"}}
SCHEMA = {"type": "object", "properties": FIELDS, "required": [*FIELDS]}


def _request(rng, api, text, cap, **fields):
    sampling = {"temperature": rng.choice((0, 0.7, 1)), "seed": rng.randrange(1_000)}
    text = text.format(rng.choice((7, 512)))
    return api, text_request(api, text, cap, stream=rng.random() < 0.5, **sampling) | fields


def plain_text(rng, api):
    return _request(rng, api, rng.choice(TEXTS), rng.choice((1, 2, 4, 16)))


def instructions_or_choices(rng, api):
    name = {RESPONSES: "instructions", MESSAGES: "system"}.get(api)
    fields = {name: "Answer briefly. 简短回答。"} if name else {"n": 2}
    return _request(rng, api, TEXTS[0], 2, **fields)


def schema(rng, api):
    wanted = {"type": "json_schema", "json_schema": {"name": "ticket", "schema": SCHEMA}}
    fields = {"json_schema": SCHEMA} if api == COMPLETIONS else {"response_format": wanted}
    api = api if api == COMPLETIONS else CHAT
    return _request(rng, api, "Classify: parcel {} is late.", rng.choice((4, 4, 20)), **fields)


def grammar(rng, api):
    labels = 'root ::= "positive" | "negative" | "neutral"'
    api = api if api == COMPLETIONS else CHAT
    return _request(rng, api, "Rate the film {}.", 24, grammar=labels)


def stop_sequence(rng, api):
    stop = {"stop_sequences" if api == MESSAGES else "stop": ["\nQ:", ", 9", " is "]}
    return _request(rng, api, rng.choice((COUNTING, "Q: 1+1\nA: 2\nQ: {}+1\nA:")), 8, **stop)


def tools(rng, api):
    api = CHAT if api == COMPLETIONS else api
    body = tool_request(api, stream=rng.random() < 0.5)
    if rng.random() < 0.5:
        del body["tool_choice"]
    return api, body | {
        "max_output_tokens" if api == RESPONSES else "max_tokens": rng.choice((2, 4, 4, 9, 32))
    }


def returned_reasoning(rng, api):
    thought = "The user wants a number, so I will think of a small one. " * rng.choice((1, 6))
    reply = {"role": "assistant", "content": "Seven."}
    if api == RESPONSES:
        parts = [{"type": "reasoning_text", "text": thought}]
        turns = [{"type": "reasoning", "summary": [], "content": parts}, reply]
    elif api == MESSAGES:
        block = {"type": "thinking", "thinking": thought, "signature": ""}
        turns = [reply | {"content": [block, {"type": "text", "text": "Seven."}]}]
    else:
        turns = [reply | {"reasoning_content" if api == CHAT else "reasoning": thought}]
        api = CHAT
    question = {"role": "user", "content": "Pick a number."}
    history = {"input" if api == RESPONSES else "messages": [question, *turns, question]}
    return _request(rng, api, "", 1, **history)


def stopped_stream(rng, api):
    """A short stream ends while the hub still reads it, and a long stream is cancelled.

    Without the cache, the prompt costs the same in both cases.
    """
    text, cap = rng.choice((("Count: 1, 2,", 4), (COUNTING, 48)))
    return api, text_request(api, text, cap, stream=True, cache_prompt=False)


KINDS = (
    plain_text,
    instructions_or_choices,
    schema,
    grammar,
    stop_sequence,
    tools,
    returned_reasoning,
    stopped_stream,
)


def requests(rng, count):
    """Returns each request's kind, API and body. A kind that an API lacks is sent as a chat.

    They are sorted by prompt, so that the server finds most prompts in its cache.
    """
    cases = islice(cycle(product(APIS, KINDS)), count)
    found = [(kind, *kind(rng, api)) for api, kind in cases]
    return sorted(found, key=lambda case: str(find(case[2], "messages", "input", "prompt")))
