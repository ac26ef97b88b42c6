"""Rejects responses with unrecognised fields that could affect the price.

Any unread field of a usage object is rejected, unless it is empty (0, false, "" or null) or known
to be free. The same applies to top-level fields whose names mention usage, tiers or speed. A new
token type, tier or fee is therefore never silently left unbilled.

Generated text and tool call arguments are user content and are not inspected.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from tallystick.prices.adapters.base import FieldTracker
from tallystick.prices.errors import UsageReason, UsageRefused

# Top-level field names that suggest usage or something else that affects the price.
_WATCHED: Final = re.compile(
    r"usage|tier|speed|traffic|billing|billed|surcharge|(?:^|[._])geo", re.IGNORECASE
)
# Nested usage objects, such as those of guardrails in a trace.
_USAGE: Final = re.compile(r"(?:.*[a-z]U|.*_u|u)sage")
# User content, model output and request parameters, which carry no billing data.
_CONTENT: Final = frozenset(
    {
        "attributes",
        "candidates",
        "choices",
        "content",
        "data",
        "events",
        "input",
        "instructions",
        "links",
        "messages",
        "metadata",
        "output",
        "prompt",
        "resource",
        "segments",
        "text",
        "tools",
        "words",
    }
)
# Informational fields: server timings (Groq, Azure) and the server's own cost figures (OpenRouter,
# xAI, DeepInfra, Pydantic's gateway).
_FREE: Final = frozenset(
    f"{root}.{name}"
    for root in ("usage", "usageMetadata")
    for name in (
        "queue_time",
        "prompt_time",
        "completion_time",
        "total_time",
        "latency_checkpoint",
        "cost",
        "cost_details",
        "cost_in_usd_ticks",
        "cost_in_nano_usd",
        "estimated_cost",
        "pydantic_ai_gateway",
    )
)
_JOINT: Final = re.compile(r"[.\[]")
_MAX_DEPTH: Final = 12  # deeper than any real response; bounds recursion on hostile JSON
_MAX_SHOWN: Final = 40


def check_all_read(body: Mapping[str, object], read: FieldTracker) -> None:
    """Raises `UsageRefused` if a field that could affect the price was not read.

    The error has the reason UNREAD and names the first such field and its value.
    """
    for path, value in _unread_fields(body):
        if path not in read.paths and not read.is_free(path):
            shown = repr(value)[:_MAX_SHOWN]
            raise UsageRefused(UsageReason.UNREAD, f"{path}={shown}", _unread_prefix(path, read))


def _unread_prefix(path: str, read: FieldTracker) -> str:
    """Returns the shortest prefix of `path` under which no field was read."""
    for end in (match.start() for match in _JOINT.finditer(path)):
        inside = (f"{path[:end]}.", f"{path[:end]}[")
        if not any(each.startswith(inside) for each in read.paths):
            return path[:end]
    return path


def _unread_fields(body: Mapping[str, object]) -> Iterator[tuple[str, object]]:
    for key, value in body.items():
        if _WATCHED.search(key) is not None:
            yield from _leaf_values(key, value)
        elif key not in _CONTENT:
            for path, usage in _nested_usages(key, value):
                if usage != body.get("usage"):  # some servers repeat the usage object
                    yield from _leaf_values(path, usage)


def _leaf_values(path: str, value: object, depth: int = 0) -> Iterator[tuple[str, object]]:
    """Yields the path and value of each non-empty leaf under `value`."""
    if not value or path in _FREE:
        return
    if depth >= _MAX_DEPTH:
        yield path, value
    elif isinstance(value, Mapping):
        for key, each in value.items():
            yield from _leaf_values(f"{path}.{key}", each, depth + 1)
    elif isinstance(value, list):
        for place, each in enumerate(value):
            yield from _leaf_values(f"{path}[{place}]", each, depth + 1)
    else:
        yield path, value


def _nested_usages(path: str, value: object, depth: int = 0) -> Iterator[tuple[str, object]]:
    """Yields each nested usage object under `value`, with its path."""
    if depth >= _MAX_DEPTH:
        return
    if isinstance(value, Mapping):
        for key, each in value.items():
            if _USAGE.fullmatch(str(key)):
                yield f"{path}.{key}", each
            else:
                yield from _nested_usages(f"{path}.{key}", each, depth + 1)
    elif isinstance(value, list):
        for place, each in enumerate(value):
            yield from _nested_usages(f"{path}[{place}]", each, depth + 1)
