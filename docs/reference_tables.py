"""The tables of settings, errors and metrics, which `generate.py` writes.

A setting is described under `Attributes:` in its class's docstring, a metric by its help text, and
an exception by its docstring. A missing description raises `UndescribedError`.
"""

import inspect
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import MISSING, fields
from functools import partial
from typing import Any, Final, Literal, get_args, get_origin

from prometheus_client import CollectorRegistry
from pydantic import BaseModel, Field, create_model
from pydantic.fields import FieldInfo

import tallystick
from tallystick.errors.base import BY_CODE
from tallystick.limits import MAX_PROFILE_TIMEOUT_S
from tallystick.profile import Profile
from tallystick_bridge import metrics as relayer_metrics
from tallystick_bridge.settings import Settings as RelayerSettings
from tallystick_console import errors as console_errors
from tallystick_gateway import metrics as gateway_metrics
from tallystick_gateway.problems import error_codes
from tallystick_gateway.problems import errors as gateway_errors
from tallystick_gateway.settings import Console, Settings
from tallystick_ledger.codes import Code
from tallystick_node import metrics as node_metrics
from tallystick_node.config import NodeConfig
from tallystick_node.fatal_errors import ExitCode

_ATTRIBUTE: Final = re.compile(r"^    (\w+): (.+(?:\n {8}.+)*)", re.MULTILINE)
_SET_BY_LOADER: Final = frozenset({"directory", "file"})
_BOUNDS: Final = {"gt": "above", "ge": "at least", "le": "at most"}


class UndescribedError(Exception):
    """A setting, error or metric has no description in the code."""


def attributes(documented: type) -> dict[str, str]:
    """Returns the descriptions that a class's docstring lists, by name."""
    listed = _ATTRIBUTE.findall(inspect.getdoc(documented) or "")
    return {name: " ".join(text.split()) for name, text in listed}


def _table(headings: tuple[str, ...], rows: Iterable[tuple[object, ...]]) -> Iterator[str]:
    """Yields a table whose last column is a description, with a blank line on each side."""
    yield f"\n| {' | '.join(headings)} |\n{'|---' * len(headings)}|\n"
    for row in rows:
        if not row[-1]:
            raise UndescribedError(f"{row[0]} has no description. Add one in the code.")
        yield f"| {' | '.join(map(str, row))} |\n"
    yield "\n"


def _summary(documented: type) -> str:
    """Returns the first paragraph of a class's own docstring."""
    return " ".join((documented.__doc__ or "").partition("\n\n")[0].split())


def _leaf_types(annotation: object) -> Iterator[object]:
    """Yields the types inside unions and containers."""
    if get_origin(annotation) in {None, Literal}:
        yield annotation
    else:
        for each in get_args(annotation):
            yield from _leaf_types(each)


def _section(field: FieldInfo) -> type[BaseModel] | None:
    for each in _leaf_types(field.annotation):
        if inspect.isclass(each) and issubclass(each, BaseModel):
            return each
    return None


def _default(field: FieldInfo) -> str:
    if field.is_required():
        return "required"
    value = field.get_default(call_default_factory=True)
    if value in (None, {}) or _section(field):
        return ""
    return f"`{json.dumps(value, default=str)}`"


def _allowed(field: FieldInfo) -> str:
    """Returns a setting's choices or numeric bounds."""
    if _section(field):
        return "a section"
    choices = [f"`{value}`" for each in _leaf_types(field.annotation) for value in get_args(each)]
    # A union can have bounds on one of its members.
    members = [x for each in get_args(field.annotation) for x in getattr(each, "__metadata__", ())]
    constraints = [x for each in (field, *members) for x in getattr(each, "metadata", ())]
    bounds = [
        f"{words} {round(getattr(constraint, name), 3):,}"
        for constraint in constraints
        for name, words in _BOUNDS.items()
        if hasattr(constraint, name)
    ]
    return ", ".join(choices + bounds)


def settings(model: type[BaseModel], prefix: str = "") -> Iterator[str]:
    """Yields the table of a file's or a section's settings, and then those of its sections."""
    texts = attributes(model)
    rows = [
        (f"`{field.alias or name}`", _default(field), _allowed(field), texts.get(name))
        for name, field in model.model_fields.items()
        if prefix or name not in _SET_BY_LOADER
    ]
    yield from _table(("Setting", "Default", "Values", "Meaning"), rows)
    for name, field in model.model_fields.items():
        section = _section(field)
        if section is None or section in {model, Console}:  # the console has its own heading
            continue
        container = get_origin(field.annotation)
        path = prefix + name
        if container is dict:
            path += ".ID" if int in get_args(field.annotation) else ".NAME"
        header = f"[[{path}]]" if container is tuple else f"[{path}]"
        yield f"### `{header}`\n\n{_summary(section)}\n"
        yield from settings(section, f"{path}.")


def metrics(registry: CollectorRegistry) -> Iterator[str]:
    """Yields the table of a registry's metrics, under the names that Prometheus sees."""
    rows = []
    # A metric without samples shows its labels only on its collector.
    for collector in vars(registry)["_collector_to_names"]:
        for family in collector.collect():
            name = f"{family.name}_total" if family.type == "counter" else family.name
            labels = vars(collector).get("_labelnames") or vars(family).get("_labelnames", ())
            listed = ", ".join(f"`{label}`" for label in labels)
            rows.append((f"`{name}`", family.type, listed, family.documentation))
    return _table(("Metric", "Type", "Labels", "Meaning"), rows)


def _node_metrics() -> Iterator[str]:
    node = node_metrics.NodeMetrics()
    for name in node_metrics.GAUGES:
        node.register_gauge(name, lambda: 0)
    for name in node_metrics.COUNTERS:
        node.register_counter(name)
    return metrics(node.registry)


def _gateway_metrics() -> Iterator[str]:
    gateway = gateway_metrics.Metrics()
    for name in gateway_metrics.GAUGES:
        gateway.gauge(name, lambda: 0)
    return metrics(gateway.registry)


def _http_errors(errors: Mapping[tuple[int, str], str]) -> Iterator[str]:
    rows = [(f"`{code}`", status, text) for (status, code), text in errors.items()]
    return _table(("Code", "Status", "Meaning"), rows)


def _ledger_errors() -> Iterator[str]:
    """The advice is part of the table, because a gRPC client sees only the code."""
    rows = [
        (f"`{code.name}`", _exceptions(code), code.meaning, code.advice)
        for code in Code
        if code is not Code.OK
    ]
    return _table(("Code", "Exception and its bases", "Meaning", "What to do"), rows)


def _exceptions(code: Code) -> str:
    bases = BY_CODE[code].__mro__ if code in BY_CODE else ()
    roots = {*tallystick.Refused.__mro__, tallystick.RecordRefused}
    kinds = [each for each in bases if each not in roots]
    return ", ".join(f"`{each.__name__}`" for each in kinds)


def _exception_codes() -> Iterator[str]:
    names = [getattr(tallystick, name) for name in tallystick.__all__]
    names += [*vars(gateway_errors).values(), *vars(console_errors).values()]
    rows = {
        (f"`{each.code}`", f"`{each.__name__}`", _summary(each))
        for each in names
        if inspect.isclass(each) and issubclass(each, tallystick.TallystickError)
        if "code" in vars(each) and each.code not in Code.__members__
    }
    return _table(("Code", "Exception", "Meaning"), sorted(rows))


def _return_reasons() -> Iterator[str]:
    rows = [(f"`{reason.name}`", reason.text) for reason in tallystick.ReturnReason]
    return _table(("Reason", "Meaning"), rows)


def _exit_codes() -> Iterator[str]:
    texts = attributes(ExitCode)
    return _table(("Exit code", "Meaning"), [(code, texts.get(code.name)) for code in ExitCode])


def _client_settings() -> Iterator[str]:
    """Describes `Profile` as a pydantic model, like the other settings."""
    described: dict[str, Any] = {}
    for each in fields(Profile):
        bounds = {"gt": 0, "le": MAX_PROFILE_TIMEOUT_S} if each.type is float else {}
        default = ... if each.default is MISSING else each.default
        described[each.name] = each.type, Field(default, **bounds)  # type: ignore[call-overload]
    return settings(create_model("Profile", __doc__=inspect.getdoc(Profile), **described))


TABLES: Final[Mapping[str, Callable[[], Iterator[str]]]] = {
    "client settings": _client_settings,
    "node settings": partial(settings, NodeConfig),
    "gateway settings": partial(settings, Settings),
    "console settings": partial(settings, Console, "console."),
    "relayer settings": partial(settings, RelayerSettings),
    "node metrics": _node_metrics,
    "gateway metrics": _gateway_metrics,
    "relayer metrics": lambda: metrics(relayer_metrics.Metrics().registry),
    "gateway errors": partial(_http_errors, error_codes.CALL_ERRORS),
    "admin errors": partial(_http_errors, error_codes.ADMIN_ERRORS),
    "ledger errors": _ledger_errors,
    "exception codes": _exception_codes,
    "return reasons": _return_reasons,
    "exit codes": _exit_codes,
}
