"""`client.rows`: what the ledger keeps, row by row.

    async for quote in client.rows(QuoteRow): ...               # those of the signer's principal
    async for account in client.rows(AccountRow, unit=usd): ...  # of a unit, for its issuer
    models, regions = await client.rows.get(ListRow, [grant.models, grant.regions])

`tallystick_ledger.state_rows` has all kinds of rows, and docs/operations/security.md says who may read which.
Rows that a key may not read look as if they did not exist. Nodes of earlier releases cannot answer
these questions: `ProtocolError`.
"""

from collections.abc import AsyncGenerator, Sequence
from typing import TypeVar

from tallystick import limits
from tallystick.errors import InvalidArgument, ProtocolError
from tallystick.keys.keyfile import Signer
from tallystick.reading.pagination import Paged
from tallystick.resources.base import Resource
from tallystick.texts.named_ids import Party
from tallystick.transport.nodes import GET_ROWS
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import UnitId
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import Row, Table
from tallystick_proto.v1 import ledger_pb2

_Row = TypeVar("_Row", bound=Row)


class Rows(Resource):
    """Rows of the state, of all kinds."""

    def __call__(
        self,
        kind: type[_Row],
        principal: Party | None = None,
        *,
        unit: UnitId | str | None = None,
        stale: bool = False,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> AsyncGenerator[_Row, None]:
        """Iterates over the rows that concern a principal or belong to a unit, ordered by key.

        It requests a page when it needs one, and may miss what changes in the meantime.

        Args:
            kind: The type of the rows, such as `QuoteRow`.
            principal: Its id, 16 bytes; None for the signer's. Only AUDIT keys can name another.
            unit: Lists the accounts of this unit instead. The issuer sees all of them, but the
                amounts of its own only: the four columns of the others are 0.
            stale: Accept the answer of one node, which may be out of date.
            signer: Whose key signs the requests; None for the client's read key or signer.
            deadline_s: When to give up a request, seconds from its start.

        Raises:
            ConnectionFailed, AccessDenied: No node answered the question.
            ProtocolError: Likewise; or there is no such list.
        """
        of, whose = Table.UNIT, self._ids.unit(unit) if unit else b""
        if unit is None:
            of, whose = Table.PRINCIPAL, self._connection.whose(principal, signer)
        request = ledger_pb2.GetRowsRequest(
            table=kind.TABLE,
            of=of,
            id=whose,
            limit=limits.MAX_PAGE_RECORDS,
            options=ledger_pb2.ReadOptions(stale=stale),
        )
        return Paged(self._pages(kind, request, self._connection.asking(signer, deadline_s)))

    async def _pages(
        self, kind: type[_Row], request: ledger_pb2.GetRowsRequest, asking: tuple[SigningKey, float]
    ) -> AsyncGenerator[list[_Row], None]:
        while True:
            answer = await self._connection.reader.ask(GET_ROWS, request, *asking)
            yield [row for row in decode_rows(kind, answer) if row is not None]
            request.after = answer.next
            if not answer.next:
                return

    async def get(
        self,
        kind: type[_Row],
        keys: Sequence[bytes | int],
        *,
        stale: bool = False,
        at_least_sequence: int = 0,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[_Row | None]:
        """Reads rows by their keys.

        Args:
            kind: The type of the rows.
            keys: Ids, public keys or sequence numbers: whatever the first field of the row is.
            stale: Accept the answer of one node, which may be out of date.
            at_least_sequence: Wait until the node has applied this sequence number.
            signer: Whose key signs the request; None for the client's read key or signer.
            deadline_s: When to give up, seconds from now.

        Returns:
            The rows in the order of `keys`; None for those that do not exist or may not be read.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: No node answered the question.
            InvalidArgument: One of them is no key of such a row.
        """
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        found: list[_Row | None] = []
        for part in pages_of_keys(kind, keys):
            request = ledger_pb2.GetRowsRequest(table=kind.TABLE, keys=part, options=options)
            answer = await self._connection.ask(GET_ROWS, request, signer, deadline_s)
            found += decode_rows(kind, answer)
        return found


def pages_of_keys(kind: type[Row], keys: Sequence[bytes | int]) -> list[bytes]:
    """Returns the keys of rows back to back, as many in each part as one request takes.

    Raises:
        InvalidArgument: One of them is no key of such a row.
    """
    size, most = kind.key_size(), limits.MAX_PAGE_RECORDS
    raw = [each.to_bytes(size, "little") if isinstance(each, int) else each for each in keys]
    if any(len(each) != size for each in raw):
        raise InvalidArgument(f"The key of a {kind.__name__} has {size} bytes.")
    return [b"".join(raw[start : start + most]) for start in range(0, len(raw), most)]


def decode_rows(kind: type[_Row], answer: ledger_pb2.GetRowsResponse) -> list[_Row | None]:
    """Decodes rows, which can have different lengths; None for rows of zeros."""
    try:
        return [kind.decode(row) if any(row) else None for row in kind.split(answer.rows)]
    except LedgerError as error:
        raise ProtocolError(f"A node's row is unusable: {error}") from error
