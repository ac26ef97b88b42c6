"""The GetBlocks and GetEpochSignature RPCs, which serve auditors and backups.

Only AUDIT keys may read the log, because it contains everything in plaintext. Requests share the
envelope lookup threads through a fair queue, about one megabyte per turn, so a backup delays other
callers by at most one page. The node serves its applied state without contacting peers. The client
verifies the blocks against a signed checkpoint.
"""

from collections.abc import Callable
from dataclasses import dataclass

import grpc

from tallystick_node.archive_jobs import is_page_due
from tallystick_node.clients import access
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.read_service import ReadService, Work
from tallystick_node.errors import ArchiveUnavailableError, DamagedLogError
from tallystick_node.limits import MAX_PAGE_BYTES
from tallystick_node.reading.shared_threads import FairThreadPool
from tallystick_node.storage import Store
from tallystick_proto.v1 import ledger_pb2 as pb


@dataclass(frozen=True, kw_only=True)
class LogService(ReadService):
    store: Store
    lookups: FairThreadPool
    sign: Callable[[int], tuple[bytes, int]] = lambda _: (b"", 0)  # see `EpochSigner.signature`

    def methods(self) -> dict[str, Work]:
        return {"GetBlocks": self.get_blocks, "GetEpochSignature": self.get_epoch_signature}

    async def get_epoch_signature(
        self, request: pb.GetEpochSignatureRequest, caller: Caller, context: RawContext
    ) -> pb.GetEpochSignatureResponse:
        """Returns this node's note for an epoch that it has verified. Requires an AUDIT key."""
        del context
        access.require_auditor(caller.reader())
        signed, verified = self.sign(request.number)
        return pb.GetEpochSignatureResponse(signed=signed, verified=verified)

    async def get_blocks(
        self, request: pb.GetBlocksRequest, caller: Caller, context: RawContext
    ) -> pb.GetBlocksResponse:
        """Returns a page of applied blocks and their results. Requires an AUDIT key."""
        reader = caller.reader()
        access.require_auditor(reader)
        first, end = request.first_sequence, self.reads.next_sequence
        if not first:
            await abort(
                context,
                grpc.StatusCode.INVALID_ARGUMENT,
                "invalid first_sequence: sequence numbers start at 1",
            )
        if first >= end:
            return pb.GetBlocksResponse(next_sequence=end)
        try:
            return await self.lookups.run(reader.principal, lambda: self._read_page(first, end))
        except ArchiveUnavailableError:
            raise
        except DamagedLogError as error:
            self.authenticator.on_failure(error)
            await abort(
                context, grpc.StatusCode.DATA_LOSS, "this part of the log is corrupt on this node"
            )

    def _read_page(self, first: int, end: int) -> pb.GetBlocksResponse:
        answer, size_bytes = pb.GetBlocksResponse(next_sequence=end), 0
        index = self.store.index_of_sequence(first)
        last = self.store.index_of_sequence(end - 1)
        while index is not None and last is not None and index <= last:
            entries = self.store.entries(index, last + 1, MAX_PAGE_BYTES)
            if not entries:
                break  # this node lacks old log
            for entry in entries:
                index = entry.index + 1
                if not entry.payload:
                    continue  # a Raft-internal entry
                applied = self.store.applied_rows(entry.index) or b""
                answer.blocks.add(block=entry.payload, applied=applied)
                size_bytes += len(entry.payload) + len(applied)
                if size_bytes >= MAX_PAGE_BYTES or is_page_due():
                    return answer
        return answer
