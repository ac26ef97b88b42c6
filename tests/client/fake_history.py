"""Account histories for fake nodes, built from the log of the specification's ledger.

A record is in an account's history if the record or one of its effects names the account. A real
node's index also finds accounts through their holds, but the tests do not depend on that.
"""

import struct
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.ids import PrincipalId, object_id
from tallystick_ledger.limits import EFFECT_BYTES, ID_BYTES, RECORD_BYTES
from tallystick_ledger.records import Kind
from tallystick_node.clients import access
from tallystick_node.clients.authentication import Authenticator, Caller
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb

if TYPE_CHECKING:
    import grpc
    from tests.client.fake_node import Committed, FakeLedger

# As in ListRecordsResponse.records. The result and the record's head follow the signer.
_ROW: Final = struct.Struct("<QQQHHI16s32s16s128s16s")
_KIND: Final = slice(96, 98)
_MAKING: Final = frozenset({Kind.RESERVE, Kind.MANDATE, Kind.CHANNEL, Kind.GRANT})


class FakeHistory:
    """ListRecords for one ledger. All matching records are returned in one page."""

    def __init__(self, ledger: "FakeLedger") -> None:
        self._ledger = ledger

    def handlers(
        self, authenticator: Authenticator
    ) -> "dict[str, grpc.RpcMethodHandler[Any, Any]]":
        """Returns the handlers that the SDK needs to read the history of an older node."""
        path = f"/{wire.SERVICE}/"
        return {
            "ListRecords": authenticator.unary(
                path + "ListRecords", pb.ListRecordsRequest, self.list_records
            ),
            "GetCheckpoint": authenticator.unary(
                path + "GetCheckpoint", pb.GetCheckpointRequest, self.checkpoint
            ),
        }

    async def list_records(
        self,
        request: pb.ListRecordsRequest,
        caller: Caller,
        context: Any,
    ) -> pb.ListRecordsResponse:
        del context
        if not self._may_read(caller, request.account):
            return pb.ListRecordsResponse()
        found = [
            (row, effects, conts)
            for row, effects, conts in self._history(request.account)
            if not request.filter.kinds
            or int.from_bytes(row[_KIND], "little") in request.filter.kinds
        ]
        if not request.oldest_first:
            found.reverse()
        return pb.ListRecordsResponse(
            records=b"".join(row for row, _, _ in found),
            effects=b"".join(effects for _, effects, _ in found),
            conts=b"".join(conts for _, _, conts in found if request.with_conts),
            next_sequence=self._ledger.state.next_sequence_number,
        )

    async def checkpoint(self, *_: object) -> pb.GetCheckpointResponse:
        """Says that the ledger was never restored."""
        return pb.GetCheckpointResponse()

    def _may_read(self, caller: Caller, account: bytes) -> bool:
        return access.ReaderView(self._ledger.rows, caller.reader()).has_account(account)

    def _history(self, account: bytes) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Returns each record with its CONTs and its effects on the account, oldest first."""
        for entry in self._ledger.log:
            if not entry.outcome.results:
                continue
            envelope = Envelope.parse(entry.envelope)
            for head in envelope.heads():
                own = b"".join(
                    effect.encode()
                    for effect in entry.outcome.effects
                    if effect.record_index == head.index
                    and account in (effect.debit_account, effect.credit_account)
                )
                data = bytes(head.data[:RECORD_BYTES])
                made = self._made(entry, envelope, head.index)
                if own or account in data or account == made:
                    row = _ROW.pack(
                        entry.first_sequence + head.index,
                        entry.timestamp_ns + head.index,
                        entry.first_sequence,
                        0,
                        0,
                        len(own) // EFFECT_BYTES,
                        envelope.header.envelope_id,
                        envelope.header.signer,
                        entry.outcome.results[head.index].encode(),
                        data,
                        made if head.kind in _MAKING else bytes(ID_BYTES),
                    )
                    yield row, own, bytes(head.data[RECORD_BYTES:])

    def _made(self, entry: "Committed", envelope: Envelope, index: int) -> bytes:
        """Returns the id of the object that a record created, if any."""
        principal = self._ledger.principal_of(entry)
        ledger_id, header = self._ledger.genesis.ledger_id, envelope.header
        return object_id(ledger_id, PrincipalId(principal or b""), header.envelope_id, index)
