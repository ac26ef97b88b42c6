"""The FindRecords RPC of ``tallystick.v1.Idempotency``, which finds records by idempotency key.

The kernel's table of retained keys has each record's sequence number, so a lookup costs a probe of
a hash table and the read of one block. Without the archive, a key is still reported as used.

The request names the principal, so a denial is explicit: "not found" would invite a second payment.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import ClassVar, Final

import grpc
from google.protobuf.descriptor import ServiceDescriptor
from tallystick_core import cut_conts, cut_records

from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import Group
from tallystick_node.clients import access
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.read_service import ReadService, Work, check_ids, wait_for_state
from tallystick_node.errors import ArchiveUnavailableError
from tallystick_node.limits import MAX_PAGE_BLOCK_BYTES, MAX_PAGE_BYTES, MAX_PAGE_RECORDS
from tallystick_node.reading.shared_threads import FairThreadPool
from tallystick_proto.v1 import idempotency_pb2 as pb
from tallystick_proto.v1.ledger_pb2 import ReadOptions

# Of a row from `cut_records`: the record's index in its envelope, the envelope's id, the record.
_CUT: Final = struct.Struct("<4xI8x16s32x128s")
_INVALID: Final = grpc.StatusCode.INVALID_ARGUMENT


@dataclass(frozen=True, kw_only=True)
class IdempotencyService(ReadService):
    SERVICE: ClassVar[ServiceDescriptor] = pb.DESCRIPTOR.services_by_name["Idempotency"]

    lookups: FairThreadPool

    def methods(self) -> dict[str, Work]:
        return {"FindRecords": self.find_records}

    async def find_records(
        self, request: pb.FindRecordsRequest, caller: Caller, context: RawContext
    ) -> pb.FindRecordsResponse:
        if len(request.principal) != ID_BYTES:
            await abort(context, _INVALID, "invalid principal id: expected 16 bytes")
        if request.group not in set(Group):
            message = f"invalid group {request.group}: expected the upper byte of a record kind"
            await abort(context, _INVALID, message)
        keys = request.idempotency_keys
        await check_ids(keys, MAX_PAGE_RECORDS, context)
        await wait_for_state(self.reads, ReadOptions(), context)
        reader = caller.reader()
        access.require_envelope_reader(reader, request.principal)
        uses, since_ns = self.kernel.reference_uses(request.principal, request.group, keys)
        # The kernel applies a block before the store has indexed it.
        newest = max(sequence for sequence, _ in uses)
        await wait_for_state(self.reads, ReadOptions(stale=True, at_least_sequence=newest), context)
        read = partial(self._read_records, uses)
        try:
            records = await self.lookups.run(reader.principal, read)
        except ArchiveUnavailableError as error:
            self.authenticator.on_failure(error)
            records = await self.lookups.run(reader.principal, partial(read, skip_archive=True))
        return pb.FindRecordsResponse(records=records, complete_since_ns=since_ns)

    def _read_records(
        self, uses: Sequence[tuple[int, int]], *, skip_archive: bool = False
    ) -> list[pb.KeyedRecord]:
        """Reads the record of each sequence number and timestamp, up to the limits of a page."""
        records: list[pb.KeyedRecord] = []
        counted: set[int] = set()
        log_bytes = response_bytes = 0
        for sequence, timestamp_ns in uses:
            if log_bytes >= MAX_PAGE_BLOCK_BYTES or response_bytes >= MAX_PAGE_BYTES:
                break
            found = pb.KeyedRecord(sequence=sequence, timestamp_ns=timestamp_ns)
            records.append(found)
            if not sequence:
                continue
            try:
                block = self.reads.blocks.block_of(sequence)
            except ArchiveUnavailableError:
                if skip_archive:
                    continue
                raise
            if block.first_sequence not in counted:
                counted.add(block.first_sequence)
                log_bytes += len(block.content)
            wanted = struct.pack("<Q", sequence)
            found.index, found.envelope_id, head = _CUT.unpack(cut_records(block.content, wanted))
            found.record = head + cut_conts(block.content, wanted)
            response_bytes += len(found.record)
        return records
