"""Account histories for fake nodes, built from the log of the specification's ledger.

A record is in an account's history if the record, its hold or one of its effects names the account.
A rejected record is only in its signer's history. Unlike a real node, the fake does not follow
channels, claims or disputes to their accounts, and lists an expiry with the whole next record.
"""

import struct
from collections.abc import Iterator, Sequence
from functools import lru_cache
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

import grpc

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.governance import restore
from tallystick_ledger.ids import PrincipalId, object_id
from tallystick_ledger.limits import EFFECT_BYTES, ID_BYTES, RECORD_BYTES
from tallystick_ledger.records import Kind, Release, decode
from tallystick_node.clients import access
from tallystick_node.clients.authentication import Authenticator, Caller
from tallystick_node.clients.history_service import parse_query
from tallystick_node.limits import DEFAULT_PAGE_RECORDS
from tallystick_node.reading.history_pages import HistoryQuery, Page
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb
from tallystick_proto.v1.idempotency_pb2 import FindRecordsRequest, FindRecordsResponse

if TYPE_CHECKING:
    from tests.client.fake_ledger import Committed, FakeLedger

# As in ListRecordsResponse.records. The result and the record's head follow the signer.
_ROW: Final = struct.Struct("<QQQHHI16s32s16s128s16s")
_TOKEN: Final = struct.Struct("<xQ16x")
_IDEMPOTENCY: Final = "tallystick.v1.Idempotency"
_HOLD: Final = Release.LAYOUT.slice_of("hold")
_CODE: Final = slice(80, 82)
_KIND: Final = slice(96, 98)
_MAKING: Final = frozenset({Kind.RESERVE, Kind.MANDATE, Kind.CHANNEL, Kind.GRANT})
_object_id: Final = lru_cache(maxsize=4_096)(object_id)  # each read goes through the whole log


def _sequence(row: bytes) -> int:
    return _ROW.unpack(row)[0]


def _matches(row: bytes, query: HistoryQuery) -> bool:
    code, timestamp_ns = int.from_bytes(row[_CODE], "little"), _ROW.unpack(row)[1]
    return (
        (not query.kinds or int.from_bytes(row[_KIND], "little") in query.kinds)
        and (query.refused if code else query.executed)
        and query.code in {0, code}
        and query.since_ns <= timestamp_ns
        and (not query.until_ns or timestamp_ns < query.until_ns)
    )


class FakeHistory:
    """ListRecords for one ledger, and the part of `HistoryReads` that the Changes service uses."""

    def __init__(self, ledger: "FakeLedger") -> None:
        self._ledger = ledger

    def handlers(
        self, authenticator: Authenticator
    ) -> "dict[str, grpc.RpcMethodHandler[Any, Any]]":
        path = f"/{wire.SERVICE}/"
        return {
            "ListRecords": authenticator.unary(
                path + "ListRecords", pb.ListRecordsRequest, self.list_records
            ),
            "GetCheckpoint": authenticator.unary(
                path + "GetCheckpoint", pb.GetCheckpointRequest, self.checkpoint
            ),
            "GetMembers": authenticator.unary(
                path + "GetMembers", pb.GetMembersRequest, self.members
            ),
        }

    async def list_records(
        self,
        request: pb.ListRecordsRequest,
        caller: Caller,
        context: Any,
    ) -> pb.ListRecordsResponse:
        query = await parse_query(request, context)
        if not self._may_read(caller, request.account):
            return pb.ListRecordsResponse()
        found = self._matching(query)
        if not request.oldest_first:
            found.reverse()
        if request.page_token:
            (position,) = _TOKEN.unpack(request.page_token)
            found = [x for x in found if (_sequence(x[0]) >= position) == request.oldest_first]
        size = request.page_size or DEFAULT_PAGE_RECORDS
        found, rest = found[:size], found[size:]
        return pb.ListRecordsResponse(
            records=b"".join(row for row, _, _ in found),
            effects=b"".join(effects for _, effects, _ in found),
            conts=b"".join(conts for _, _, conts in found if request.with_conts),
            page_token=_TOKEN.pack(_sequence(found[-1][0]) + request.oldest_first) if rest else b"",
            next_sequence=self._ledger.state.next_sequence_number,
        )

    async def checkpoint(self, *_: object) -> pb.GetCheckpointResponse:
        """Reports only the restore decisions."""
        decisions = restore.encode_all(self._ledger.decisions)
        return pb.GetCheckpointResponse(restorations=decisions.encode())

    async def members(self, *_: object) -> pb.GetMembersResponse:
        """Says that the membership has never changed."""
        return pb.GetMembersResponse()

    async def merged_page(
        self, queries: Sequence[HistoryQuery], low: int, high: int, limit: int, _party: bytes
    ) -> Page:
        found = [
            (_sequence(row), row, effects, conts if query.with_conts else b"", query.account)
            for query in (queries if low < high else ())
            for row, effects, conts in self._matching(query)
            if low <= _sequence(row) < high
        ]
        found.sort(key=itemgetter(0))
        end = found[limit - 1][0] + 1 if len(found) > limit else high
        rows = [each for each in found if each[0] < end]
        records, effects, conts, accounts = (b"".join(x[at] for x in rows) for at in range(1, 5))
        return Page(records, effects, conts, end if len(rows) < len(found) else None, accounts)

    async def sequence_at(self, time_ns: int, end: int, _party: bytes) -> int:
        return next((x.first_sequence for x in self._ledger.log if x.timestamp_ns >= time_ns), end)

    def _matching(self, query: HistoryQuery) -> list[tuple[bytes, bytes, bytes]]:
        found = [each for each in self._history(query.account) if _matches(each[0], query)]
        if not query.counterparty:
            return found
        shared = {_sequence(row) for row, _, _ in self._history(query.counterparty)}
        return [each for each in found if _sequence(each[0]) in shared]

    def _may_read(self, caller: Caller, account: bytes) -> bool:
        return access.ReaderView(self._ledger.rows, caller.reader()).has_account(account)

    def _history(self, account: bytes) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Returns each record with its CONTs and its effects on the account, oldest first."""
        owner = getattr(self._ledger.state.accounts.get(account), "owner", None)
        holds = set()
        for entry in self._ledger.log:
            if not entry.outcome.results or entry.outcome.code is Code.DUPLICATE:
                continue
            envelope = entry.parsed
            for head in entry.heads:
                own = b"".join(
                    effect.encode()
                    for effect in entry.outcome.effects
                    if effect.record_index == head.index
                    and account in (effect.debit_account, effect.credit_account)
                )
                data = bytes(head.data[:RECORD_BYTES])
                made = self._made(entry, envelope, head.index)
                is_ok = entry.outcome.results[head.index].code is Code.OK
                is_named = account in data or account == made or data[_HOLD] in holds
                if is_ok and head.kind == Kind.JOIN:  # it only names the settlement account
                    is_named = decode(head.data).account == account
                if is_named and is_ok and head.kind == Kind.RESERVE:
                    holds.add(made)
                if own or (is_named and (is_ok or entry.outcome.principal == owner)):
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
                        made if is_ok and head.kind in _MAKING else bytes(ID_BYTES),
                    )
                    yield row, own, bytes(head.data[RECORD_BYTES:])

    def _made(self, entry: "Committed", envelope: Envelope, index: int) -> bytes:
        """Returns the id of the object that a record created, if any."""
        principal = self._ledger.principal_of(entry)
        ledger_id, header = self._ledger.genesis.ledger_id, envelope.header
        return _object_id(ledger_id, PrincipalId(principal or b""), header.envelope_id, index)


def find_records(ledger: "FakeLedger", request: FindRecordsRequest) -> FindRecordsResponse:
    """Responds to a lookup of the idempotency keys that the ledger retains."""
    window_ns = ledger.state.reference_retention().window_ns
    response = FindRecordsResponse(complete_since_ns=max(0, ledger.clock() - window_ns))
    for (key,) in struct.iter_unpack("16s", request.idempotency_keys):
        number, found = int.from_bytes(key, "little"), response.records.add()
        if row := ledger.state.references.find((request.principal, request.group, number)):
            entry = ledger.find_record(row.sequence_number)
            envelope = entry.parsed
            found.sequence, found.timestamp_ns = row.sequence_number, row.timestamp_ns
            found.index = found.sequence - entry.first_sequence
            found.envelope_id = envelope.header.envelope_id
            found.record = bytes(envelope.record_with_conts(found.index))
    return response


def idempotency_service(
    ledger: "FakeLedger", authenticator: Authenticator
) -> grpc.GenericRpcHandler:
    async def find(request: FindRecordsRequest, caller: Caller, _: object) -> FindRecordsResponse:
        access.require_envelope_reader(caller.reader(), request.principal)
        return find_records(ledger, request)

    handler = authenticator.unary(f"/{_IDEMPOTENCY}/FindRecords", FindRecordsRequest, find)
    return grpc.method_handlers_generic_handler(_IDEMPOTENCY, {"FindRecords": handler})
