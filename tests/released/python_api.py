"""Lists the public Python names with their signatures, and checks them against this process.

A key is `python module:Name.member`. Its value is a signature, `extends module:Base` for a class,
`= value` for a member of an enum, or empty.
"""

import ast
import dis
import enum
import inspect
from collections.abc import Iterable, Iterator
from functools import cache, cached_property
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace

from tests.released import scope

Entries = Iterator[tuple[str, str]]
_ATTRIBUTE = object()  # stands for an attribute that only instances have


def entries() -> Entries:
    """Describes each object once, at its first public path. Other paths are listed by name."""
    paths = list(_public_paths())
    first: dict[int, str] = {}
    for path, value in paths:
        first.setdefault(id(value), path)
    for path, value in paths:
        is_described = first[id(value)] == path and _is_ours(value)
        if is_described and inspect.isclass(value):
            yield from _class_entries(path, value, first)
        else:
            yield f"python {path}", signature(value) if is_described else ""


def _public_paths() -> Iterator[tuple[str, object]]:
    for module in sorted(scope.PUBLIC | scope.WITH_PUBLIC_NAMES):
        loaded = _import(module)
        for name in _defined(module, getattr(loaded, "__all__", ())):
            path, value = f"{module}:{name}", getattr(loaded, name)
            if module in scope.PUBLIC or scope.matches(path, scope.PUBLIC_NAMES):
                yield path, value
                if inspect.isclass(value) and value.__module__ in scope.DECLARED:
                    yield f"{value.__module__}:{value.__name__}", value


def _import(module: str) -> object:
    if module.endswith(".litellm_hook"):  # LiteLLM is not installed: only the names are checked
        return SimpleNamespace(**dict.fromkeys(_defined(module), _ATTRIBUTE))
    return import_module(module)


def _defined(module: str, exported: Iterable[str] = ()) -> list[str]:
    names = set(exported)
    for node in ast.parse(Path(find_spec(module).origin).read_text(encoding="utf-8")).body:
        targets = node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", node)]
        names |= {getattr(each, "id", getattr(each, "name", "_")) for each in targets}
    return sorted(name for name in names if not name.startswith("_") and name != "log")


def _is_ours(value: object) -> bool:
    return str(getattr(value, "__module__", "")).startswith("tallystick")


def _class_entries(path: str, cls: type, public: dict[int, str]) -> Entries:
    bases = [base for base in cls.__mro__[1:] if id(base) in public and _is_ours(base)]
    direct = [base for base in bases if not any(base in other.__mro__[1:] for other in bases)]
    yield f"python {path}", " ".join(f"extends {public[id(base)]}" for base in direct)
    if issubclass(cls, enum.Enum):
        for name, member in cls.__members__.items():
            yield f"python {path}.{name}", f"= {_literal(member.value)}"
    inherited = {each for base in bases for each in base.__mro__}
    own = [each for each in cls.__mro__ if _is_ours(each) and each not in inherited]
    names = {name for each in own for name in (*vars(each), *_instance_attributes(each))}
    is_made_by_sdk = scope.matches(cls.__name__, scope.NO_CONSTRUCTOR) or any(
        each.__module__ == "tallystick.resources.base" for each in cls.__mro__
    )
    if "__init__" in names and not is_made_by_sdk:
        yield f"python {path}.__init__", signature(cls.__init__)
    for name in sorted(name for name in names if name[0] != "_" or name == "__call__"):
        member = getattr(cls, name, _ATTRIBUTE)
        if not isinstance(member, enum.Enum):
            yield f"python {path}.{name}", signature(member)
        if inspect.isclass(member) and path.endswith("Client"):  # a group: `client.accounts`
            methods = (each for each in vars(member) if each[0] != "_")
            yield from ((f"python {path}.{name}.{each}", "") for each in methods)


@cache
def _instance_attributes(cls: type) -> set[str]:
    code = getattr(vars(cls).get("__init__"), "__code__", None)
    steps = () if code is None else dis.get_instructions(code)
    stored = {step.argval for step in steps if step.opname == "STORE_ATTR"}
    return stored | set(inspect.get_annotations(cls))


def signature(value: object) -> str:
    """Returns a function's signature without types: `async (self, amount, *, final=False)`."""
    is_function = inspect.isroutine(value) or hasattr(value, "__wrapped__")
    if not is_function or isinstance(value, cached_property):
        return ""
    try:
        found = inspect.signature(value)
    except ValueError:  # a builtin
        return ""
    parameters = [
        each.replace(annotation=each.empty, default=_default(each))
        for each in found.parameters.values()
    ]
    returns_awaitable = "Awaitable[" in str(found.return_annotation)
    prefix = "async " if returns_awaitable or inspect.iscoroutinefunction(value) else ""
    return prefix + str(found.replace(parameters=parameters, return_annotation=found.empty))


def _default(parameter: inspect.Parameter) -> object:
    if parameter.default is parameter.empty:
        return parameter.empty
    is_newest_version = parameter.name == "rules_version"  # grows with each version of the rules
    return _Source("..." if is_newest_version else _literal(parameter.default))


class _Source(str):
    __slots__ = ()
    __repr__ = str.__str__


def _literal(value: object) -> str:
    """Source code for a simple value. Sentences are left out, because they may be reworded."""
    value = value.value if isinstance(value, enum.Enum) else value
    is_simple = value is None or type(value) in {bool, int, float, str}
    return repr(value) if is_simple and " " not in str(value) else "..."


def problem(path: str, released: str) -> str:
    """Returns why a program that uses the released name would break, or an empty string."""
    try:
        value = _look_up(path)
    except (ImportError, AttributeError):
        return "is missing"
    if released.startswith("extends"):
        lost = [base for base in released.split()[1::2] if not issubclass(value, _look_up(base))]
        return f"no longer extends {lost}" if lost else ""
    if released.startswith("="):
        current = f"= {_literal(value)}"
        return "" if current == released else f"was {released}, is {current}"
    if not released or accepts(current := signature(value), released):
        return ""
    return f"was {released}, is {current or 'not a function'}"


def _look_up(path: str) -> object:
    module, _, names = path.partition(":")
    value = _import(module)
    for name in names.split("."):
        if hasattr(value, name) or not inspect.isclass(value):
            value = getattr(value, name)
        elif any(name in _instance_attributes(each) for each in value.__mro__):
            value = _ATTRIBUTE
        else:
            raise AttributeError(name)
    return value


def accepts(current: str, released: str) -> bool:
    """Whether every call that fits the released signature means the same with the current one."""
    if current == released or not current:
        return bool(current)
    (offered, required), (was_offered, was_required) = _calls(current), _calls(released)
    return was_offered <= offered and required <= was_required


def _calls(text: str) -> tuple[set[str], set[str]]:
    """Returns the ways to pass arguments, with their defaults, and the required parameters."""
    (function,) = ast.parse(text.replace("(", "def f(", 1) + ": ...").body
    args = function.args
    positional = args.posonlyargs + args.args
    defaults = [None] * (len(positional) - len(args.defaults)) + args.defaults + args.kw_defaults
    offered = {type(function).__name__, args.vararg and "*", args.kwarg and "**"} - {None}
    required = set()
    for place, (each, default) in enumerate(
        zip(positional + args.kwonlyargs, defaults, strict=True)
    ):
        offered.add(each.arg)
        if place < len(positional):
            offered.add(f"{place}: {each.arg}")
        if default is None:
            required.add(each.arg)
        else:
            offered.add(f"{each.arg}={ast.unparse(default)}")
    return offered, required
