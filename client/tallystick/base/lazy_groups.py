"""Imports the blocking client's method groups on first use, so that a script starts quickly.

The import runs on the caller's thread, and never on the SDK's event loop. `AsyncClient` imports all
of its groups at once, because their first use is on an event loop.
"""

import inspect
import os
import pkgutil
import threading
from collections.abc import Callable
from types import FunctionType
from typing import Final, Self, cast

from tallystick.base.blocking_calls import Blocking, blocking, iterates
from tallystick.base.client_base import ClientCore
from tallystick.base.connection import Connection
from tallystick.base.method_groups import Group, as_defined, grouped

# Python's import locks can deadlock when one thread imports a package and another its submodule.
# Each process has its own lock, because nobody would release one that was held during a fork.
_LOCKS: Final[dict[int, "threading.RLock"]] = {}


def wrappers_of(kind: type) -> dict[str, Callable[..., object]]:
    """Returns the function that makes each public method of an async group blocking."""
    methods = vars(as_defined(kind))
    names = [name for name in methods if name == "__call__" or not name.startswith("_")]
    return {x: blocking if inspect.iscoroutinefunction(methods[x]) else iterates for x in names}


class LazyGroup:
    """A descriptor for a blocking method group.

    `async_class` is the async class, as `module:name`. The blocking class is derived from it,
    unless `handwritten` names one.
    """

    def __init__(self, async_class: str, handwritten: str = "") -> None:
        self._async_class, self._handwritten = async_class, handwritten
        self.class_name = f"Blocking{async_class.partition(':')[2]}"
        self._loaded: Group[object] | None = None

    def __set_name__(self, owner: type, name: str) -> None:
        self._module, self._name = owner.__module__, name

    def __get__(self, client: ClientCore | None, owner: type | None = None) -> object:
        group = self.load()
        if client is None or not hasattr(client, "_own"):
            return group.__get__(client, owner)
        own = client._own[self._name]  # noqa: SLF001 - this is a part of the client
        if group.is_of(client):
            vars(client).setdefault(self._name, own)
        return own

    @property  # type: ignore[misc]  # nothing assigns it
    def __class__(self) -> type:
        """Presents a callable group as a method, so that `mock.create_autospec` omits `self`."""
        is_callable = self._loaded and "__call__" in vars(self._loaded.kind)
        return FunctionType if is_callable else LazyGroup

    def load(self) -> Group[object]:
        return self._loaded or self._import()

    def _import(self) -> Group[object]:
        with _LOCKS.setdefault(os.getpid(), threading.RLock()):
            if self._loaded is None:
                async_class = pkgutil.resolve_name(self._async_class)
                group = Group[object](self._blocking_class(async_class), async_class)
                group.name = self._name
                self._loaded = group
            return self._loaded

    def _blocking_class(self, async_class: type) -> type:
        if self._handwritten:
            return cast("type", pkgutil.resolve_name(self._handwritten))
        methods = vars(as_defined(async_class))
        body = {name: wrap(methods[name]) for name, wrap in wrappers_of(async_class).items()}
        body |= {"__module__": self._module, "__doc__": f"`client.{self._name}` of a `Client`."}
        return type(self.class_name, (Blocking,), body)


class LazyAlias:
    """A legacy method name, which replaces itself with the method on first use."""

    def __init__(self, group: str, method: str) -> None:
        self._group, self._method = group, method

    def __set_name__(self, owner: "type[WithLazyGroups]", name: str) -> None:
        self._owner, self._name = owner, name

    def __get__(self, client: object, owner: type | None = None) -> object:
        kind = lazy_groups_of(self._owner)[self._group].load().kind
        alias = grouped(getattr(as_defined(kind), self._method))
        alias.__name__, alias.__qualname__ = self._name, f"{self._owner.__qualname__}.{self._name}"
        setattr(self._owner, self._name, alias)
        return alias.__get__(client, owner)


class _BoundGroups(dict[str, object]):
    """One client's groups by name, each created on first use."""

    def __init__(self, client: type, connection: Connection) -> None:
        self._client, self._connection = client, connection

    def __missing__(self, name: str) -> object:
        group = lazy_groups_of(self._client)[name].load()
        return self.setdefault(name, group.make(self._connection))


class WithLazyGroups(ClientCore):
    """The base class of a client that declares each group as a `LazyGroup`."""

    def _bind_connection(self, connection: Connection) -> Self:
        super()._bind_connection(connection)
        self._own = _BoundGroups(type(self), connection)
        return self


def lazy_groups_of(client: type) -> dict[str, LazyGroup]:
    """Returns a client class's groups by name, including those that it overrides."""
    members = (each for base in client.__mro__ for each in vars(base).copy().items())
    return {name: each for name, each in members if type(each) is LazyGroup}


def find_blocking_class(client: type, name: str) -> object:
    """Returns a class such as `BlockingAccounts`, as an attribute of the client's module."""
    for group in lazy_groups_of(client).values():
        if group.class_name == name:
            return group.load().kind
    raise AttributeError(f"module {client.__module__!r} has no attribute {name!r}")
