"""Lists commands, RPCs, messages, settings, HTTP routes and metrics, and checks them.

The value of an entry is a list of words, such as the flags of a command. A word that starts with
`!` is a requirement. A later version may add other words, and may drop requirements.
"""

import ast
import enum
import pkgutil
import re
import typing
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib.util import find_spec
from inspect import signature
from pathlib import Path
from unittest.mock import Mock

import typer
from pydantic import BaseModel

SETTINGS = {
    "profile": "tallystick.profile:Profile",
    "node": "tallystick_node.config:NodeConfig",
    "gateway": "tallystick_gateway.settings:Settings",
    "bridge": "tallystick_bridge:Settings",
}
METRIC_PREFIXES = {
    "node": "tallystick_",
    "gateway": "tallystick_gateway_",
    "bridge": "tallystick_bridge_",
}
Entries = Iterator[tuple[str, str]]


def entries() -> Entries:
    """Returns all entries that can be read from the loaded code."""
    root = typer.main.get_command(pkgutil.resolve_name("tallystick.cli:app"))
    yield "command tallystick", _parameters(root)
    for name in sorted(root.commands):
        yield from _commands(name, root.resolve_command(typer.Context(root), [name])[1])
    for name in ("ledger", "peer"):
        file = pkgutil.resolve_name(f"tallystick_proto.v1.{name}_pb2:DESCRIPTOR")
        for service in file.services_by_name.values():
            yield from map(_rpc, service.methods)
        yield from _messages(file.message_types_by_name.values(), file.enum_types_by_name.values())
    for name, path in SETTINGS.items():
        if find_spec(re.split("[.:]", path)[0]) is not None:
            yield from _settings(name, pkgutil.resolve_name(path))
    yield from _routes()
    with suppress(ImportError, AttributeError):  # releases up to 0.4.0 have none
        yield from http_entries(pkgutil.resolve_name("tallystick_gateway.http.openapi:describe")())


def http_entries(document: dict) -> Entries:
    """Each operation's scope, parameters and JSON keys, with their types."""

    def words(schema: dict, at: str, seen: tuple[str, ...] = ()) -> Iterator[str]:
        if (name := schema.get("$ref", "").rpartition("/")[2]) and name not in seen:
            yield from words(document["components"]["schemas"][name], at, (*seen, name))
        if "type" in schema:
            yield f"{at}:{schema['type']}"
            yield from (f"{at}={each}" for each in schema.get("enum", ()))
        if at == "request":
            yield from (f"!{each}" for each in schema.get("required", ()))
        inner = [(x, at) for x in schema.get("anyOf", ())]
        inner += [(x, f"{at}.{key}") for key, x in schema.get("properties", {}).items()]
        inner += [(schema.get(x), f"{at}[]") for x in ("items", "additionalProperties")]
        for each, place in inner:
            yield from words(each, place, seen) if isinstance(each, dict) else ()

    for path, methods in document["paths"].items():
        for method, each in methods.items():
            found = {f"{x['in']}:{x['name']}" for x in each["parameters"]}
            found |= {f"scope:{x}" for x in each["security"][0].get("adminToken", ())}
            parts = {"request": each.get("requestBody", {}), "response": each["responses"]["200"]}
            for at, part in parts.items():
                for content in part.get("content", {}).values():
                    found |= {*words(content["schema"], at)}
            yield f"http {method.upper()} {path}", " ".join(sorted(found))


def _routes() -> Entries:
    """The gateway's route table with its methods, and the routes that the relayer adds."""
    table, methods = pkgutil.resolve_name("tallystick_gateway.http.routes:route_table"), {}
    for route in table(*(Mock() for _ in signature(table).parameters)):
        methods.setdefault(route.path, set()).update(route.methods)
    for path, each in sorted(methods.items()):
        yield f"route gateway {path}", " ".join(sorted(each))
    for node in _syntax("bridge"):
        if isinstance(node, ast.Call) and getattr(node.func, "attr", "") == "add_get":
            yield f"route bridge /{_text(node.args[0]).split('/')[1]}", ""


def _commands(name: str, command) -> Entries:
    yield f"command {name}", _parameters(command)
    for child, each in sorted(getattr(command, "commands", {}).items()):
        yield from _commands(f"{name} {child}", each)


def _parameters(command) -> str:
    """Words for a command: `arg1`, `--flag`, `--option=` and `--option=choice`."""
    words, position = set(), 0
    for each in command.params:
        if each.param_type_name == "argument":
            position += 1
            names = [f"arg{position}"]
            words |= {f"{names[0]}..."} if each.nargs == -1 else set()
        else:
            suffix = "" if each.is_flag else "="
            names = [name + suffix for name in (*each.opts, *each.secondary_opts)]
        words |= {*names, *(f"${name}" for name in [each.envvar] if name)}
        words |= {f"{names[0].rstrip('=')}={one}" for one in _choices(each)}
        if each.required:
            words.add("!" + "|".join(names))
    return " ".join(sorted(words))


def _choices(parameter) -> list[object]:
    hint = parameter.type_descriptor.annotation
    enums = [each for each in (hint, *typing.get_args(hint)) if isinstance(each, enum.EnumType)]
    return [member.value for each in enums for member in each]


def _rpc(rpc) -> tuple[str, str]:
    request = "stream:" * rpc.client_streaming + rpc.input_type.name
    response = "stream:" * rpc.server_streaming + rpc.output_type.name
    return f"rpc {rpc.full_name}", f"{request}->{response}"


def _messages(messages, enums) -> Entries:
    for each in enums:
        yield f"enum {each.full_name}", " ".join(f"{one.name}={one.number}" for one in each.values)
    for message in messages:
        yield f"message {message.full_name}", " ".join(map(_field, message.fields))
        yield from _messages(message.nested_types, message.enum_types)


def _field(field) -> str:
    named = field.message_type or field.enum_type
    kind = named.name if named else field.type  # a number of FieldDescriptor.TYPE_*
    return f"{field.name}={field.number}:{kind}{'[]' if field.is_repeated else ''}"


def _settings(name: str, model: type[BaseModel]) -> Entries:
    words = []
    for key, field in model.model_fields.items():
        alias = field.validation_alias or key
        keys = getattr(alias, "choices", [alias])
        words += [*keys, *(["!" + "|".join(keys)] if field.is_required() else [])]
        for table in (each for each in _models(field.annotation) if each is not model):
            yield from (each for key in keys for each in _settings(f"{name}.{key}", table))
    yield f"settings {name}", " ".join(sorted(words))


def _models(annotation: object) -> Iterator[type[BaseModel]]:
    if typing.get_origin(annotation) is None and hasattr(annotation, "model_fields"):
        yield annotation
    for each in typing.get_args(annotation):
        yield from _models(each)


def problem(current: str | None, released: str) -> str:
    """Returns why a user of the released entry would break, or an empty string."""
    if current is None:
        return "is missing"
    now, before = set(current.split()), set(released.split())
    lost = sorted(word for word in before - now if not word.startswith("!"))
    was_required = {name for word in before if word[0] == "!" for name in word[1:].split("|")}
    new = sorted(w for w in now if w[0] == "!" and was_required.isdisjoint(w[1:].split("|")))
    return f"has lost {lost}" if lost else f"now requires {new}" if new else ""


# Most metrics exist only in a running server. They are read from the source instead.


def metric_entries() -> Entries:
    for server, prefix in METRIC_PREFIXES.items():
        for name in sorted(set(_metric_names(server))):
            yield f"metric {server} {prefix}{name.removeprefix(prefix)}", ""


def _metric_names(server: str) -> Iterator[str]:
    for node in _syntax(server):
        if isinstance(node, ast.AnnAssign) and ast.unparse(node.target) == "GAUGES":
            yield from (key.value for key in node.value.keys)
        if isinstance(node, ast.Call) and len(node.args) > 1:
            function = ast.unparse(node.func)
            name = _text(node.args[0]) + ("_seconds" if function == "phase" else "")
            is_metric = re.fullmatch(r"Counter|[Gg]auge|Histogram|phase|.*metrics\.watch", function)
            if is_metric and re.fullmatch(r"[a-z]\w*[a-z]", name) and "__" not in name:
                yield name


def _text(node: ast.expr) -> str:
    """The literal parts of a string or f-string."""
    parts = node.values if isinstance(node, ast.JoinedStr) else [node]
    return "".join(str(each.value) for each in parts if isinstance(each, ast.Constant))


@cache
def _syntax(server: str) -> list[ast.AST]:
    spec = find_spec(f"tallystick_{server}")
    files = sorted(Path(spec.origin).parent.rglob("*.py")) if spec else []
    return [node for path in files for node in ast.walk(ast.parse(path.read_text()))]


@cache
def _strings(server: str) -> set[str]:
    constants = (node.value for node in _syntax(server) if isinstance(node, ast.Constant))
    return {each for each in constants if isinstance(each, str)}


def metric_problem(server: str, name: str) -> str:
    """Checks that the server's source has the metric, with or without its prefix."""
    short = name.removeprefix(METRIC_PREFIXES[server])
    spellings = {name, short, short.removesuffix("_seconds")}
    return "is missing" if spellings.isdisjoint(_strings(server)) else ""
