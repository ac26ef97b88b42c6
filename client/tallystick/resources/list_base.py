"""The base class of method groups that list a principal's objects.

class Claims(Listing[ClaimRow], read=(ClaimRow, GET_CLAIMS, …), lists="the claims"):
"""

from collections.abc import Callable
from types import FunctionType, GenericAlias
from typing import Any, ClassVar, Generic, TypeVar

from google.protobuf.message import Message

from tallystick import limits
from tallystick.keys.keyfile import Signer
from tallystick.resources.base import Resource
from tallystick.texts.id_resolution import Party
from tallystick.transport.nodes import ReadMethod
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2

_Item = TypeVar("_Item")


class Listing(Resource, Generic[_Item]):
    """A method group that lists a principal's objects when called."""

    _read: ClassVar[tuple[type[Any], ReadMethod[Any], Callable[..., Message]]]

    def __init_subclass__(
        cls,
        *,
        read: tuple[type[Any], ReadMethod[Any], Callable[..., Message]],
        lists: str,
    ) -> None:
        """Gives the subclass its own `__call__`, with a docstring and return type for the objects
        that it lists.

        Args:
            read: The row type, the RPC that returns the rows, and its request type.
            lists: A description of the rows, which is inserted into the docstring.
        """
        cls._read, base = read, Listing.__call__
        call = FunctionType(base.__code__, base.__globals__, base.__name__)
        call.__module__, call.__qualname__ = cls.__module__, f"{cls.__qualname__}.__call__"
        call.__kwdefaults__, call.__defaults__ = base.__kwdefaults__, base.__defaults__
        call.__doc__ = (base.__doc__ or "").replace("the objects of a principal", lists, 1)
        call.__annotations__ = base.__annotations__ | {"return": GenericAlias(list, read[0])}
        setattr(cls, "__call__", call)  # noqa: B010 - type checkers know the inherited one
        super().__init_subclass__()

    async def __call__(
        self,
        principal: Party | None = None,
        *,
        stale: bool = False,
        at_least_sequence: int = 0,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[_Item]:
        """Lists the objects of a principal.

        Args:
            principal: Defaults to the signer's principal. Only AUDIT keys can list another's.
            stale: Whether to accept one node's possibly outdated response.
            at_least_sequence: Wait until the node has applied this sequence number.
            signer: Signs the request. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        whose = self._connection.principal_id(principal, signer)
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        asking = self._connection.read_context(signer, deadline_s, whose)
        kind, method, request = self._read
        (key, *_), size = kind.LAYOUT.fields, self._rows_per_page()

        def behind(last: object) -> Message:
            after = {} if last is None else {"after": getattr(last, key)}
            return request(principal=whose, limit=size, options=options, **after)

        return await self._connection.reader.pages(method, behind, kind, asking, size)

    def _rows_per_page(self) -> int:
        return limits.ROWS_PER_PAGE
