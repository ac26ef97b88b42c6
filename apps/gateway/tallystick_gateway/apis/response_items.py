"""The items and tools of a request to the Responses API.

What the client runs is forwarded. Tools can also be defined within items, and pass the same rule
there, so that no tool of the server gets through.
"""

from typing import Final

from tallystick_gateway.apis import request_allowlist
from tallystick_gateway.apis.chat import CUSTOM_TOOL, FILE, FUNCTION
from tallystick_gateway.apis.json_codec import as_object
from tallystick_gateway.apis.request_allowlist import (
    Admission,
    RequestBuilder,
    Schema,
    array,
    extra,
    label,
    nested,
    option,
    tagged,
    text,
)
from tallystick_gateway.settings.admitted_types import ITEMS, TOOLS

SEND_ALL: Final = (
    "This gateway does not store responses. Send the whole conversation, with store: false."
)


def _other_item(builder: RequestBuilder, kind: str, path: str) -> object:
    if kind == "item_reference":
        raise request_allowlist.unsupported(f"{path}.item_reference", SEND_ALL)
    if kind.endswith("_call"):  # the record of a server-side tool
        return request_allowlist.drop_type(builder, kind, path)
    return request_allowlist.refuse_item(builder, kind, path)


def _only_empty(builder: RequestBuilder, value: object, path: str) -> object:
    """Keeps `annotations` or `logprobs` only if empty, because strict model servers require these
    fields in output text.
    """
    return value if value == [] else builder.drop(path)


def client_tool(builder: RequestBuilder, value: object, path: str) -> object:
    """Rebuilds a tool, but drops a shell or a tool search that the server would run."""
    tool = as_object(value)
    is_local = as_object(tool.get("environment")).get("type") in (None, "local")
    is_hosted_search = tool.get("type") == "tool_search" and tool.get("execution") != "client"
    if is_hosted_search or (tool.get("type") == "shell" and not is_local):
        return request_allowlist.drop_type(builder, tool["type"], path)
    return _TOOL(builder, value, path)


_ADDED_TOOL: Final = request_allowlist.added_tool(client_tool)
_ADMITTED_ITEMS: Final = Admission(ITEMS, _ADDED_TOOL)
_ADMITTED_TOOLS: Final = Admission(TOOLS, client_tool)
_TOOL_REFERENCE: Final = tagged(
    {
        kind: {"name": label, "namespace": label}
        for kind in (
            *("function", "custom", "namespace", "apply_patch", "computer"),
            *("computer_use_preview", "local_shell", "shell", "tool_search"),
        )
    },
    request_allowlist.drop_type,
    admission=_ADMITTED_TOOLS,
)


def _tool_update(builder: RequestBuilder, value: object, path: str) -> object:
    schema = {"definition": _ADDED_TOOL, "reference": _TOOL_REFERENCE}
    return builder.rebuild(value, schema, path) or request_allowlist.DROP


_CACHING: Final = request_allowlist.options("prompt_cache_breakpoint")
_IMAGE: Final[Schema] = {
    "image_url": RequestBuilder.add_image,
    "detail": option,
    "file_id": request_allowlist.refuse("Send images in the request, encoded as base64."),
}
_CONTENT: Final = request_allowlist.text_or(
    array(
        tagged(
            {
                "input_text": {"text": text, **_CACHING},
                "output_text": {
                    "text": text,
                    **dict.fromkeys(("annotations", "logprobs"), _only_empty),
                },
                "text": {"text": text},
                "refusal": {"refusal": text},
                "input_image": {**_IMAGE, **_CACHING},
                "input_file": {**FILE, **_CACHING, "detail": option},
                "encrypted_content": {"encrypted_content": option},
            },
            request_allowlist.refuse_item,
            admission=_ADMITTED_ITEMS,
        )
    )
)
_REASONING_PARTS: Final = array(
    tagged(
        {kind: {"text": extra} for kind in ("summary_text", "reasoning_text", "text")},
        request_allowlist.refuse_item,
        admission=_ADMITTED_ITEMS,
    )
)
_ITEM_LABELS: Final[Schema] = dict.fromkeys(("id", "status"), option)
_CALL: Final[Schema] = {
    **_ITEM_LABELS,
    **dict.fromkeys(("call_id", "name", "namespace"), label),
    **request_allowlist.options("async encrypted_function_args"),
}
_TYPED_ITEM: Final = tagged(
    {
        "message": {**_ITEM_LABELS, "role": label, "phase": option, "content": _CONTENT},
        "reasoning": {
            **_ITEM_LABELS,
            "summary": _REASONING_PARTS,
            "content": _REASONING_PARTS,
            "encrypted_content": option,
        },
        "compaction": {**_ITEM_LABELS, "encrypted_content": option},
        "context_compaction": {**_ITEM_LABELS, "encrypted_content": option},
        "compaction_trigger": _ITEM_LABELS,
        "current_time_reminder": {**_ITEM_LABELS, "current_time": label},
        "agent_message": {**_ITEM_LABELS, "author": label, "recipient": label, "content": _CONTENT},
        "additional_tools": {**_ITEM_LABELS, "role": label, "tools": array(_ADDED_TOOL)},
        "configuration_update": {
            **_ITEM_LABELS,
            "reasoning": nested({"effort": option}),
            "text": extra,
            "tools": nested(
                {
                    "add": array(_tool_update),
                    "replace": array(_tool_update),
                    "remove": array(_TOOL_REFERENCE),
                }
            ),
        },
        "tool_search_call": {**_CALL, "execution": option, "arguments": extra},
        "tool_search_output": {**_CALL, "execution": option, "tools": array(_ADDED_TOOL)},
        "function_call": {**_CALL, "arguments": extra},
        "custom_tool_call": {**_CALL, "input": extra},
        "local_shell_call": {**_CALL, "action": extra},
        "shell_call": {**_CALL, "action": extra},
        "shell_call_output": {**_CALL, "output": extra, "max_output_length": option},
        "computer_call": {
            **_CALL,
            **dict.fromkeys(("action", "actions", "pending_safety_checks"), extra),
        },
        "computer_call_output": {
            **_CALL,
            "output": tagged({"computer_screenshot": _IMAGE}, request_allowlist.refuse_part),
            "acknowledged_safety_checks": extra,
        },
        "apply_patch_call": {**_CALL, "operation": extra},
        **{
            f"{tool}_call_output": {**_CALL, "output": _CONTENT}
            for tool in ("function", "custom_tool", "local_shell", "apply_patch")
        },
    },
    _other_item,
    default="message",
    admission=_ADMITTED_ITEMS,
)
_TOOL_OPTIONS: Final = request_allowlist.options("async defer_loading")
_FUNCTIONS: Final[dict[str, Schema]] = {
    "function": {**FUNCTION, **_TOOL_OPTIONS, "output_schema": extra},
    "custom": {**CUSTOM_TOOL, **_TOOL_OPTIONS},
}
_TOOL: Final = tagged(
    {
        **_FUNCTIONS,
        "local_shell": {},
        "apply_patch": {},
        "shell": {"environment": nested({"type": label, "skills": extra})},
        "tool_search": {"execution": option, "description": extra, "parameters": extra},
        "computer": {},
        "computer_use_preview": request_allowlist.options(
            "display_height display_width environment"
        ),
        "namespace": {
            **dict.fromkeys(("name", "description"), extra),
            "tools": array(
                tagged(_FUNCTIONS, request_allowlist.drop_type, admission=_ADMITTED_TOOLS)
            ),
        },
    },
    request_allowlist.drop_type,
    admission=_ADMITTED_TOOLS,
)


def input_item(builder: RequestBuilder, value: object, path: str) -> object:
    item = as_object(value)
    if item.get("type") in (None, "message") and type(item.get("role")) is not str:
        if item.keys() == {"id"}:
            return _other_item(builder, "item_reference", path)
        raise request_allowlist.expected(path, "an object with a role or a type")
    if item.get("type") in ("tool_search_call", "tool_search_output"):
        default = "client" if item.get("call_id") else "server"
        if (item.get("execution") or default) != "client":
            return request_allowlist.drop_type(builder, item["type"], path)
    if item and item.get("type") is None:  # llama.cpp requires it in the model's own messages
        value = {**item, "type": "message"}
    return _TYPED_ITEM(builder, value, path)
