"""Finds records by idempotency key, with confirmation by a second node.

A false "used" keeps a payee from being paid, and a false "not found" can cause a second payment
under another key. All nodes are therefore asked, and only what two of them report counts.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tallystick import limits
from tallystick.environment import Environment
from tallystick.errors import AccessDenied, ConnectionFailed, ProtocolError, TallystickError
from tallystick.errors.key_lookups import KeyLookup, ReplayedReceipt
from tallystick.reading.read_requests import Reader
from tallystick.transport.node_pool import NodePool
from tallystick.transport.nodes import FIND_RECORDS
from tallystick.transport.retry import request_backoff
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import (
    EnvelopeId,
    LedgerId,
    PrincipalId,
    SequenceNumber,
    TimestampNs,
    object_id,
)
from tallystick_ledger.limits import ID_BYTES, RECORD_BYTES
from tallystick_ledger.records import Channel, Grant, Raw, Reserve, decode
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1.idempotency_pb2 import FindRecordsRequest, FindRecordsResponse, KeyedRecord

# How much two nodes may differ on `complete_since_ns`, because they read at different moments.
_TOLERANCE_NS: Final = 10_000_000_000


@dataclass(frozen=True, slots=True)
class KeyFinder:
    """Looks up the idempotency keys of `principal`, with requests that `read_key` signs.

    `deadline_s` is the timeout for each page of keys.
    """

    pool: NodePool
    reader: Reader
    ledger_id: LedgerId
    environment: Environment
    attempt_timeout_s: float
    principal: PrincipalId
    read_key: SigningKey
    deadline_s: float

    async def find(self, group: int, numbers: Sequence[int]) -> list[KeyLookup]:
        """Returns the confirmed result for each key's number, in order.

        Raises:
            ProtocolError: The nodes rejected the request as malformed.
            AccessDenied: The read key may not read the principal's records.
            ConnectionFailed: No two nodes agreed in time.
        """
        found: list[KeyLookup] = []
        while page := numbers[len(found) : len(found) + limits.MAX_KEYS_PER_LOOKUP]:
            keys = b"".join(number.to_bytes(ID_BYTES, "little") for number in page)
            response = await self._confirmed(
                FindRecordsRequest(principal=self.principal, group=group, idempotency_keys=keys)
            )
            since_ns = TimestampNs(response.complete_since_ns)
            unused, records = self._decode(KeyedRecord(), since_ns), response.records[: len(page)]
            found += [self._decode(each, since_ns) if each.sequence else unused for each in records]
        return found

    async def _confirmed(self, request: FindRecordsRequest) -> FindRecordsResponse:
        backoff = request_backoff(self.environment.jitter)
        failure: TallystickError = ConnectionFailed("No two nodes confirmed the lookup of the key.")
        with suppress(TimeoutError):
            async with asyncio.timeout(self.deadline_s):
                while not isinstance(response := await self._ask_all(request), FindRecordsResponse):
                    failure = response or failure
                    await asyncio.sleep(backoff.next_delay_s())
                return response
        raise failure

    async def _ask_all(
        self, request: FindRecordsRequest
    ) -> FindRecordsResponse | TallystickError | None:
        """Returns what two nodes agree on.

        If another attempt may succeed, returns a single node's rejection, or None.
        """
        timeout_s = max(self.attempt_timeout_s, limits.KEY_LOOKUP_TIMEOUT_S)
        calls = [
            asyncio.create_task(self._ask(address, request, timeout_s))
            for address in self.pool.witnesses
        ]
        responses: list[FindRecordsResponse] = []
        rejections: list[TallystickError] = []
        without_records = None
        try:
            for call in asyncio.as_completed(calls):
                response = await call
                if isinstance(response, AccessDenied | ProtocolError):
                    rejections.append(response)
                    if len(rejections) >= len(calls) - 1:
                        break
                elif isinstance(response, FindRecordsResponse) and response.records:
                    for other in [response] if self.pool.is_single_node else responses:
                        shared = _shared(response, other)
                        if shared and response.records == other.records:
                            return shared
                        without_records = without_records or shared
                    responses.append(response)
        finally:
            for task in calls:
                task.cancel()
        if rejections and len(responses) <= 1:
            if len(rejections) == 1 < len(calls) - 1:
                return rejections[0]
            raise rejections[0]
        return without_records

    async def _ask(
        self, address: str, request: FindRecordsRequest, timeout_s: float
    ) -> FindRecordsResponse | TallystickError:
        try:
            return await self.reader.ask_once(
                address, FIND_RECORDS, request, self.read_key, timeout_s, max_s=self.deadline_s
            )
        except (AccessDenied, ConnectionFailed, ProtocolError) as error:
            return error

    def _decode(self, found: KeyedRecord, since_ns: TimestampNs) -> KeyLookup:
        position = SequenceNumber(found.sequence), TimestampNs(found.timestamp_ns)
        envelope_id, made = EnvelopeId(found.envelope_id), b""
        try:
            record = decode(found.record) if found.record else None
            if isinstance(record, Reserve | Channel | Grant):
                made = object_id(self.ledger_id, self.principal, envelope_id, found.index)
        except LedgerError as error:
            raise ProtocolError(f"Failed to decode record {found.sequence}: {error}.") from error
        if record is None or isinstance(record, Raw):
            return KeyLookup(*position, since_ns)
        count = len(found.record) // RECORD_BYTES
        receipt = ReplayedReceipt(envelope_id, *position, count, duplicate=True)
        return KeyLookup(*position, since_ns, record, receipt, made)


def _shared(one: FindRecordsResponse, other: FindRecordsResponse) -> FindRecordsResponse | None:
    """Returns what both responses report, or None if they contradict each other.

    A record is left out if only one of the nodes could read it from the archive.
    """
    if abs(one.complete_since_ns - other.complete_since_ns) > _TOLERANCE_NS:
        return None
    records = []
    for first, second in zip(one.records, other.records, strict=False):
        if first == second:
            records.append(first)
        elif (first.sequence, first.timestamp_ns) == (second.sequence, second.timestamp_ns):
            records.append(KeyedRecord(sequence=first.sequence, timestamp_ns=first.timestamp_ns))
        else:
            return None
    since_ns = max(one.complete_since_ns, other.complete_since_ns)
    return FindRecordsResponse(records=records, complete_since_ns=since_ns)
