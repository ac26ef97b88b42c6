"""The GetCheckpoint and GetReceipt RPCs, which serve signed Merkle proofs.

Checkpoints are public and reveal only an envelope count, a time and a hash. A receipt requires
permission to read the account's history; other callers get the same response as for a nonexistent
record. Status codes are as in `ledger_service`; a tree size that this node has not reached yet is
UNAVAILABLE.
"""

from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Final, TypeVar

import grpc

from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_node.clients.access import ReaderView
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.read_service import ReadService, Work, wait_for_state
from tallystick_node.fair_queue import parse_host
from tallystick_node.reading.history_pages import HistoryQuery, HistoryReads, shows_record
from tallystick_node.reading.membership_proofs import MembershipProofs
from tallystick_node.reading.proofs import NoSuchTreeError, NotReachedError, Proofs
from tallystick_proto.v1 import ledger_pb2 as pb

_INVALID: Final = grpc.StatusCode.INVALID_ARGUMENT
_Proof = TypeVar("_Proof")


@dataclass(frozen=True, kw_only=True)
class ProofService(ReadService):
    history: HistoryReads
    proofs: Proofs
    steps: MembershipProofs
    restorations: bytes

    def methods(self) -> dict[str, Work]:
        return {"GetCheckpoint": self.get_checkpoint, "GetReceipt": self.get_receipt}

    async def get_checkpoint(
        self, request: pb.GetCheckpointRequest, caller: Caller, context: RawContext
    ) -> pb.GetCheckpointResponse:
        """Returns a signed checkpoint, with a consistency proof if requested."""
        del caller
        host = parse_host(context.peer())
        if request.size and request.old_size > request.size:
            await abort(context, _INVALID, "old_size must not be larger than size")
        note = await _await_proof(self.proofs.checkpoint(request.size, host), context)
        consistency = b""
        if request.old_size:
            size = Checkpoint.parse(note.text).size
            if request.old_size <= size:
                proof = self.proofs.consistency(request.old_size, size, host)
                consistency = await _await_proof(proof, context)
            elif not self.restorations:  # after a restoration, the log may once have been longer
                await abort(
                    context,
                    grpc.StatusCode.UNAVAILABLE,
                    f"old_size is beyond the end of the log, which has {size} envelopes",
                )
        note = await self.steps.with_genesis_signatures(note)
        return pb.GetCheckpointResponse(
            note=note.encode().encode(), consistency=consistency, restorations=self.restorations
        )

    async def get_receipt(
        self, request: pb.GetReceiptRequest, caller: Caller, context: RawContext
    ) -> pb.GetReceiptResponse:
        """Returns a signed receipt for a record, or nothing if the caller cannot see it."""
        account, sequence = request.account, request.sequence
        if len(account) != ID_BYTES:
            await abort(context, _INVALID, "invalid account id: expected 16 bytes")
        await wait_for_state(self.reads, request.options, context)
        reader = caller.reader()
        if not ReaderView(self.kernel, reader).has_account(account):
            return pb.GetReceiptResponse()
        if not 0 < sequence < self.reads.next_sequence:
            return pb.GetReceiptResponse()
        listing = HistoryQuery(account, newest_first=False)
        party = reader.principal
        page = await self.history.page(listing, sequence, sequence + 1, 1, party)
        if not shows_record(page):
            return pb.GetReceiptResponse()
        found = await self.proofs.run(party, lambda: self.reads.find(sequence))
        if found is None:
            return pb.GetReceiptResponse()
        receipt = await _await_proof(self.proofs.receipt(found, sequence, account, party), context)
        receipt = receipt.with_checkpoint(
            await self.steps.with_genesis_signatures(receipt.checkpoint)
        )
        return pb.GetReceiptResponse(receipt=receipt.encode().encode())


async def _await_proof(work: Awaitable[_Proof], context: RawContext) -> _Proof:
    """Awaits a proof and maps its errors to gRPC status codes."""
    try:
        return await work
    except NotReachedError as error:
        await abort(context, grpc.StatusCode.UNAVAILABLE, str(error))
    except NoSuchTreeError as error:
        await abort(context, _INVALID, str(error))
