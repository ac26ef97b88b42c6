"""Counts separately billed tool calls, such as web searches, in API responses.

Providers bill searches and code containers per call or session, in addition to tokens. Each kind of
output item is known to be free, counted here, or rejected.

| API | counted |
|---|---|
| OpenAI responses | web searches, file searches and code containers |
| OpenAI chat | nothing: a search that shows only as citations is rejected |
| Anthropic | nothing: searches are in `usage`; code execution is billed by time and rejected |
| Gemini | searches and map lookups, from `billedToolCalls` or else `groundingMetadata` |

Sources: the types of openai-python, anthropic-sdk-python and google-genai; Google's price page.
"""

import re
from collections.abc import Iterator
from typing import Final

from tallystick.prices.adapters.base import Counts, consistent_count
from tallystick.prices.errors import UsageReason
from tallystick.prices.meters import Meter

CONTAINER_NOTE: Final = (
    "each container that ran code is counted as a new session, but the provider bills a "
    "container reused from an earlier response only once"
)
SEARCH_NOTE: Final = (
    "every search is counted; the provider's free daily quota is not taken into account"
)

# Output items that cost nothing beyond their tokens, including client-side and third-party (MCP)
# tools.
_FREE_ITEMS: Final = frozenset(
    {
        "",
        "additional_tools",
        "apply_patch_call",
        "apply_patch_call_output",
        "clock_call",
        "clock_call_output",
        "compaction",
        "computer_call",
        "computer_call_output",
        "configuration_update",
        "current_time_reminder",
        "custom_tool_call",
        "custom_tool_call_output",
        "function_call",
        "function_call_output",
        "local_shell_call",
        "local_shell_call_output",
        "mcp_approval_request",
        "mcp_approval_response",
        "mcp_call",
        "mcp_list_tools",
        "message",
        "program",
        "program_output",
        "reasoning",
        "reasoning_deadline",
        "shell_call_output",
        "tool_search_call",
        "tool_search_output",
    }
)
_FREE_ACTIONS: Final = frozenset({"open_page", "find_in_page", "find"})
# Models that search the web for every response, such as gpt-4o-search-preview.
_SEARCHING: Final = re.compile(r"-search-(?:preview|api)")
_TOOLS: Final = {"GOOGLE_SEARCH": Meter.WEB_SEARCH, "GOOGLE_MAPS": Meter.MAPS_SEARCH}
# The redirect URL of links that a Gemini model found by searching.
_CITES_A_SEARCH: Final = "vertexaisearch.cloud.google.com/grounding-api-redirect"
_ANTHROPIC_FREE: Final = ("web_search", "web_fetch", "tool_search", "advisor")


def count_responses_tools(body: Counts) -> dict[Meter, int]:
    """Counts the billable tool calls in an OpenAI Responses API response.

    Raises:
        UsageRefused: An output item has an unknown type (UNREAD).
    """
    searches = files = 0
    containers: set[str] = set()
    for item in body.items("output"):
        kind = item.text("type")
        if kind == "web_search_call":
            searches += _is_search(item.part("action"))
        elif kind == "file_search_call":
            files += 1
        elif kind == "code_interpreter_call" and item.text("container_id"):
            containers.add(item.text("container_id"))
        elif kind == "shell_call" and item.part("environment").text("type") == "local":
            continue
        elif kind not in _FREE_ITEMS:
            item.refuse(UsageReason.UNREAD, "type", f"{item.where('type')}={kind!r}")
    return {
        Meter.WEB_SEARCH: _billable_searches(body, searches),
        Meter.FILE_SEARCH: files,
        Meter.CODE_SESSION: len(containers),
    }


def _is_search(action: Counts) -> bool:
    """Returns whether a web search action is billed as a search.

    Opening a page that a search already found is free.
    """
    kind = action.text("type")
    if kind not in {"", "search"} | _FREE_ACTIONS:
        action.refuse(UsageReason.UNREAD, "type", f"{action.where('type')}={kind!r}")
    return kind not in _FREE_ACTIONS


def _billable_searches(body: Counts, seen: int) -> int:
    """Returns the provider's own count of billed searches if present, or else the number `seen` in
    the response.
    """
    billed = body.part("tool_usage").part("web_search").count("num_requests")
    return seen if billed is None else billed


def count_chat_searches(body: Counts, usage: Counts, details: Counts) -> dict[Meter, int]:
    """Counts the web searches in a Chat Completions response.

    Raises:
        UsageRefused: The response used search or tools but has no count for them (UNREAD).
    """
    tools = usage.with_nulls_absent().nested("server_tool_use")
    given = details.with_nulls_absent()
    searches = consistent_count((tools, "web_search_requests"), (given, "web_search_requests"))
    if _SEARCHING.search(body.text("model")) and not searches:
        body.refuse(
            UsageReason.UNREAD, "model", f"{body.text('model')} searches the web for every response"
        )
    for choice in body.items("choices"):
        message = choice.part("message")
        cited = [each.text("type") for each in message.items("annotations")]
        if "url_citation" in cited and not searches:
            message.refuse(UsageReason.UNREAD, "annotations")
        if any(message.items("executed_tools")):
            message.refuse(UsageReason.UNREAD, "executed_tools")
    return {Meter.WEB_SEARCH: searches}


def count_anthropic_searches(body: Counts, usage: Counts) -> dict[Meter, int]:
    """Counts the web searches in an Anthropic message.

    Raises:
        UsageRefused: The message ran code, which is billed by time, or searched without reporting a
            count (UNREAD).
    """
    tools = usage.nested("server_tool_use")
    tools.optional("web_fetch_requests")  # billed only for the fetched tokens
    tools.optional("tool_search_requests")
    searches = tools.count("web_search_requests")
    for block in body.items("content"):
        name = block.text("name")
        if block.text("type") != "server_tool_use":
            continue
        is_counted = searches is not None or name != "web_search"
        if not is_counted or not name.startswith(_ANTHROPIC_FREE):
            block.refuse(UsageReason.UNREAD, "name", f"{block.where('name')}={name!r}")
    return {Meter.WEB_SEARCH: searches or 0}


def count_gemini_grounding(
    body: Counts, usage: Counts, model: str, tool_tokens: int
) -> dict[Meter, int]:
    """Counts the Google Search and Maps grounding calls in a Gemini response.

    `billedToolCalls` takes precedence if present. Otherwise, models up to Gemini 2 are billed per
    response that searched, and later ones per query. Tokens from search results are free, but
    cannot be distinguished from those of other tools.

    Raises:
        UsageRefused: The cost of a search or lookup cannot be determined (UNREAD).
    """
    billed = _billed_calls(usage)
    queries: set[str] = set()
    maps = False
    for candidate in body.items("candidates"):
        found = candidate.part("groundingMetadata")
        chunks = list(found.items("groundingChunks"))
        has_maps = any(each.has_value("maps") for each in chunks) or found.has_value(
            "googleMapsWidgetContextToken"
        )
        if not has_maps or any(each.has_value("web") for each in chunks):
            queries.update(found.texts("webSearchQueries"))
        maps = maps or has_maps
        for key in ("imageSearchQueries", "retrievalQueries"):
            if found.texts(key):
                found.refuse(UsageReason.UNREAD, key)
    if not queries and not maps and not billed:
        if any(_CITES_A_SEARCH in each for each in _texts(body)):
            body.refuse(UsageReason.UNREAD, "candidates", "candidates: a search without a count")
        return {}
    generation = model.rpartition("/")[2].removeprefix("gemini-")[:1]
    if tool_tokens or not (billed or generation.isdigit()):
        body.refuse(UsageReason.UNREAD, "candidates", "candidates: groundingMetadata")
        return {}
    if billed:
        return billed
    by_answer = generation in {"1", "2"}
    searches = min(len(queries), 1) if by_answer else len(queries)
    return {Meter.WEB_SEARCH: searches, Meter.MAPS_SEARCH: int(maps)}


def _billed_calls(usage: Counts) -> dict[Meter, int]:
    found: dict[Meter, int] = {}
    for each in usage.objects("billedToolCalls"):
        tool = each.text("tool").rpartition(".")[2].upper()
        count = each.optional("successfulToolCallCount")
        if tool in _TOOLS:
            found[_TOOLS[tool]] = found.get(_TOOLS[tool], 0) + count
        elif count:
            each.refuse(UsageReason.UNREAD, "tool", f"{each.where('tool')}={tool!r}")
    return found


def _texts(body: Counts) -> Iterator[str]:
    for candidate in body.items("candidates"):
        for part in candidate.part("content").items("parts"):
            yield part.text("text")
