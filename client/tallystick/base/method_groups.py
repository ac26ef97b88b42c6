"""Exposes method groups, such as `client.accounts`, as client attributes.

A group is a class in `tallystick.resources`, declared on the client like this:

    accounts = Group(Accounts)

Some groups are also callable: `client.cards(owner=…)` lists rate cards.
"""

from collections.abc import Callable
from types import SimpleNamespace
from typing import ClassVar, Generic, TypeVar, cast

_Kind = TypeVar("_Kind")
_T = TypeVar("_T")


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
    """Declares a client's attribute that holds a method group, which is created on first use.

    On the client's class, the attribute is the group's class, so that `help` and mocks find it.
    """

    def __init__(self, kind: Callable[..., _Kind]) -> None:
        self.kind = kind

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, client: object, owner: type | None = None) -> _Kind:
        if client is None:
            return cast("_Kind", self.kind)
        attributes = vars(client)
        group: _Kind = attributes.setdefault(self._name, self.kind(attributes["_connection"]))
        return group


def groups_of(client: type) -> dict[str, type]:
    """Returns the classes of the groups that an async client's class declares, by attribute."""
    declared = vars(client).items()
    return {name: getattr(client, name) for name, each in declared if isinstance(each, Group)}
