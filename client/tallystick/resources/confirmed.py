"""`client.confirmed`: reads that two nodes must answer alike.

    (hold,) = await client.confirmed.rows(HoldRow, [hold_id])
    (paid,) = await client.confirmed.records([receipt.sequence])

Other reads take one node's word. Use these before you hand over something that the ledger cannot
take back, such as money on another ledger: one lying node then cannot invent a hold or a payment.
They cost a request to each node. A client that knows only one node has to believe it.
"""

import asyncio
from collections.abc import Callable, Hashable, Sequence
from typing import TypeVar

from google.protobuf.message import Message

from tallystick.base.connection import Connection
from tallystick.errors import ConnectionFailed, ProtocolError
from tallystick.keys.keyfile import Signer
from tallystick.reading.reads import decode_envelope, envelope_request
from tallystick.resources.base import Resource
from tallystick.resources.rows import decode_rows, pages_of_keys
from tallystick.transport.nodes import GET_ENVELOPE, GET_ROWS, Answer, ReadMethod
from tallystick.transport.retry import Backoff, TimeLeft
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.records import Raw, Record, decode
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import Row
from tallystick_proto.v1 import ledger_pb2

_Row = TypeVar("_Row", bound=Row)
_Fact = TypeVar("_Fact", bound=Hashable)


class Confirmed(Resource):
    """Reads rows and records, and returns only what two nodes say alike."""

    async def rows(
        self,
        kind: type[_Row],
        keys: Sequence[bytes | int],
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[_Row | None]:
        """Reads rows by their keys, like `client.rows.get`.

        Raises:
            ConnectionFailed: No two nodes agreed in time; the rows may change all the time.
            AccessDenied, ProtocolError, InvalidArgument: As `client.rows.get`.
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
        """Reads records that keys of the reader's principal have signed, by sequence numbers.

        Returns:
            The records in this order; None for one that did not take effect, or is not there.

        Raises:
            ConnectionFailed: No two nodes agreed in time.
            AccessDenied, ProtocolError: No node answered the question.
        """
        found: dict[int, Record | Raw] = {}
        envelope, receipt = b"", None
        for sequence in sorted(set(sequences)):
            if receipt is None or sequence >= receipt.sequence + receipt.record_count:
                request = envelope_request(sequence, None)
                said = await agreed(
                    self._connection, GET_ENVELOPE, request, _placed, signer, deadline_s
                )
                info = decode_envelope(ledger_pb2.GetEnvelopeResponse.FromString(said))
                envelope, receipt = info.envelope, info.receipt
            if receipt is not None and receipt[index := sequence - receipt.sequence].ok:
                try:
                    found[sequence] = decode(Envelope.parse(envelope).record_with_conts(index))
                except LedgerError as error:
                    raise ProtocolError(f"Record {sequence} cannot be read: {error}.") from error
        return [found.get(sequence) for sequence in sequences]


async def agreed(
    connection: Connection,
    method: ReadMethod[Answer],
    request: Message,
    read: Callable[[Answer], _Fact | Message],
    signer: Signer | SigningKey | None,
    deadline_s: float | None,
) -> _Fact:
    """Asks all nodes until two agree on the part that `read` extracts; see `Confirmer.same`."""
    key, within_s = connection.asking(signer, deadline_s)
    time, backoff = TimeLeft(within_s), Backoff(connection.environment.jitter)
    while (fact := await connection.witnesses.same(method, request, key, read)) is None:
        if time.is_over:
            raise ConnectionFailed("No two nodes give the same answer.")
        # Raises with the cause if no node answers, or if they refuse the key.
        await connection.reader.ask(method, request, key, within_s)
        await asyncio.sleep(backoff.next_delay_s())
    return fact


def _placed(answer: ledger_pb2.GetEnvelopeResponse) -> bytes:
    """Returns an answer without what differs from node to node."""
    answer.next_sequence = 0
    return answer.SerializeToString()
