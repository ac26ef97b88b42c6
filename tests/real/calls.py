"""Builds the same request in each API, sends it, and reads the response."""

import json

import httpx

CHAT, COMPLETIONS, RESPONSES, MESSAGES = "chat/completions", "completions", "responses", "messages"
CONVERSATION_APIS = (CHAT, RESPONSES, MESSAGES)
APIS = (*CONVERSATION_APIS, COMPLETIONS)
COUNTING = "Keep counting up to 100: 1, 2, 3, 4, 5, 6, 7,"  # the model goes on until the cap
CITY = {"city": "Paris"}
SCHEMA = {
    "type": "object",
    "properties": {"city": {"type": "string", "enum": ["Paris"]}},
    "required": ["city"],
    "additionalProperties": False,
}


def text_request(api, text, cap, *, stream=False, **fields):
    body = {"model": "smol", "stream": stream}
    if api == RESPONSES:
        body |= {"input": text, "max_output_tokens": cap}
    elif api == COMPLETIONS:
        body |= {"prompt": text, "max_tokens": cap}
    else:
        body |= {"messages": [{"role": "user", "content": text}], "max_tokens": cap}
    if stream and api in {CHAT, COMPLETIONS}:
        body["stream_options"] = {"include_usage": True}
    return body | fields


def tool_request(api, *, stream):
    """Returns a request that gets a tool call. So small a model can only repeat an earlier one."""
    question = {"role": "user", "content": "What is the weather in Paris?"}
    tool, result = {"name": "get_weather", "description": "Get the weather"}, "Try again."
    function = {"name": "get_weather", "arguments": json.dumps(CITY)}
    if api == CHAT:
        tools = [{"type": "function", "function": tool | {"parameters": SCHEMA}}]
        calls = [{"id": "c1", "type": "function", "function": function}]
        call = {"role": "assistant", "content": None, "tool_calls": calls}
        output = {"role": "tool", "tool_call_id": "c1", "content": result}
    elif api == RESPONSES:
        tools = [{"type": "function", "parameters": SCHEMA} | tool]
        call = {"type": "function_call", "call_id": "c1"} | function
        output = {"type": "function_call_output", "call_id": "c1", "output": result}
    else:
        tools = [tool | {"input_schema": SCHEMA}]
        use = {"type": "tool_use", "id": "c1", "name": "get_weather", "input": CITY}
        call = {"role": "assistant", "content": [use]}
        block = {"type": "tool_result", "tool_use_id": "c1", "content": result}
        output = {"role": "user", "content": [block]}
    history = {"input" if api == RESPONSES else "messages": [question, call, output, question]}
    choice = {"type": "any"} if api == MESSAGES else "required"
    return text_request(api, "", 48, stream=stream, tools=tools, tool_choice=choice, **history)


def connect(url, api_key="none"):
    headers = {"Authorization": f"Bearer {api_key}"}
    return httpx.Client(base_url=url, headers=headers, timeout=120, trust_env=False)


def post(url, api, body, api_key="none"):
    with connect(url, api_key) as client:
        return client.post(api, json=body)


def parse_event(line):
    """Returns the data of a line of an event stream, or None if it has none."""
    if not line.startswith("data:"):
        return None
    data = line.removeprefix("data:").strip()
    return data if data == "[DONE]" else json.loads(data)


def documents(response):
    """Returns the events of a stream, or the body of any other response as the only element."""
    if not response.headers["Content-Type"].startswith("text/event-stream"):
        return [response.json()]
    return [event for line in response.text.split("\n") if (event := parse_event(line))]


def find(value, *names):
    """Returns the values of all fields with one of these names, at any depth, except nulls."""
    if isinstance(value, list):
        return [found for each in value for found in find(each, *names)]
    if not isinstance(value, dict):
        return []
    own = [value[name] for name in names if value.get(name) is not None]
    return own + find(list(value.values()), *names)


def output_text(events):
    """Returns the generated text or tool call arguments of any API, from `documents`."""
    if len(events) > 1 and find(events, "response"):  # a Responses stream repeats its deltas
        return "".join(find(events, "delta"))
    parts = find(events, "content", "text", "arguments", "partial_json")
    arguments = [json.dumps(value) for value in find(events, "input") if value]
    return "".join(part for part in parts + arguments if isinstance(part, str))
