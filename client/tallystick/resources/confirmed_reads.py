"""Reads that two nodes must agree on: `client.confirmed`.

    (hold,) = await client.confirmed.rows(HoldRow, [hold_id])
    (paid,) = await client.confirmed.records([receipt.sequence])

Other reads trust a single node. Use these before an irreversible action, such as paying on another
ledger, so that one malicious node cannot fake a hold or a payment. They cost one request per node.
A client that knows only one node trusts it.
"""

import asyncio
import logging
from collections.abc import Callable, Hashable, Sequence
from typing import Final, TypeVar

from google.protobuf.message import Message

from tallystick.base.connection import Connection
from tallystick.errors import AccessDenied, ConfigurationError, ConnectionFailed, ProtocolError
from tallystick.keys.keyfile import Signer
from tallystick.reading.envelope_lookup import decode_envelope, envelope_request
from tallystick.resources.base import Resource
from tallystick.resources.rows import decode_rows, pages_of_keys
from tallystick.texts.address_book import UnitEntry
from tallystick.transport.nodes import GET_ENVELOPE, GET_ROWS, ReadMethod, Response
from tallystick.transport.retry import TimeLeft, request_backoff
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import UnitId
from tallystick_ledger.records import Raw, Record, decode
from tallystick_ledger.records.unit import is_symbol
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import Row, UnitRow
from tallystick_proto.v1 import ledger_pb2

_LOG: Final = logging.getLogger("tallystick")
_Row = TypeVar("_Row", bound=Row)
_Fact = TypeVar("_Fact", bound=Hashable)


class Confirmed(Resource):
    """Reads rows and records with confirmation by a second node."""

    async def rows(
        self,
        kind: type[_Row],
        keys: Sequence[bytes | int],
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[_Row | None]:
        """Returns the rows for `keys` that two nodes agree on, with None where missing.

        Works like `client.rows.get`.

        Raises:
            ConnectionFailed: No two nodes agreed in time, possibly because the rows keep changing.
            AccessDenied, ProtocolError, InvalidArgument: See `client.rows.get`.
        """
        found: list[_Row | None] = []
        for part in pages_of_keys(kind, keys):
            request = ledger_pb2.GetRowsRequest(table=kind.TABLE, keys=part)
            rows = await agreed(
                self._connection, GET_ROWS, request, lambda said: said.rows, signer, deadline_s
            )
            found += decode_rows(kind, ledger_pb2.GetRowsResponse(rows=rows))
        return found

    async def records(
        self,
        sequences: Sequence[int],
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[Record | Raw | None]:
        """Returns executed records by sequence number, confirmed by two nodes.

        Only records signed by the caller's principal can be read.

        Returns:
            The records in order, with None for any that is not found or did not take effect.

        Raises:
            ConnectionFailed: No two nodes agreed in time.
            AccessDenied, ProtocolError: The read failed.
        """
        found: dict[int, Record | Raw] = {}
        envelope, receipt = b"", None
        for sequence in sorted(set(sequences)):
            if receipt is None or sequence >= receipt.sequence + receipt.record_count:
                request = envelope_request(sequence, None)
                said = await agreed(
                    self._connection, GET_ENVELOPE, request, _comparison_key, signer, deadline_s
                )
                info = decode_envelope(ledger_pb2.GetEnvelopeResponse.FromString(said))
                envelope, receipt = info.envelope, info.receipt
            if receipt is not None and receipt[index := sequence - receipt.sequence].ok:
                try:
                    found[sequence] = decode(Envelope.parse(envelope).record_with_conts(index))
                except LedgerError as error:
                    raise ProtocolError(f"Failed to decode record {sequence}: {error}.") from error
        return [found.get(sequence) for sequence in sequences]


async def learn_unit(
    connection: Connection,
    unit: UnitId | str,
    signer: Signer | SigningKey | None,
    deadline_s: float | None,
) -> None:
    """Looks up a symbol that the address book lacks, and lets the client use it from now on.

    Does nothing if there is no such unit, or the key cannot read.
    """
    if not (isinstance(unit, str) and is_symbol(unit)) or unit in connection.ids.book.units:
        return
    request = ledger_pb2.GetRowsRequest(table=UnitRow.TABLE, symbol=unit)
    try:
        rows = await agreed(connection, GET_ROWS, request, lambda x: x.rows, signer, deadline_s)
    except (AccessDenied, ConfigurationError):
        return
    for row in filter(None, decode_rows(UnitRow, ledger_pb2.GetRowsResponse(rows=rows))):
        _LOG.info(
            "%s is the unit %s, whose issuer is %s.", row.symbol, row.unit.hex(), row.issuer.hex()
        )
        connection.ids.learn_units({row.symbol: UnitEntry(row.unit, row.exponent)})


async def resolve_unit(
    connection: Connection,
    unit: UnitId | str,
    signer: Signer | SigningKey | None,
    deadline_s: float | None,
) -> UnitId:
    """Returns a unit's ID. The ledger is asked for a symbol that the address book lacks.

    Raises:
        InvalidArgument: The unit is unknown.
        ConnectionFailed: The read failed.
    """
    await learn_unit(connection, unit, signer, deadline_s)
    return connection.ids.unit(unit)


async def agreed(
    connection: Connection,
    method: ReadMethod[Response],
    request: Message,
    read: Callable[[Response], _Fact | Message],
    signer: Signer | SigningKey | None,
    deadline_s: float | None,
) -> _Fact:
    """Repeats a read until two nodes return the same result, and returns it."""
    key, within_s = connection.read_context(signer, deadline_s)
    time, backoff = TimeLeft(within_s), request_backoff(connection.environment.jitter)
    while (fact := await connection.confirmer.agreed_result(method, request, key, read)) is None:
        if time.is_over:
            raise ConnectionFailed("No two nodes returned the same response.")
        # Raises the underlying error if no node responds or the key is rejected.
        await connection.reader.call(method, request, key, within_s)
        await asyncio.sleep(backoff.next_delay_s())
    return fact


def _comparison_key(answer: ledger_pb2.GetEnvelopeResponse) -> bytes:
    """Serializes a lookup response for comparison, without `next_sequence`, which varies between
    nodes.
    """
    answer.next_sequence = 0
    return answer.SerializeToString()
