"""GetBlocks: the log itself, in pages, for back-ups that are made elsewhere.

Theory of operation. Only AUDIT keys read the log: it has everything in clear text. Those who ask
take turns on the threads for old envelopes, with a page of about a megabyte a turn, so a back-up
slows nobody down for longer than that. A node answers by what it has applied, without asking the
others: whoever makes a back-up compares it with a checkpoint that they have signed.
"""

from dataclasses import dataclass

import grpc
import structlog

from tallystick_node.clients import access
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.read_service import ReadService, Work
from tallystick_node.errors import DamagedLogError
from tallystick_node.limits import MAX_PAGE_BYTES
from tallystick_node.reading.shared_threads import SharedThreads
from tallystick_node.storage import Store
from tallystick_proto.v1 import ledger_pb2 as pb

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, kw_only=True)
class LogService(ReadService):
    """The RPC for back-ups."""

    store: Store
    lookups: SharedThreads

    def methods(self) -> dict[str, Work]:
        """Returns the methods by RPC name."""
        return {"GetBlocks": self.get_blocks}

    async def get_blocks(
        self, request: pb.GetBlocksRequest, caller: Caller, context: RawContext
    ) -> pb.GetBlocksResponse:
        """Blocks from one on, as far as this node has applied them."""
        reader = caller.reader()
        access.require_auditor(reader)
        first, end = request.first_sequence, self.reads.next_sequence
        if not first:
            await abort(context, grpc.StatusCode.INVALID_ARGUMENT, "records count from 1")
        if first >= end:
            return pb.GetBlocksResponse(next_sequence=end)
        try:
            return await self.lookups.run(reader.principal, lambda: self._page(first, end))
        except DamagedLogError as error:
            # As for a peer that asks: the end of this node could be that of the ledger.
            _log.exception("the log is damaged; run `tallystick node repair`", index=error.index)
            await abort(context, grpc.StatusCode.DATA_LOSS, "this part of the log is damaged here")

    def _page(self, first: int, end: int) -> pb.GetBlocksResponse:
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
                    continue  # Raft's own
                applied = self.store.applied_rows(entry.index) or b""
                answer.blocks.add(block=entry.payload, applied=applied)
                size_bytes += len(entry.payload) + len(applied)
                if size_bytes >= MAX_PAGE_BYTES:
                    return answer
        return answer
