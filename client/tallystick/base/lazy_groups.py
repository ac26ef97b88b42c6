"""Imports the blocking client's method groups on first use, so that a script starts quickly.

The import runs on the caller's thread, and never on the SDK's event loop. `AsyncClient` imports all
of its groups at once, because their first use is on an event loop.
"""

import inspect
import os
import pkgutil
import threading
from collections.abc import Callable
from typing import Final, cast

from tallystick.base.blocking_calls import Blocking, blocking, iterates
from tallystick.base.method_groups import as_defined

# Python's import locks can deadlock when one thread imports a package and another its submodule.
# Each process has its own lock, because nobody would release one that was held during a fork.
_LOCKS: Final[dict[int, "threading.RLock"]] = {}


def wrappers_of(kind: type) -> dict[str, Callable[..., object]]:
    """Returns the function that makes each public method of an async group blocking."""
    methods = vars(as_defined(kind))
    names = [name for name in methods if name == "__call__" or not name.startswith("_")]
    return {x: blocking if inspect.iscoroutinefunction(methods[x]) else iterates for x in names}


class LazyGroup:
    """Declares a blocking method group, as `Group` declares an async one.

    `async_class` is the async class, as `module:name`. The blocking class is derived from it,
    unless `handwritten` names one.
    """

    def __init__(self, async_class: str, handwritten: str = "") -> None:
        self._async_class, self._handwritten = async_class, handwritten
        self._classes: tuple[type, type] | None = None

    def __set_name__(self, owner: type, name: str) -> None:
        self._module, self._name = owner.__module__, name

    def __get__(self, client: object, owner: type | None = None) -> object:
        blocking_class, async_class = self._classes or self._import()
        if client is None:
            return blocking_class
        attributes = vars(client)
        group = blocking_class(async_class(attributes["_connection"]))
        return attributes.setdefault(self._name, group)

    def _import(self) -> tuple[type, type]:
        with _LOCKS.setdefault(os.getpid(), threading.RLock()):
            if self._classes is None:
                async_class = pkgutil.resolve_name(self._async_class)
                self._classes = self._blocking_class(async_class), async_class
            return self._classes

    def _blocking_class(self, async_class: type) -> type:
        if self._handwritten:
            return cast("type", pkgutil.resolve_name(self._handwritten))
        methods = vars(as_defined(async_class))
        body = {name: wrap(methods[name]) for name, wrap in wrappers_of(async_class).items()}
        body |= {"__module__": self._module, "__doc__": f"`client.{self._name}` of a `Client`."}
        return type(f"Blocking{async_class.__name__}", (Blocking,), body)
