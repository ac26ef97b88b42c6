"""The Submit, SubmitStream, GetEnvelope and GetStatus RPCs of ``tallystick.v1.Ledger``.

Submit and SubmitStream pass raw bytes through hand-written, wire-compatible serializers. Reads use
the generated messages, and go through `authenticator` and `access`. Expected rejections are result
codes inside the response. gRPC status codes describe only the call itself:

- INVALID_ARGUMENT: a malformed message or an invalid field size.
- UNAUTHENTICATED, PERMISSION_DENIED: the token or key does not allow this read.
- FAILED_PRECONDITION: this node cannot confirm a linearizable read with a quorum.
- UNAVAILABLE: there is no leader, or the requested state was not reached in time. Retry.
- RESOURCE_EXHAUSTED, DEADLINE_EXCEEDED: see grpc_server.py, which wraps every call.
"""

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

import grpc

from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import Scope
from tallystick_node.clients import access
from tallystick_node.clients.authentication import Caller, Handler, RawContext, abort
from tallystick_node.clients.direct_connections import DirectConnections
from tallystick_node.clients.read_service import ReadService, Work, envelope_message, wait_for_state
from tallystick_node.clients.submit_stream import SubmitContext, SubmitStream
from tallystick_node.reading.reads import FoundEnvelope
from tallystick_node.reading.shared_threads import FairThreadPool
from tallystick_node.reading.state_digest import StateDigests, StatusSource
from tallystick_node.writing.pipeline import Pipeline
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb


@dataclass(frozen=True, kw_only=True)
class LedgerService(ReadService):
    """Implements the RPCs for submitting and looking up envelopes and node status.

    Submit announces `direct_connections` to the SDK. `status` omits the state digest,
    and `digests` includes it. `nodes` returns the node table, with all addresses.
    """

    pipeline: Pipeline
    direct_connections: DirectConnections
    status: StatusSource
    max_lifetime_ns: int
    digests: StateDigests
    lookups: FairThreadPool
    nodes: Callable[[], bytes]

    def methods(self) -> dict[str, Work]:
        return {"GetEnvelope": self.get_envelope, "GetStatus": self.get_status}

    # -- writes ----------------------------------------------------------------------------------

    async def submit(self, message: bytes, context: SubmitContext) -> wire.SubmitResponse:
        response = await self.pipeline.submit(message, context.peer())
        if self.direct_connections.port:  # only now, so that the headers share the response's write
            await context.send_initial_metadata(self.direct_connections.metadata)
        return response

    async def submit_stream(self, messages: AsyncIterator[bytes], context: SubmitContext) -> None:
        del messages
        await SubmitStream(self.pipeline, context).serve()

    # -- reads -----------------------------------------------------------------------------------

    async def get_envelope(
        self, request: pb.GetEnvelopeRequest, caller: Caller, context: RawContext
    ) -> pb.GetEnvelopeResponse:
        """Looks up an envelope by id or sequence number. If it is not in the log, reports whether
        it may still be executed.
        """
        by = request.WhichOneof("by")
        if by is None:
            await abort(
                context,
                grpc.StatusCode.INVALID_ARGUMENT,
                "missing envelope selector: set either key or sequence",
            )
        key = request.key
        is_any_principal = by == "key" and not key.principal
        if by == "key" and (
            len(key.envelope_id) != ID_BYTES or len(key.principal) not in (0, ID_BYTES)
        ):
            await abort(context, grpc.StatusCode.INVALID_ARGUMENT, "invalid id: expected 16 bytes")
        await wait_for_state(self.reads, request.options, context)
        reader = caller.reader()
        access.require_envelope_reader(reader, key.principal or None)
        before = self.reads.next_sequence
        # Read before the lookup, so that a NEVER response is conservative.
        log_time_ns = self.reads.log_time_ns
        found, signer = await self.lookups.run(
            reader.principal, lambda: self._find(request, reader.principal)
        )
        if found is not None and access.may_read_envelope(reader, signer):
            return envelope_message(found, before)
        if found is not None and is_any_principal:
            presence = pb.GetEnvelopeResponse.NOT_YOURS
            return pb.GetEnvelopeResponse(presence=presence, next_sequence=before)
        if not self.reads.is_whole and (by == "key" or request.sequence < before):
            message = "this node lacks the old log needed for the lookup: try another node"
            await abort(context, grpc.StatusCode.UNAVAILABLE, message)
        presence = pb.GetEnvelopeResponse.NOT_YET
        if by == "key" and not request.options.stale:
            decided_ns = (int.from_bytes(key.envelope_id, "little") >> 80) * 1_000_000
            # No header with this id may carry a later `valid_until` (format.md, section 4).
            if log_time_ns > decided_ns + self.max_lifetime_ns:
                presence = pb.GetEnvelopeResponse.NEVER
        return pb.GetEnvelopeResponse(presence=presence, next_sequence=before)

    def _find(
        self, request: pb.GetEnvelopeRequest, caller_principal: bytes
    ) -> tuple[FoundEnvelope | None, bytes | None]:
        """Returns the requested envelope and its principal, trying the caller's own first.

        Reads, hashes and parses a block of up to 1 MiB.
        """
        key = request.key
        if request.WhichOneof("by") == "sequence":
            found = self.reads.find(request.sequence)
        else:
            found = self.reads.find_by_id(key.principal or caller_principal, key.envelope_id)
            if found is None and not key.principal:
                found = self.reads.find_first_by_id(key.envelope_id)
        if found is None:
            return None, None
        return found, self.reads.find_principal(found.envelope, found.first_sequence, found.code)

    async def get_status(
        self, request: pb.GetStatusRequest, caller: Caller, context: RawContext
    ) -> pb.GetStatusResponse:
        if request.with_state_digest:
            caller.verify_token()
        if request.linearizable:
            await wait_for_state(self.reads, pb.ReadOptions(), context)
        if not request.with_state_digest:
            status = self.status()
            if request.with_nodes:
                status.nodes = self.nodes()
            return status
        may_audit = caller.reader().scope in (Scope.AUDIT, Scope.OPERATE)
        return await self.digests.status(is_new=may_audit)

    # -- wiring ----------------------------------------------------------------------------------

    def handlers(self) -> dict[str, Handler]:
        """Returns the read handlers plus those for Submit and SubmitStream."""
        return super().handlers() | {
            "Submit": grpc.unary_unary_rpc_method_handler(
                self.submit,
                request_deserializer=wire.decode_submit_request,
                response_serializer=wire.encode_submit_response,
            ),
            "SubmitStream": grpc.stream_stream_rpc_method_handler(
                self.submit_stream,
                request_deserializer=wire.decode_submit_request,
                response_serializer=wire.encode_submit_response,
            ),
        }
