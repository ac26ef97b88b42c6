"""Generic reads of the ledger's state tables: `client.rows`.

    async for quote in client.rows(QuoteRow): ...                # the signer's quotes
    async for account in client.rows(AccountRow, unit=usd): ...  # a unit's accounts, for its issuer
    models, regions = await client.rows.get(ListRow, [grant.models, grant.regions])

Row types are in `tallystick_ledger.state_rows`, and access rules in docs/operations/security.md.
Rows that a key cannot read appear not to exist.
"""

from collections.abc import AsyncGenerator, Sequence
from typing import TypeVar

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.errors import InvalidArgument, ProtocolError
from tallystick.keys.keyfile import Signer
from tallystick.reading.pagination import Paged
from tallystick.resources.base import Resource
from tallystick.texts.id_resolution import Party
from tallystick.transport.nodes import GET_ROWS
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import Row, Table
from tallystick_proto.v1 import ledger_pb2

_Row = TypeVar("_Row", bound=Row)


class Rows(Resource):
    """Reads rows from any of the ledger's state tables."""

    def __call__(
        self,
        kind: type[_Row],
        principal: Party | None = None,
        *,
        unit: UnitId | str | None = None,
        account: AccountId | str | None = None,
        stale: bool = False,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> AsyncGenerator[_Row, None]:
        """Iterates over a table's rows that belong to a principal, a unit or an account.

        Rows are sorted by key. Pages are fetched on demand, so concurrent changes may be missed.

        Args:
            kind: The row type, such as `QuoteRow`.
            principal: Defaults to the signer's principal. Only AUDIT keys can list another's.
            unit: List this unit's accounts instead. The issuer sees all of them, but the four
                balance columns are 0 for accounts that it does not own.
            account: List this account's open holds, or the mandates that it pays, instead. A payee
                sees the mandates that it has received.
            stale: Whether to accept one node's possibly outdated response.
            signer: Signs the requests. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds for each request.

        Raises:
            ConnectionFailed, AccessDenied: The read failed.
            ProtocolError: The read failed, or this row type cannot be listed this way.
            InvalidArgument: `account` is combined with `principal` or `unit`.
        """
        of, whose = Table.UNIT, self._ids.unit(unit) if unit else b""
        if account is not None:
            if unit is not None or principal is not None:
                raise InvalidArgument("Pass only one of principal, unit and account.")
            of, whose = Table.ACCOUNT, self._ids.account(account)
        elif unit is None:
            of, whose = Table.PRINCIPAL, self._connection.principal_id(principal, signer)
        request = ledger_pb2.GetRowsRequest(
            table=kind.TABLE,
            of=of,
            id=whose,
            limit=limits.MAX_PAGE_RECORDS,
            options=ledger_pb2.ReadOptions(stale=stale),
        )
        asking = self._connection.read_context(signer, deadline_s)
        return Paged(read_pages(self._connection, kind, request, asking))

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
        """Retrieves rows by primary key.

        Args:
            kind: The row type.
            keys: Values of the row's first field: IDs, public keys or sequence numbers.
            stale: Whether to accept one node's possibly outdated response.
            at_least_sequence: Wait until the node has applied this sequence number.
            signer: Signs the request. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds.

        Returns:
            The rows in order, with None for any that does not exist or cannot be read.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
            InvalidArgument: A key has the wrong length.
        """
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        found: list[_Row | None] = []
        for part in pages_of_keys(kind, keys):
            request = ledger_pb2.GetRowsRequest(table=kind.TABLE, keys=part, options=options)
            answer = await self._connection.call(GET_ROWS, request, signer, deadline_s)
            found += decode_rows(kind, answer)
        return found


async def read_pages(
    connection: Connection,
    kind: type[_Row],
    request: ledger_pb2.GetRowsRequest,
    asking: tuple[SigningKey, float],
) -> AsyncGenerator[list[_Row], None]:
    """Yields the pages of a list. `asking` is the signing key and the timeout for each page."""
    while True:
        answer = await connection.reader.call(GET_ROWS, request, *asking)
        yield [row for row in decode_rows(kind, answer) if row is not None]
        request.after = answer.next
        if not answer.next:
            return


def pages_of_keys(kind: type[Row], keys: Sequence[bytes | int]) -> list[bytes]:
    """Validates row keys and concatenates them into one batch per request.

    Raises:
        InvalidArgument: A key has the wrong length.
    """
    size, most = kind.key_size(), limits.MAX_PAGE_RECORDS
    raw = [each.to_bytes(size, "little") if isinstance(each, int) else each for each in keys]
    if any(len(each) != size for each in raw):
        raise InvalidArgument(f"The key of a {kind.__name__} must be {size} bytes.")
    return [b"".join(raw[start : start + most]) for start in range(0, len(raw), most)]


def decode_rows(kind: type[_Row], answer: ledger_pb2.GetRowsResponse) -> list[_Row | None]:
    """Decodes the rows in a `GetRows` response, with None for all-zero rows."""
    try:
        return [kind.decode(row) if any(row) else None for row in kind.split(answer.rows)]
    except LedgerError as error:
        raise ProtocolError(f"A node returned an invalid row: {error}") from error
