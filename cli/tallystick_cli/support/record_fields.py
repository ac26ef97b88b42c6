"""Converts record fields to JSON data and to `--raw` text."""

from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Annotated, Any, Final, TypeAlias

import typer

from tallystick.texts.escaping import TEXT_SUFFIX
from tallystick_ledger.results import Effect

RawOption: TypeAlias = Annotated[
    bool, typer.Option("--raw", help="Print every field, with raw IDs and amounts in minor units.")
]

# Record fields that can exceed 2^53, in addition to nanosecond times.
_WIDE: Final = frozenset(
    {
        "amount",
        "maximum",
        "additional",
        "cumulative",
        "deposit",
        "limit",
        "price",
        "above",
        "cap",
        "cap_each",
        "ceiling",
        "debt_limit",
        "maximum_debit",
        "beyond",
        "reference",
        "delivered",
    }
)


def effect_json(effect: Effect) -> dict[str, Any]:
    return {"cause": effect.cause.name} | record_json(effect)


def record_json(record: object) -> dict[str, Any]:
    if not is_dataclass(record) or isinstance(record, type):
        return {}
    names = (each.name for each in fields(record) if each.name != "cause")
    return _json_fields({name: getattr(record, name) for name in names})


def _json_fields(values: dict[str, Any]) -> dict[str, Any]:
    """Converts values to JSON data, adding a string copy of each integer field that can exceed
    2^53.
    """
    made: dict[str, Any] = {}
    for name, value in values.items():
        made[name] = _json_value(value)
        if name.endswith("_ns") or name in _WIDE:
            made[f"{name}{TEXT_SUFFIX}"] = str(value)
    return made


def _json_value(value: object) -> object:
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, int) and not isinstance(value, bool):
        return str(value) if value > 2**53 else value
    if is_dataclass(value):  # nested terms or usage
        return record_json(value)
    if isinstance(value, tuple):
        return [_json_value(each) for each in value]
    return value


def format_fields(fields: dict[str, Any]) -> str:
    """Formats fields as `name=value` pairs, omitting zero and empty values."""
    return "  ".join(
        f"{name}={value}"
        for name, value in fields.items()
        if _is_non_default(value) and not name.endswith(TEXT_SUFFIX)
    )


def _is_non_default(value: object) -> bool:
    if isinstance(value, str):
        return bool(value.strip("0"))
    return value not in (0, False, None)
