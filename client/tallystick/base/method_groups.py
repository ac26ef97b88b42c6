"""Exposes method groups, such as `client.accounts`, as client attributes.

A group is a class in `tallystick.resources`, declared on the client like this:

    accounts = Group(Accounts)

Some groups are also callable: `client.cards(owner=…)` lists rate cards.
"""

import inspect
from collections.abc import Awaitable, Callable
from functools import wraps
from types import SimpleNamespace
from typing import TYPE_CHECKING, ClassVar, Concatenate, Generic, ParamSpec, Protocol, TypeVar, cast

if TYPE_CHECKING:
    from tallystick.base.connection import Connection

_Kind = TypeVar("_Kind")
_P = ParamSpec("_P")
_T = TypeVar("_T")


class HasGroups(Protocol):
    _own: dict[str, object]


class RemembersMethods:
    """Keeps each subclass's attributes for `as_defined`."""

    _as_defined: ClassVar[SimpleNamespace]

    def __init_subclass__(cls, **more: object) -> None:
        super().__init_subclass__(**more)
        cls._as_defined = SimpleNamespace(**vars(cls))


def as_defined(kind: _T) -> _T:
    """Returns a class's original methods. A wrapper made on first use must not keep a mock."""
    return cast("_T", vars(kind)["_as_defined"])


class Group(Generic[_Kind]):
    """A descriptor that declares a method group on a client class."""

    def __init__(
        self,
        kind: Callable[..., _Kind],
        async_class: "Callable[[Connection], object] | None" = None,
    ) -> None:
        """Declares a method group. A blocking group passes the async group that it wraps as
        `async_class`.
        """
        self._kind = kind
        self._async_class = async_class
        self.name = ""
        # The class attribute that help(), inspect and mocks see.
        self._shown: object = kind
        if "__call__" in vars(kind):
            self._shown = grouped(vars(kind)["__call__"])
            methods = {name: each for name, each in vars(kind).items() if name[0] != "_"}
            vars(self._shown).update(methods)

    @property
    def kind(self) -> Callable[..., _Kind]:
        return self._kind

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name

    def __get__(self, client: object, owner: type | None = None) -> _Kind:
        """Returns a placeholder that represents the method group on the client class, for
        introspection.
        """
        return cast("_Kind", self._shown)

    def make(self, connection: "Connection") -> _Kind:
        return self._kind(
            connection if self._async_class is None else self._async_class(connection)
        )

    def is_of(self, client: object) -> bool:
        """Whether the client's class has this method group and has not overridden it."""
        return getattr(type(client), self.name) is self._shown


def grouped(
    method: Callable[Concatenate[_Kind, _P], _T],
) -> Callable[Concatenate[HasGroups, _P], _T]:
    """Returns a client method that calls `method` on its method group, such as
    `client.payments`.
    """
    group = method.__qualname__.partition(".")[0].removeprefix("Blocking").lower()

    @wraps(method)
    def call(client: HasGroups, /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        own = client._own[group]  # noqa: SLF001 - the attribute may be a subclass's method
        return method(cast("_Kind", own), *args, **kwargs)

    vars(call)["of_group"] = group, method.__name__
    if not inspect.iscoroutinefunction(method):
        return call

    @wraps(call)
    async def awaiting(client: HasGroups, /, *args: _P.args, **kwargs: _P.kwargs) -> object:
        return await cast("Awaitable[object]", call(client, *args, **kwargs))

    # Frameworks and mocks check whether a method is a coroutine function.
    return cast("Callable[Concatenate[HasGroups, _P], _T]", awaiting)


def prepare_groups(client: type) -> "dict[str, Group[object]]":
    """Prepares a client class's method groups and returns them by name."""
    groups = {name: each for name, each in vars(client).items() if isinstance(each, Group)}
    for name in groups:
        # replace the descriptor with a plain class or function
        setattr(client, name, getattr(client, name))
    set_method_names(client)
    return groups


def replaced_methods(client: type) -> list[tuple[str, str, str]]:
    """Returns `(group, method, alias)` for each legacy method alias that a subclass overrides."""
    return [
        (*each.of_group, name)
        for base in client.__mro__
        for name, each in vars(base).items()
        if inspect.isfunction(each) and hasattr(each, "of_group")
        if getattr(client, name) is not each
    ]


def set_method_names(owner: type) -> None:
    for name, method in vars(owner).items():
        if inspect.isfunction(method) and hasattr(method, "__wrapped__"):
            method.__name__, method.__qualname__ = name, f"{owner.__qualname__}.{name}"
