"""Rebuilds a request from its allowed fields, at every level of nesting.

The model server only sees what was rebuilt, so it cannot read a request differently from the
gateway, which has sized a hold by it. A schema maps each allowed field to a rule, which checks the
value and notes how it counts towards the prompt. Nulls and unknown fields are dropped, and named.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from tallystick_gateway.apis.json_codec import Json, as_object, dumps, utf8_size
from tallystick_gateway.problems.errors import ApiError, invalid_request
from tallystick_gateway.settings import Route
from tallystick_gateway.settings.admitted_types import (
    ITEMS,
    MESSAGES,
    admission_advice,
    can_admit,
    is_never_admitted,
)

DROP: Final = object()  # returned by a rule to drop its field or item
SEND_PDF: Final = "Send a PDF in the request, encoded as base64."
# Plain base64 must not be the start of a URL, which a server would fetch.
_PDF: Final = re.compile(r"data:application/pdf;base64,|(?!/)[A-Za-z0-9+/=\r\n]++\Z")
_REFERENCES: Final = frozenset(
    """
    audio_url connector_id container container_id file_data file_id file_ids file_url image_url
    server_url tools vector_store_ids video_url
    """.split()  # noqa: SIM905 - one name per line would hide the code
)
CACHE_OPTIONS: Final = frozenset({"cache_control", "prompt_cache_options"})
_MEDIA_SOURCES: Final = ("base64", "file", "url")
_TOOL_WRAPPERS: Final = ("add", "replace", "remove", "definition", "reference")
_SHORT_OPTION_BYTES: Final = 128
_SHOWN_CHARACTERS: Final = 64


class RequestBuilder:
    """Collects the prompt content and dropped fields of one request while the per-field rules
    rebuild it.

    Attributes:
        route: The requested route.
        texts: Text that the model certainly reads.
        extras: Values that a chat template may render or leave out, such as tools.
        added_tools: The tools that the conversation defines, besides the request's `tools`.
        text_bytes: The size of `texts`.
        labels: Roles, ids and names.
        label_bytes: Their size.
        tokens: Prompt tokens that were given as numbers.
        messages: How many messages or inputs there are.
        images: How many images there are.
        files: How many PDFs there are.
        media_bytes: The encoded size of both.
        cache_lifetimes: Each `ttl` that is forwarded, such as `1h`.
        dropped: The paths of what was dropped, in order.
    """

    def __init__(self, route: Route) -> None:
        self.route = route
        self.texts: list[str] = []
        self.extras: list[object] = []
        self.added_tools: list[Json] = []
        self.labels: list[str] = []
        self.text_bytes = self.label_bytes = self.tokens = 0
        self.messages = self.images = self.files = self.media_bytes = 0
        self.cache_lifetimes: set[str] = set()
        self.dropped: dict[str, None] = {}

    def drop(self, path: str) -> object:
        """Records that a request field was dropped, and returns the `DROP` sentinel."""
        self.dropped[path] = None
        return DROP

    def rebuild(self, value: object, schema: "Schema", path: str = "") -> Json:
        """Returns an object with only the fields that the schema allows.

        Raises:
            ApiError: A rule refuses a field.
        """
        if type(value) is not dict:
            raise expected(path, "an object")
        prefix, result = f"{path}." if path else "", {}
        for name, given in value.items():
            rule = schema.get(name)
            if rule is None or given is None:
                self.drop(prefix + name[:_SHOWN_CHARACTERS])
            elif (rebuilt := rule(self, given, prefix + name)) is not DROP:
                result[name] = rebuilt
                if name in CACHE_OPTIONS and type(ttl := as_object(rebuilt).get("ttl")) is str:
                    self.cache_lifetimes.add(ttl.lower())
        return result

    def add_image(self, data: object, path: str, *, prefix: str = "data:image/") -> str:
        """Counts an image that is embedded in the request.

        Raises:
            ApiError: The route takes no images, or the server would have to fetch this one.
        """
        if not self.route.image_tokens:
            raise unsupported_content(path, "This model does not accept images. Remove them.")
        if type(data) is not str or not data.startswith(prefix):
            raise unsupported_content(path, "Send images in the request, encoded as base64.")
        self.images += 1
        self.media_bytes += len(data)
        return data

    def add_pdf(self, data: object, path: str) -> str:
        """Counts a PDF that is embedded in the request, as a data URL or as plain base64.

        Raises:
            ApiError: The route takes no PDFs, or this is something else.
        """
        if not (self.route.image_tokens and self.route.file_tokens):
            raise unsupported_content(path, "This model does not accept PDFs. Send their text.")
        if type(data) is not str or not _PDF.match(data):
            raise unsupported_content(path, SEND_PDF)
        self.files += 1
        self.media_bytes += len(data)
        return data


Rule: TypeAlias = Callable[[RequestBuilder, Any, str], object]
Schema: TypeAlias = Mapping[str, Rule]


def expected(path: str, what: str) -> ApiError:
    return invalid_request(path, f"Invalid {path}. Expected {what}.")


def unsupported(path: str, remedy: str) -> ApiError:
    """Returns the error for an unsupported field that cannot be dropped without changing the
    request's cost or meaning.
    """
    return invalid_request(path, f"{path} is not supported. {remedy}", "unsupported_parameter")


def unsupported_content(path: str, remedy: str) -> ApiError:
    """Returns the error for content whose maximum token count the gateway cannot determine."""
    return invalid_request(path, f"Unsupported content in {path}. {remedy}", "unsupported_content")


def text(builder: RequestBuilder, value: object, path: str) -> str:
    """Validates a string field that the model reads, and counts it as prompt text."""
    if type(value) is not str:
        raise expected(path, "a string")
    builder.texts.append(value)
    builder.text_bytes += utf8_size(value)
    return value


def label(builder: RequestBuilder, value: object, path: str) -> str:
    """Validates a field that holds a role, an ID or a name."""
    if type(value) is not str:
        raise expected(path, "a string")
    builder.labels.append(value)
    builder.label_bytes += len(value)
    return value


def extra(builder: RequestBuilder, value: object, _: str) -> object:
    """Accepts any JSON value that a chat template may add to the prompt, and records it for token
    counting.
    """
    if value:
        builder.extras.append(value)
    return value


def option(_: RequestBuilder, value: object, __: str) -> object:
    """Accepts a request setting that is not part of the prompt. Its size affects the hold but not
    the charge.
    """
    return value


def template_option(builder: RequestBuilder, value: object, path: str) -> object:
    """Accepts a request setting that model servers pass to the chat template. A long value is
    counted as part of the prompt.
    """
    return value if len(dumps(value)) <= _SHORT_OPTION_BYTES else extra(builder, value, path)


def tag(_: RequestBuilder, value: object, __: str) -> object:
    """Accepts a `type` field, which `tagged` has already validated."""
    return value


def ignored(*_: object) -> object:
    """Omits a field from the forwarded request, because the API class handles that field
    separately.
    """
    return DROP


def options(names: str) -> dict[str, Rule]:
    """Returns a schema that applies the `option` rule to each field name in a space-separated
    list.
    """
    return dict.fromkeys(names.split(), option)


def refuse(remedy: str, *harmless: object) -> Rule:
    """Returns a field rule that drops the field if its value is harmless, and rejects the request
    otherwise.
    """

    def rule(builder: RequestBuilder, value: object, path: str) -> object:
        if value not in harmless:
            raise unsupported(path, remedy)
        return builder.drop(path)

    return rule


def nested(schema: Schema) -> Rule:
    return lambda builder, value, path: builder.rebuild(value, schema, path)


def array(item: Rule) -> Rule:
    def rule(builder: RequestBuilder, value: object, path: str) -> object:
        if type(value) is not list:
            raise expected(path, "an array")
        path += "[]"
        return [rebuilt for each in value if (rebuilt := item(builder, each, path)) is not DROP]

    return rule


def text_or(other: Rule, as_text: Rule = text) -> Rule:
    """Returns a field rule that accepts a string, and passes any other value to the rule
    `other`.
    """
    return lambda builder, value, path: (as_text if type(value) is str else other)(
        builder, value, path
    )


def added_tool(tool: Rule) -> Rule:
    """Returns the rule for a tool that is defined within the conversation."""

    def rule(builder: RequestBuilder, value: object, path: str) -> object:
        rebuilt = tool(builder, value, path)
        if type(rebuilt) is dict:
            builder.added_tools.append(rebuilt)
        return rebuilt

    return rule


def requiring(name: str, inner: Rule) -> Rule:
    """Returns a rule that drops a whole object if `inner` has dropped its field `name`."""

    def rule(builder: RequestBuilder, value: object, path: str) -> object:
        rebuilt = inner(builder, value, path)
        return DROP if name in as_object(value) and name not in as_object(rebuilt) else rebuilt

    return rule


@dataclass(frozen=True, slots=True)
class Admission:
    """Forwards the unknown types that a route's `fields` list after `prefix`.

    `tool` is the rule for any `tools` in such an object. All else counts as part of the prompt.
    """

    prefix: str
    tool: Rule

    def allows(self, route: Route, value: Json, kind: str) -> bool:
        is_listed = self.prefix + kind in route.fields
        return is_listed and can_admit(kind) and value.get("execution") in (None, "client")

    def rebuild(self, builder: RequestBuilder, value: Json, path: str) -> Json:
        rest = {name: each for name, each in value.items() if name != "tools"}
        _refuse_references(rest, path)
        extra(builder, rest, path)
        if "tools" not in value:
            return rest
        rule = array(self.tool) if type(value["tools"]) is list else self._wrapped_tools
        return rest | builder.rebuild({"tools": value["tools"]}, {"tools": rule}, path)

    def _wrapped_tools(self, builder: RequestBuilder, value: object, path: str) -> object:
        """Keeps only the allowed tools of a structure such as `{"add": [{"definition": ...}]}`."""
        if type(value) is list:
            return array(self._wrapped_tools)(builder, value, path) or DROP
        if type(value) is not dict or not value:
            return builder.drop(path)
        if "type" in value or "name" in value:
            return self.tool(builder, value, path)
        schema = dict.fromkeys(_TOOL_WRAPPERS, self._wrapped_tools)
        return builder.rebuild(value, schema, path) or DROP


def _refuse_references(value: object, path: str) -> None:
    """Refuses files, unchecked tools and a server's state at any depth of an admitted object."""
    if type(value) is list:
        for each in value:
            _refuse_references(each, path)
    for name, each in as_object(value).items():
        is_refused_type = name == "type" and (
            each in _MEDIA_SOURCES or is_never_admitted(str(each))
        )
        if (
            is_refused_type
            or (name in _REFERENCES and each)
            or (name == "tool" and "type" in as_object(each))
            or (name, each) == ("execution", "server")
        ):
            what = str(each)[:_SHOWN_CHARACTERS] if is_refused_type else name
            raise unsupported_content(path, f"This type can only carry text. Remove {what!r}.")
        if name not in {"arguments", "properties"}:  # the client's own names
            _refuse_references(each, path)


def tagged(
    schemas: Mapping[str, Schema],
    otherwise: Rule,
    default: str = "",
    admission: Admission | None = None,
) -> Rule:
    """Returns a field rule that validates an object with the schema that its `type` selects.

    Args:
        schemas: By type, without the field `type`.
        otherwise: Gets the type of any other object, and drops or refuses it.
        default: The type of an object that has none.
        admission: Takes the place of `otherwise` for the types that the route admits.
    """
    with_tags = {name: {"type": tag, **schema} for name, schema in schemas.items()}

    def rule(builder: RequestBuilder, value: object, path: str) -> object:
        kind = value.get("type") if type(value) is dict else ""
        kind = default if kind is None else kind
        if type(kind) is not str or not kind:
            raise expected(path, "an object with a type")
        if kind in with_tags:
            return builder.rebuild(value, with_tags[kind], path)
        if admission and admission.allows(builder.route, as_object(value), kind):
            return admission.rebuild(builder, as_object(value), path)
        return otherwise(builder, kind[:_SHOWN_CHARACTERS], path)

    return rule


def refuse_part(_: RequestBuilder, kind: str, path: str) -> object:
    """Refuses a content part of an unknown type."""
    raise unsupported_content(
        path, f"The type {kind!r} is not supported. Send text, images or PDFs."
    )


def refuse_item(_: RequestBuilder, kind: str, path: str) -> object:
    """Refuses an unknown type in a place where a route could admit it."""
    remedy = f"The type {kind!r} is not supported. Send text, images, PDFs and tool calls."
    raise unsupported_content(path, remedy + admission_advice(ITEMS, kind))


def refuse_file(_: RequestBuilder, __: object, path: str) -> object:
    """Refuses a file that the server would have to fetch or look up."""
    raise unsupported_content(path, SEND_PDF)


def drop_type(builder: RequestBuilder, kind: str, path: str) -> object:
    """Drops an item of an unknown type, such as a tool that the server would run."""
    return builder.drop(f"{path}.{kind}")


def conversation(item: Rule) -> Rule:
    """Returns a field rule that accepts a non-empty array of messages."""
    rebuild = array(item)

    def rule(builder: RequestBuilder, value: object, path: str) -> object:
        if type(value) is not list or not value:
            raise expected(path, "an array with at least one item")
        builder.messages += len(value)
        return rebuild(builder, value, path)

    return rule


def _admitted_field(builder: RequestBuilder, value: object, path: str) -> object:
    _refuse_references({path.removeprefix(MESSAGES): value}, path)
    return extra(builder, value, path)


def message(schema: Schema) -> Rule:
    """Returns a field rule that accepts a message object, which must have a role.

    A route's `fields` can add fields to the schema, but cannot replace its rules.
    """

    def rule(builder: RequestBuilder, value: object, path: str) -> object:
        if type(value) is not dict or type(value.get("role")) is not str:
            raise expected(path, "an object with a role")
        if listed := builder.route.fields:
            names = (each.removeprefix(MESSAGES) for each in listed if each.startswith(MESSAGES))
            return builder.rebuild(value, {**dict.fromkeys(names, _admitted_field), **schema}, path)
        return builder.rebuild(value, schema, path)

    return rule


def inputs(builder: RequestBuilder, value: Any, path: str) -> object:  # noqa: ANN401 - any JSON
    """Validates and counts an input field: a string, an array of token IDs, or an array of
    either.
    """
    is_single = type(value) is not list or (value and type(value[0]) is int)
    for each in [value] if is_single else value or [None]:
        if type(each) is list and each and set(map(type, each)) == {int}:
            builder.tokens += len(each)
        elif type(each) is str:
            text(builder, each, path)
        else:
            raise expected(path, "a string, an array of tokens, or an array of these")
        builder.messages += 1
    return value


def integer(fields: Json, name: str, maximum: int | None = None) -> int | None:
    """Returns a positive integer field; None if it is missing.

    Raises:
        ApiError: It has another value.
    """
    value = fields.get(name)
    if type(value) is float and value.is_integer():
        value = int(value)
    if value is None or (type(value) is int and 1 <= value <= (maximum or value)):
        return value
    raise expected(name, f"an integer from 1 to {maximum}" if maximum else "a positive integer")


def boolean(fields: Json, name: str) -> bool:
    """Returns a boolean field; False if it is missing.

    Raises:
        ApiError: It has another value.
    """
    value = fields.get(name)
    if value is not None and type(value) is not bool:
        raise expected(name, "true or false")
    return bool(value)
