"""Reassembles a streamed API response from its events.

Only some events have counts, and other events may hold details that affect the price:

| API | missing from the last event with counts |
|---|---|
| Anthropic | model, tier, speed and cache lifetimes, which are in `message_start` |
| OpenAI chat and compatible servers | search citations, which are in earlier chunks |
| Gemini | searches, which are in earlier chunks |
| OpenAI responses, Bedrock | nothing: one event has everything |
"""

from collections.abc import Iterable, Mapping
from typing import Final

Event = Mapping[str, object]
_COUNTS: Final = ("usage", "usageMetadata", "usage_metadata")


def join_events(events: Iterable[Event]) -> Mapping[str, object] | None:
    """Merges all events of a stream, in order, into one response that `read_usage` accepts.

    Returns None if no event has counts, the final event is missing, or the events belong to several
    responses.
    """
    listed = list(events)
    starts = [each.get("message") for each in listed if each.get("type") == "message_start"]
    if starts:
        return _merge_anthropic_events(starts[0], listed) if len(starts) == 1 else None
    found = [each for each in listed if has_counts(each)]
    lists = {key for each in listed for key in ("choices", "candidates") if _items(each, key)}
    if found and len(lists) == 1 and len({each.get("id") for each in found}) == 1:
        (key,) = lists
        return _merge_chunks(found[-1], listed, key)
    return found[0] if len(found) == 1 else None


def has_counts(event: Event) -> bool:
    response = event.get("response")
    places = (event, response if isinstance(response, Mapping) else {})
    return any(place.get(key) for place in places for key in _COUNTS)


def _merge_anthropic_events(start: object, events: list[Event]) -> Mapping[str, object] | None:
    """Merges the events of an Anthropic stream into one message."""
    ends = [each["usage"] for each in events if each.get("type") == "message_delta"]
    if not isinstance(start, Mapping) or not ends or not isinstance(ends[-1], Mapping):
        return None
    first = start.get("usage")
    last = {key: value for key, value in ends[-1].items() if value is not None}
    blocks = [each.get("content_block") for each in events if "content_block" in each]
    usage = {**(first if isinstance(first, Mapping) else {}), **last}
    return {**start, "content": blocks, "usage": usage}


def _merge_chunks(last: Event, events: list[Event], key: str) -> Mapping[str, object]:
    """Merges the chunks of a Chat Completions or Gemini stream into one response."""
    said = [item for each in events for item in _items(each, key)]
    if key == "choices":
        said = [{"message": item.get("delta")} for item in said]
    facts = {name: value for each in events for name, value in each.items() if value is not None}
    counts = {name: last[name] for name in _COUNTS if name in last}
    return {**facts, **counts, key: said}


def _items(event: Event, key: str) -> list[Event]:
    value = event.get(key)
    return [each for each in value if isinstance(each, Mapping)] if isinstance(value, list) else []
