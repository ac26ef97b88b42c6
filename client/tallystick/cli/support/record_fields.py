"""Converts record fields to JSON data and to `--raw` text."""

from dataclasses import asdict, is_dataclass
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
        *("amount", "maximum", "additional", "cumulative", "deposit", "limit", "price", "above"),
        *("cap", "cap_each", "debt_limit", "maximum_debit", "beyond", "reference", "delivered"),
    }
)


def plain_effect(effect: Effect) -> dict[str, Any]:
    return {"cause": effect.cause.name} | plain_fields(effect)


def plain_fields(record: object) -> dict[str, Any]:
    if not is_dataclass(record) or isinstance(record, type):
        return {}
    return _fields({name: value for name, value in asdict(record).items() if name != "cause"})


def _fields(values: dict[str, Any]) -> dict[str, Any]:
    """Converts values to JSON, adding a string copy of fields that can exceed 2^53."""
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
    if isinstance(value, dict):  # nested terms or usage
        return _fields(value)
    if isinstance(value, tuple):
        return [_value(each) for each in value]
    return value


def text_of(fields: dict[str, Any]) -> str:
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
