"""RPCs for operators and auditors: audit log, operator actions and proposals.

Each node serves its own audit log without contacting peers, so that it works even on the last
surviving node. Operator actions are in the ledger and are the same on all nodes. Status codes are
as in `ledger_service`.
"""

from dataclasses import dataclass
from functools import partial
from typing import Final

import grpc
import structlog

from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.limits import ID_BYTES, KEY_BYTES, MAX_OPERATORS
from tallystick_ledger.state_rows import OrderRow
from tallystick_node.archive_jobs import is_page_due
from tallystick_node.clients import access
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.lost_nodes import LostNodes
from tallystick_node.clients.read_service import ReadService, Work, envelope_message, wait_for_state
from tallystick_node.limits import (
    DEFAULT_PAGE_RECORDS,
    MAX_PAGE_ACTS,
    MAX_PAGE_BYTES,
    MAX_PAGE_READS,
    MAX_PAGE_RECORDS,
    MAX_READ_ROWS,
)
from tallystick_node.reading.audit_log import AuditLog
from tallystick_node.reading.powers import read_powers
from tallystick_node.reading.shared_threads import FairThreadPool
from tallystick_node.storage import Store
from tallystick_node.storage.audit_log import AuditLogQuery
from tallystick_proto.v1 import ledger_pb2 as pb

_log = structlog.get_logger(__name__)
_INVALID: Final = grpc.StatusCode.INVALID_ARGUMENT
_NOBODY: Final = bytes(ID_BYTES)


@dataclass(frozen=True, kw_only=True)
class OperatorService(ReadService):
    trail: AuditLog
    store: Store
    lookups: FairThreadPool
    raft_id: int
    lost_nodes: LostNodes

    def methods(self) -> dict[str, Work]:
        return {
            "ListReads": self.list_reads,
            "ListOperatorActs": self.list_operator_acts,
            "GetOrders": self.get_orders,
            "NameLost": self.name_lost,
        }

    async def list_reads(
        self, request: pb.ListReadsRequest, caller: Caller, context: RawContext
    ) -> pb.ListReadsResponse:
        if len(request.about) not in (0, ID_BYTES) or len(request.key) not in (0, KEY_BYTES):
            await abort(
                context,
                _INVALID,
                "invalid filter: expected an id of 16 bytes and a public key of 32 bytes",
            )
        if request.page_size > MAX_PAGE_READS:
            await abort(
                context,
                _INVALID,
                f"invalid page size: expected at most {MAX_PAGE_READS} reads per page",
            )
        access.require_operator_or_auditor(caller.reader())
        page = await self.trail.page(
            AuditLogQuery(
                about=request.about,
                key=request.key,
                since_ns=request.since_ns,
                until_ns=request.until_ns,
                oldest_first=request.oldest_first,
                behind=request.behind,
                limit=request.page_size or DEFAULT_PAGE_RECORDS,
            )
        )
        reads = [
            pb.AuditRead(
                number=each.number,
                timestamp_ns=each.at_ns,
                key=each.key,
                method=each.method,
                asked=each.asked,
                concerned=each.concerned,
                concerns_more=each.concerns_more,
                answered=each.answered,
            )
            for each in page.reads
        ]
        return pb.ListReadsResponse(
            reads=reads, complete_since_ns=page.complete_since_ns, raft_id=self.raft_id
        )

    async def list_operator_acts(
        self, request: pb.ListOperatorActsRequest, caller: Caller, context: RawContext
    ) -> pb.ListOperatorActsResponse:
        if request.page_size > MAX_PAGE_ACTS:
            await abort(
                context,
                _INVALID,
                f"invalid page size: expected at most {MAX_PAGE_ACTS} envelopes per page",
            )
        await wait_for_state(self.reads, request.options, context)
        reader = caller.reader()
        access.require_operator_or_auditor(reader)
        end = self.reads.next_sequence
        return await self.lookups.run(
            reader.principal, lambda: self._read_operator_envelopes(request, end)
        )

    def _read_operator_envelopes(
        self, request: pb.ListOperatorActsRequest, end: int
    ) -> pb.ListOperatorActsResponse:
        """Reads one page of operators' envelopes, ending early at the page's byte limit."""
        low, high, limit = 1, end, request.page_size or MAX_PAGE_ACTS
        if request.behind and request.oldest_first:
            low = request.behind + 1
        elif request.behind:
            high = min(request.behind, end)
        rows = self.store.operators_envelopes(
            low, high, limit + 1, newest_first=not request.oldest_first
        )
        answer = pb.ListOperatorActsResponse(next_sequence=end)
        size_bytes = 0
        for count, (sequence, place) in enumerate(rows, start=1):
            found = self.reads.find(sequence)
            if found is not None:
                answer.acts.add(operator=place, envelope=envelope_message(found, end))
                size_bytes += len(found.envelope) + len(found.results) + len(found.effects)
            is_full = count == limit or size_bytes >= MAX_PAGE_BYTES or is_page_due()
            if count < len(rows) and is_full:
                answer.behind = sequence
                break
        return answer

    async def get_orders(
        self, request: pb.GetOrdersRequest, caller: Caller, context: RawContext
    ) -> pb.GetOrdersResponse:
        """Returns the pending proposals and the quorum, and on request powers and supplies."""
        units = request.supply_of
        if len(units) > MAX_PAGE_RECORDS or any(len(each) != ID_BYTES for each in units):
            problem = f"invalid units: expected at most {MAX_PAGE_RECORDS} ids of 16 bytes"
            await abort(context, _INVALID, problem)
        await wait_for_state(self.reads, request.options, context)
        reader = caller.reader()
        access.require_operator_or_auditor(reader)
        response = await self.lookups.run(reader.principal, self._read_proposals)
        if request.with_powers:
            read = partial(read_powers, self.kernel, self.authenticator.ledger_id)
            powers, _ = await self.reads.read_consistently(reader.principal, MAX_READ_ROWS, read)
            response.powers.CopyFrom(powers)
        if units:
            supplies = await self.lookups.run(
                reader.principal, lambda: [self.kernel.supply(each) or b"" for each in units]
            )
            response.supplies.extend(supplies)
        return response

    def _read_proposals(self) -> pb.GetOrdersResponse:
        """Reads the pending proposals' records from the log, as the state has only hashes."""
        answer = pb.GetOrdersResponse(
            next_sequence=self.reads.next_sequence,
            operator_quorum=self.kernel.status().operator_quorum,
        )
        for row in OrderRow.split(self.kernel.orders()):
            number = OrderRow.decode(row).proposed_at
            found = self.reads.find(number)
            if found is not None:
                envelope = Envelope.parse(found.envelope)
                record = envelope.record_with_conts(number - found.first_sequence)
                answer.orders.add(row=row, record=bytes(record))
        return answer

    async def name_lost(
        self, request: pb.NameLostRequest, caller: Caller, context: RawContext
    ) -> pb.NameLostResponse:
        """Declares nodes lost, so that a rules upgrade does not wait for them."""
        del caller
        version, raft_ids = request.rules_version, sorted(set(request.raft_ids))
        if len(request.approvals) > MAX_OPERATORS:
            await abort(
                context,
                _INVALID,
                f"too many approvals: a ledger has at most {MAX_OPERATORS} operators",
            )
        why_not = await self.lookups.run(
            _NOBODY, lambda: self.lost_nodes.name(self.kernel, version, raft_ids, request.approvals)
        )
        if why_not:
            await abort(context, _INVALID, why_not)
        _log.warning("operators declared nodes lost", nodes=raft_ids, rules_version=version)
        return pb.NameLostResponse()
