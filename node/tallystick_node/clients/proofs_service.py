"""The GetCheckpoint, GetReceipt and GetLabels RPCs, which serve signed proofs.

Checkpoints are public and reveal only an envelope count, a time and a hash. A receipt requires
permission to read the account's history; other callers get the same response as for a nonexistent
record. Status codes are as in `ledger_service`; a tree size that this node has not reached yet is
UNAVAILABLE. Labels need the same permission as their receipt, and show only what the caller could
read anyway: the account's unit, the model of a hold in its history, and names.
"""

from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Final, TypeVar

import grpc

from tallystick_ledger.ids import NO_ID
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.labels import Labels
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import Capture, Meter, Reserve, decode
from tallystick_ledger.state_rows import AccountRow, Table, UnitRow
from tallystick_node.capacities import parse_host
from tallystick_node.clients.access import ReaderView
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.read_service import ReadService, Work, wait_for_state
from tallystick_node.reading.history_pages import HistoryQuery, HistoryReads, shows_record
from tallystick_node.reading.proofs import NoSuchTreeError, NotReachedError, Proofs, record_at
from tallystick_proto.v1 import ledger_pb2 as pb

_INVALID: Final = grpc.StatusCode.INVALID_ARGUMENT
_Proof = TypeVar("_Proof")


@dataclass(frozen=True, kw_only=True)
class ProofService(ReadService):
    history: HistoryReads
    proofs: Proofs
    restorations: bytes

    def methods(self) -> dict[str, Work]:
        return {
            "GetCheckpoint": self.get_checkpoint,
            "GetReceipt": self.get_receipt,
            "GetLabels": self.get_labels,
        }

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
        return pb.GetCheckpointResponse(
            note=note.encode().encode(), consistency=consistency, restorations=self.restorations
        )

    async def get_receipt(
        self, request: pb.GetReceiptRequest, caller: Caller, context: RawContext
    ) -> pb.GetReceiptResponse:
        """Returns a signed receipt for a record, or nothing if the caller cannot see it."""
        receipt = await self._receipt(request, caller, context)
        if receipt is None:
            return pb.GetReceiptResponse()
        return pb.GetReceiptResponse(receipt=receipt.encode().encode())

    async def get_labels(
        self, request: pb.GetLabelsRequest, caller: Caller, context: RawContext
    ) -> pb.GetLabelsResponse:
        """Returns the signed labels of a receipt, or nothing if the caller cannot see it."""
        receipt = await self._receipt(request, caller, context)
        if receipt is None:
            return pb.GetLabelsResponse()
        view, party = ReaderView(self.kernel, caller.reader()), caller.reader().principal
        account = AccountRow.decode(view.rows(Table.ACCOUNT, request.account))
        unit = UnitRow.decode(view.rows(Table.UNIT, account.unit))
        model, meters = await self._priced_by(receipt, account.account, party)
        texts = await self.proofs.name_texts([model, *meters], party)
        named: dict[bytes, str] = {meter: text for meter in meters if (text := texts[meter])}
        labels = Labels(account.account, unit.unit, unit.symbol, unit.exponent, texts[model], named)
        note = await self.proofs.sign_labels(labels, receipt, party)
        return pb.GetLabelsResponse(note=note.encode().encode())

    async def _priced_by(
        self, receipt: SignedReceipt, account: bytes, party: bytes
    ) -> tuple[bytes, list[bytes]]:
        """Returns the ids of a charge's model, or zero, and of its meters."""
        record = decode(receipt.record) if receipt.outcome.is_ok else None
        if not isinstance(record, Capture | Meter) or record.usage is None:
            return NO_ID, []
        meters: list[bytes] = [meter for meter, _ in record.usage.lines]
        if isinstance(record, Meter):
            return record.model, meters
        own = (x for x in receipt.decoded_effects() if x.origin == record.hold and not any(x.grant))
        payer = next((x.debit_account for x in own if x.debit_account != account), b"")
        sequence = await self.history.find_hold(
            account, payer, record.hold, receipt.sequence, party
        )
        found = await self.proofs.run(party, lambda: self.reads.find(sequence))
        if found is None:
            return NO_ID, meters
        hold = decode(record_at(found, sequence))
        return hold.terms.model if isinstance(hold, Reserve) and hold.terms else NO_ID, meters

    async def _receipt(
        self,
        request: pb.GetReceiptRequest | pb.GetLabelsRequest,
        caller: Caller,
        context: RawContext,
    ) -> SignedReceipt | None:
        account, sequence = request.account, request.sequence
        if len(account) != ID_BYTES:
            await abort(context, _INVALID, "invalid account id: expected 16 bytes")
        await wait_for_state(self.reads, request.options, context)
        reader = caller.reader()
        if not ReaderView(self.kernel, reader).has_account(account):
            return None
        if not 0 < sequence < self.reads.next_sequence:
            return None
        listing = HistoryQuery(account, newest_first=False)
        party = reader.principal
        page = await self.history.page(listing, sequence, sequence + 1, 1, party)
        if not shows_record(page):
            return None
        found = await self.proofs.run(party, lambda: self.reads.find(sequence))
        if found is None:
            return None
        return await _await_proof(self.proofs.receipt(found, sequence, account, party), context)


async def _await_proof(work: Awaitable[_Proof], context: RawContext) -> _Proof:
    """Awaits a proof and maps its errors to gRPC status codes."""
    try:
        return await work
    except NotReachedError as error:
        await abort(context, grpc.StatusCode.UNAVAILABLE, str(error))
    except NoSuchTreeError as error:
        await abort(context, _INVALID, str(error))
