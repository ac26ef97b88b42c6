"""Restores dataclasses from the pickles of earlier releases, which lack the newer fields."""

from dataclasses import MISSING, fields
from typing import Any, TypeAlias

_State: TypeAlias = list[Any] | tuple[None, dict[str, Any]]


def restore_with_defaults(instance: Any, state: _State) -> None:  # noqa: ANN401 - any dataclass
    """Serves as the `__setstate__` of a dataclass with slots. A missing field gets its default.

    The state of a frozen class is a list of its fields' values, so new fields must come last.
    """
    names = [each.name for each in fields(instance)]
    values = dict(zip(names, state, strict=False)) if isinstance(state, list) else state[1]
    for each in fields(instance):
        default = each.default if each.default_factory is MISSING else each.default_factory()
        object.__setattr__(instance, each.name, values.get(each.name, default))
