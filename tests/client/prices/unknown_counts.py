"""Adds counts that no adapter knows to a response."""

import copy
from collections.abc import Iterator
from typing import Any

import pytest

from tallystick.prices import UsageRefused, read_usage

Body = dict[str, Any]
# Fields in which a server reports its own cost.
FREE = ("cost_details", "pydantic_ai_gateway")


def _objects(value: object, path: str = "") -> Iterator[tuple[str, Body]]:
    """All objects in a value, with their paths."""
    if isinstance(value, dict):
        yield path, value
        for key, each in value.items():
            yield from _objects(each, f"{path}.{key}" if path else key)
    elif isinstance(value, list):
        for place, each in enumerate(value):
            yield from _objects(each, f"{path}[{place}]")


def plant_new_counts(chosen: list[Body]) -> int:
    """Adds an unknown count to each object in turn, expects a rejection, and returns how often."""
    planted = 0
    for original in chosen:
        try:
            read_usage(original)
        except UsageRefused:
            continue
        objects = [where for where, _ in _objects(original) if where.startswith("usage")]
        places = [where for where in objects if not where.endswith(FREE)]
        for where in places:
            body = copy.deepcopy(original)
            dict(_objects(body))[where]["novel_tokens"] = 7
            with pytest.raises(UsageRefused) as caught:
                read_usage(body)
            assert f"{where}.novel_tokens" in str(caught.value)
            assert read_usage(body, free=[caught.value.field]) == read_usage(original)
            planted += 1
    return planted
