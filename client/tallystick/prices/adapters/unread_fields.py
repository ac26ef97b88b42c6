"""Looks through a body for anything that changes the price and was not read.

An adapter reads the fields that it knows. Every other field of a usage object is a refusal, unless
its value says "nothing" (0, false, an empty text, null) or the field is known to cost nothing. The
same holds for fields beside the usage object whose names speak of usage, tiers or speed. So a new
kind of token, a new tier or a new fee is never billed as if it were not there.

The texts of an answer and the arguments of tool calls are its user's and are not looked at.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from tallystick.prices.adapters.base import Read
from tallystick.prices.errors import UsageReason, UsageRefused

# Names of top-level fields that speak of what was used, or of what changes its price.
_WATCHED: Final = re.compile(
    r"usage|tier|speed|traffic|billing|billed|surcharge|(?:^|[._])geo", re.IGNORECASE
)
# Usage objects deeper inside, such as those of guardrails in a trace.
_USAGE: Final = re.compile(r"(?:.*[a-z]U|.*_u|u)sage")
# What users and models wrote, and what a request asked for; no bill is in there.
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
# Fields that report and cost nothing: how long a server took (Groq, Azure), and what it charged
# itself (OpenRouter, xAI, DeepInfra, Pydantic's gateway).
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
_MAX_DEPTH: Final = 12  # deeper than any real answer; JSON can nest without end
_MAX_SHOWN: Final = 40


def check_all_read(body: Mapping[str, object], read: Read) -> None:
    """Makes sure that nothing is left in a body that could change its price.

    Args:
        body: The answer.
        read: What its adapter read.

    Raises:
        UsageRefused: UNREAD, with the first such field and its value.
    """
    for path, value in _left_over(body):
        if path not in read.paths and not read.is_free(path):
            shown = repr(value)[:_MAX_SHOWN]
            raise UsageRefused(UsageReason.UNREAD, f"{path}={shown}", _unread_part(path, read))


def _unread_part(path: str, read: Read) -> str:
    """The field, or the largest object around it of which nothing was read."""
    for end in (match.start() for match in _JOINT.finditer(path)):
        inside = (f"{path[:end]}.", f"{path[:end]}[")
        if not any(each.startswith(inside) for each in read.paths):
            return path[:end]
    return path


def _left_over(body: Mapping[str, object]) -> Iterator[tuple[str, object]]:
    for key, value in body.items():
        if _WATCHED.search(key) is not None:
            yield from _values(key, value)
        elif key not in _CONTENT:
            for path, usage in _usages(key, value):
                if usage != body.get("usage"):  # some servers say the same in two places
                    yield from _values(path, usage)


def _values(path: str, value: object, depth: int = 0) -> Iterator[tuple[str, object]]:
    """The values in an object that say something, with their paths."""
    if not value or path in _FREE:
        return
    if depth >= _MAX_DEPTH:
        yield path, value
    elif isinstance(value, Mapping):
        for key, each in value.items():
            yield from _values(f"{path}.{key}", each, depth + 1)
    elif isinstance(value, list):
        for place, each in enumerate(value):
            yield from _values(f"{path}[{place}]", each, depth + 1)
    else:
        yield path, value


def _usages(path: str, value: object, depth: int = 0) -> Iterator[tuple[str, object]]:
    """The usage objects inside a value, with their paths."""
    if depth >= _MAX_DEPTH:
        return
    if isinstance(value, Mapping):
        for key, each in value.items():
            if _USAGE.fullmatch(str(key)):
                yield f"{path}.{key}", each
            else:
                yield from _usages(f"{path}.{key}", each, depth + 1)
    elif isinstance(value, list):
        for place, each in enumerate(value):
            yield from _usages(f"{path}[{place}]", each, depth + 1)
