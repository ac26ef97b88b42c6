"""Formats the fields of records and effects for `--json` and `--raw`."""

from dataclasses import asdict, is_dataclass
from enum import Enum
from typing import Annotated, Any, Final, TypeAlias

import typer

from tallystick.texts.escaping import TEXT_SUFFIX
from tallystick_ledger.results import Effect

RawOption: TypeAlias = Annotated[
    bool, typer.Option("--raw", help="Print every field, with ids and smallest steps.")
]

# Fields of records that can exceed 2^53, besides times in nanoseconds.
_WIDE: Final = frozenset(
    {
        *("amount", "maximum", "additional", "cumulative", "deposit", "limit", "price", "above"),
        *("cap", "cap_each", "debt_limit", "maximum_debit", "beyond", "reference", "delivered"),
    }
)


def plain_effect(effect: Effect) -> dict[str, Any]:
    """Returns an effect for JSON."""
    return {"cause": effect.cause.name} | plain_fields(effect)


def plain_fields(record: object) -> dict[str, Any]:
    """Returns a record's fields for JSON."""
    if not is_dataclass(record) or isinstance(record, type):
        return {}
    return _fields({name: value for name, value in asdict(record).items() if name != "cause"})


def _fields(values: dict[str, Any]) -> dict[str, Any]:
    """Plain values; beside each number that can exceed 2^53 its digits as text."""
    made: dict[str, Any] = {}
    for name, value in values.items():
        made[name] = _value(value)
        if name.endswith("_ns") or name in _WIDE:
            made[f"{name}{TEXT_SUFFIX}"] = str(value)
    return made


def _value(value: object) -> object:
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, int) and not isinstance(value, bool):
        return str(value) if value > 2**53 else value
    if isinstance(value, dict):  # terms or a usage
        return _fields(value)
    if isinstance(value, tuple):
        return [_value(each) for each in value]
    return value


def text_of(fields: dict[str, Any]) -> str:
    """Returns fields for people, those that say nothing left out: none, zero, an id for none."""
    return "  ".join(
        f"{name}={value}"
        for name, value in fields.items()
        if _says_something(value) and not name.endswith(TEXT_SUFFIX)
    )


def _says_something(value: object) -> bool:
    if isinstance(value, str):
        return bool(value.strip("0"))
    return value not in (0, False, None)
