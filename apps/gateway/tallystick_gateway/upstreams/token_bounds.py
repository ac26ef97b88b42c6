"""Upper bounds on the tokens that an honest server counts for a call, by the model's tokenizer.

Each server builds its prompts in its own way, so the hub does not predict a count. A bound is the
tokens of the content, plus allowances for what servers put around the content. All functions block.
"""

import json
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.apis.bounded_usage import BoundedTracker, stop_bytes, tools_of
from tallystick_gateway.apis.json_codec import Json, as_object, utf8_size
from tallystick_gateway.upstreams.tokenizer import Tokenizer

_CONTENT_FIELDS: Final = ("messages", "input", "system", "instructions")
_TEMPLATE_FIELDS: Final = ("documents", "chat_template_kwargs", "reasoning_effort", "tool_choice")
_PREFIX_FIELDS: Final = ("input_type", "task")  # these put an instruction before each input
_ARGUMENT_FIELDS: Final = ("arguments", "input", "action", "actions", "operation")
_ENCRYPTED_FIELDS: Final = ("encrypted_content", "thought_signature")
_ENCRYPTED_TYPES: Final = ("redacted_thinking", "reasoning.encrypted")
# With any of these, the text of the output does not show which tokens the model has generated.
_STEERING_FIELDS: Final = """
    allowed_token_ids bad_words dry_multiplier dynatemp_range ebnf echo grammar guided_choice
    guided_grammar guided_regex ignore_eos logit_bias min_tokens mirostat regex structured_outputs
    xtc_probability
    """.split()  # noqa: SIM905 - one name per line would hide the code
# Outside these ranges, sampling makes a model spell words with unusual tokens.
_USUAL_SAMPLING: Final = {
    "temperature": (0, 1),
    "frequency_penalty": (0, 0.5),
    "presence_penalty": (0, 1.5),
    "repeat_penalty": (1, 1.2),
    "repetition_penalty": (1, 1.2),
}
# A tokenizer merges repetitions and invalid bytes, which a model may generate one at a time.
_MERGED: Final = re.compile(r"([^ ]{1,2})\1{3,}+| {32,}|\ufffd")


class Bound(NamedTuple):
    """The most tokens of a prompt or an output.

    Attributes:
        counted: The tokens of the content, with their allowances.
        assumed: The allowance for what the hub cannot read, such as encrypted reasoning.
    """

    counted: int
    assumed: int = 0

    @property
    def tokens(self) -> int:
        return self.counted + self.assumed

    @property
    def is_tight(self) -> bool:
        """Whether a count within the bound may be called checked."""
        return self.assumed <= self.counted * limits.MAX_ASSUMED_SHARE


def prompt_bound(request: Request, tokenizer: Tokenizer) -> Bound | None:
    """Returns the bound on a prompt, or None if only its bytes bound it."""
    prompt = request.prompt
    if prompt.images or prompt.files or request.size_bytes > limits.MAX_ENCODED_BYTES:
        return None
    if request.api.path in {"completions", "embeddings", "rerank"}:
        parts = [_inputs(request, tokenizer)]
    else:
        parts = [_template(request, tokenizer), *_conversation(request, tokenizer)]
    for schema in _output_schemas(request):  # some servers explain the schema to the model
        parts.append(Bound(_schema_tokens(schema, tokenizer) + limits.TEMPLATE_TEXT_TOKENS))
    return Bound(sum(each.counted for each in parts), sum(each.assumed for each in parts))


def allows_output_check(request: Request, tracker: BoundedTracker) -> bool:
    """Whether neither the request nor the route prevents a bound on the output."""
    if request.route.hidden_reasoning or not request.api.generates:
        return False
    return not (_is_steered(request) or (tracker.tool_calls and _has_tool_grammar(request)))


def output_bound(request: Request, tracker: BoundedTracker, tokenizer: Tokenizer) -> Bound | None:
    """Returns the bound on a call's output, or None if only its bytes bound it."""
    if tracker.texts is None or not allows_output_check(request, tracker):
        return None
    if tools_of(request) and tracker.output_tokens >= request.cap:
        return None  # servers drop a tool call that the cap has cut short

    unsent = limits.OUTPUT_MARKUP_TOKENS * (2 if tracker.shows_reasoning else 1)
    tokens = (unsent + stop_bytes(request)) * request.choices
    # The provider chooses its text, so the allowances that depend on the text are only assumed.
    assumed = limits.TOOL_CALL_TOKENS * len(tracker.tool_calls)
    for data in tracker.texts.values():
        text = data.decode("utf-8", "replace")
        tokens += _text_tokens(text, tokenizer)
        assumed += sum(utf8_size(match[0]) for match in _MERGED.finditer(text))
        if tracker.tool_calls:
            assumed += _argument_markup(text)
    return Bound(tokens, assumed)


def _inputs(request: Request, tokenizer: Tokenizer) -> Bound:
    """Bounds a prompt that is not a conversation."""
    prompt, markup = request.prompt, limits.MESSAGE_TOKENS
    content = prompt.tokens + sum(_text_tokens(text, tokenizer) for text in prompt.texts)
    markup += sum(_text_tokens(str(extra), tokenizer) for extra in prompt.extras)
    if request.api.generates:  # Ollama puts a text completion into the chat template, too
        markup += tokenizer.count_fixed_prompt(request, with_tools=False) or 0
    if any(name in request.fields for name in _PREFIX_FIELDS):
        markup += limits.TEMPLATE_TOKENS
    assumed = _system_prompt_tokens(request)
    if request.api.path == "rerank":
        assumed += limits.RERANK_TEMPLATE_TOKENS * prompt.messages
    return Bound(content + markup * prompt.messages, assumed)


def _template(request: Request, tokenizer: Tokenizer) -> Bound:
    """Bounds the chat template's fixed prompt, and the definitions of the tools."""
    fixed = tokenizer.count_fixed_prompt(request, with_tools=False)
    counted = fixed or 0
    assumed = request.route.template_tokens if fixed is None else _system_prompt_tokens(request)
    if tools := tools_of(request):
        as_json = _schema_tokens(tools, tokenizer)
        rendered = tokenizer.count_fixed_prompt(request, with_tools=True)
        counted = max(counted + as_json, rendered or 0)
        counted += limits.TEMPLATE_TEXT_TOKENS + limits.TOOL_TOKENS * len(tools)
        if rendered is None:
            assumed += limits.TOOL_TEMPLATE_TOKENS + as_json // 2
    return Bound(counted + limits.TEMPLATE_TOKENS, assumed)


def _system_prompt_tokens(request: Request) -> int:
    """Returns by how much the hub has raised `template_tokens` for a server's own system prompt."""
    return max(0, request.route.template_tokens - limits.DEFAULT_TEMPLATE_TOKENS)


def _conversation(request: Request, tokenizer: Tokenizer) -> Iterator[Bound]:
    """Yields a bound for each object and each text of a conversation, in any API."""
    names = {*_CONTENT_FIELDS, *_TEMPLATE_FIELDS, *request.route.fields} - {"tools", "functions"}
    pending = [(request.fields[name], False) for name in names if name in request.fields]
    while pending:
        value, is_result = pending.pop()
        if type(value) is list:
            pending += [(each, is_result) for each in value]
        elif type(value) is dict:
            yield Bound(limits.MESSAGE_TOKENS)
            if _is_tool_result(value):
                is_result = True
                yield Bound(limits.TOOL_TOKENS)
            for name, each in value.items():
                if name in _ARGUMENT_FIELDS:
                    yield Bound(_tool_call_tokens(each, tokenizer))
                elif _is_encrypted(request, value, name):
                    yield Bound(0, assumed=len(str(each)))
                elif name not in {"type", "signature", "cache_control"}:
                    pending.append((each, is_result))
        elif value is not None:
            count = _quoted_tokens if is_result else _text_tokens
            yield Bound(count(str(value), tokenizer))


def _is_tool_result(part: Json) -> bool:
    has_type = str(part.get("type")).endswith(("tool_result", "_call_output"))
    return has_type or part.get("role") in ("tool", "function")


def _is_encrypted(request: Request, part: Json, name: str) -> bool:
    if name == "signature":  # a model that sends only a summary keeps its reasoning here
        return bool(request.route.hidden_reasoning)
    return name in _ENCRYPTED_FIELDS or (name == "data" and part.get("type") in _ENCRYPTED_TYPES)


def _text_tokens(text: str, tokenizer: Tokenizer) -> int:
    return tokenizer.count_one(text, special_as_text=True)


def _quoted_tokens(text: str, tokenizer: Tokenizer) -> int:
    """Bounds a text that some templates write as a JSON string."""
    return max(_text_tokens(each, tokenizer) for each in (text, _as_json(text)))


def _tool_call_tokens(arguments: object, tokenizer: Tokenizer) -> int:
    text = arguments if type(arguments) is str else _as_json(arguments)
    return limits.TOOL_TOKENS + _quoted_tokens(text, tokenizer) + _argument_markup(text)


def _argument_markup(text: str) -> int:
    """Returns the allowance for arguments in JSON that the model reads or writes as XML."""
    return limits.ARGUMENT_TOKENS * text.count('":') + limits.INDENT_TOKENS * text.count(",")


def _schema_tokens(schema: object, tokenizer: Tokenizer) -> int:
    """Bounds a value that a server writes as JSON, indented or not."""
    text = _as_json(schema)
    return _text_tokens(text, tokenizer) + limits.INDENT_TOKENS * sum(map(text.count, ",[]{}"))


def _as_json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)


def _output_schemas(request: Request) -> list[object]:
    """Returns the formats that the output must follow. Plain text is not a format."""
    fields = request.fields
    formats = [fields.get("response_format"), fields.get("output_format")]
    formats += [as_object(fields.get(name)).get("format") for name in ("text", "output_config")]
    schemas = [fields[name] for name in ("json_schema", "guided_json") if name in fields]
    return schemas + [each for each in formats if each and as_object(each).get("type") != "text"]


def _is_steered(request: Request) -> bool:
    """Whether a schema, a grammar or unusual sampling chooses the output's tokens."""
    fields = request.fields
    for name, (lowest, highest) in _USUAL_SAMPLING.items():
        value = fields.get(name, lowest)
        if not (isinstance(value, int | float) and lowest <= value <= highest):
            return True
    choice = fields.get("tool_choice") or fields.get("function_call") or "auto"
    mode = choice.get("mode", choice.get("type")) if type(choice) is dict else choice
    forces_tool = mode not in ("auto", "none")
    return forces_tool or any(map(fields.get, _STEERING_FIELDS)) or bool(_output_schemas(request))


def _has_tool_grammar(request: Request) -> bool:
    tools = (each.get("function") or each.get("custom") or each for each in tools_of(request))
    return any(each.get("strict") or each.get("format") for each in tools)
