"""Groups of a client's methods, such as `client.accounts` with `client.accounts.open(…)`.

A group is a class in `tallystick.resources`. Clients have an attribute for each:

    accounts = Group(Accounts)

Some attributes are methods, too: `client.cards(owner=…)` lists what `client.cards.publish(…)` made.
"""

import inspect
from collections.abc import Awaitable, Callable
from functools import wraps
from typing import TYPE_CHECKING, Concatenate, Generic, ParamSpec, Protocol, TypeVar, cast

if TYPE_CHECKING:
    from tallystick.base.connection import Connection

_Kind = TypeVar("_Kind")
_P = ParamSpec("_P")
_T = TypeVar("_T")


class HasGroups(Protocol):
    """A client: `ClientCore` fills its groups."""

    _own: dict[str, object]


class Group(Generic[_Kind]):
    """An attribute of a client that has methods of its own."""

    def __init__(
        self, kind: Callable[..., _Kind], twin: "Callable[[Connection], object] | None" = None
    ) -> None:
        """Makes nothing yet.

        Args:
            kind: The group's class.
            twin: Of a blocking group the asynchronous one that does its work.
        """
        self._kind = kind
        self._twin = twin
        self.name = ""
        # What help(), inspect and mocks find on the client's class.
        self._shown: object = kind
        if "__call__" in vars(kind):
            self._shown = grouped(vars(kind)["__call__"])
            methods = {name: each for name, each in vars(kind).items() if name[0] != "_"}
            vars(self._shown).update(methods)

    def __set_name__(self, owner: type, name: str) -> None:
        """Learns its name."""
        self.name = name

    def __get__(self, client: object, owner: type | None = None) -> _Kind:
        """Gives type checkers the group's type; at run time each client holds its own group."""
        return cast("_Kind", self._shown)

    def make(self, connection: "Connection") -> _Kind:
        """Returns the group of one client."""
        return self._kind(connection if self._twin is None else self._twin(connection))

    def is_of(self, client: object) -> bool:
        """Whether the client has this group under its name, and not a method of its subclass."""
        return getattr(type(client), self.name) is self._shown


def grouped(
    method: Callable[Concatenate[_Kind, _P], _T],
) -> Callable[Concatenate[HasGroups, _P], _T]:
    """Makes a method of the client that calls one of the group named like the method's class."""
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

    # Frameworks and mocks ask whether a method is a coroutine function.
    return cast("Callable[Concatenate[HasGroups, _P], _T]", awaiting)


def groups_of(client: type) -> "dict[str, Group[object]]":
    """Returns the groups that a class of clients defines, and readies it for `help()` and mocks."""
    groups = {name: each for name, each in vars(client).items() if isinstance(each, Group)}
    for name in groups:
        setattr(client, name, getattr(client, name))  # a class or a function, as of any other class
    name_methods(client)
    return groups


def replaced_methods(client: type) -> list[tuple[str, str, str]]:
    """Finds what a subclass has in the place of clients' methods that call one of a group.

    Returns:
        The names of the group, of its method, and of the client's.
    """
    return [
        (*each.of_group, name)
        for base in client.__mro__
        for name, each in vars(base).items()
        if inspect.isfunction(each) and hasattr(each, "of_group")
        if getattr(client, name) is not each
    ]


def name_methods(owner: type) -> None:
    """Names wrapped methods as their class does, for `help()`."""
    for name, method in vars(owner).items():
        if inspect.isfunction(method) and hasattr(method, "__wrapped__"):
            method.__name__, method.__qualname__ = name, f"{owner.__qualname__}.{name}"
