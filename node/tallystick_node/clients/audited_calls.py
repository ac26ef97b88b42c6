"""Builds audit log entries for calls made with AUDIT keys.

Requests are described generically from their fields, so new RPCs need no code here. Each entry
lists the ids that the call touched: ids in the request; the accounts of holds, channels and
nettings; accounts that an envelope's records name or post to; and the owners of all those accounts.
A search for a principal therefore finds reads of any of its accounts.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from google.protobuf.message import Message
from tallystick_core import Kernel

from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.limits import (
    EFFECT_BYTES,
    ENVELOPE_PREFIX_BYTES,
    ID_BYTES,
    RECORD_BYTES,
)
from tallystick_ledger.records import decode
from tallystick_ledger.results import decode_effects
from tallystick_ledger.state_rows import AccountRow, MemberRow, Table
from tallystick_node.environment import THIS_MACHINE
from tallystick_node.limits import (
    MAX_ASKED_CHARACTERS,
    MAX_CONCERNED_IDS,
    MAX_SEARCHED_RECORDS,
)
from tallystick_node.storage.audit_log import AuditRead
from tallystick_proto.v1 import ledger_pb2 as pb
from tallystick_proto.v1.idempotency_pb2 import FindRecordsResponse
from tallystick_proto.v1.monitoring_pb2 import GetHealthResponse

# Fields that control paging or consistency, not which data is requested.
_LEFT_OUT: Final = frozenset({"options", "page_token", "after", "behind"})
_PUBLIC_KEY: Final = "key"
_NOT_IDS: Final = (_PUBLIC_KEY, "idempotency_keys")
_NOBODY: Final = bytes(ID_BYTES)
_OWNER: Final = AccountRow.LAYOUT.slice_of("owner")
_MEMBER: Final = MemberRow.LAYOUT.slice_of("account")
_OF_TABLES: Final = ("table", "of")  # fields that hold a state table number
_TOLD_IDS: Final = 8
_SEARCHED_IDS: Final = 4 * MAX_CONCERNED_IDS  # includes duplicates
_TABLE: Final = {pb.GetHoldsResponse: Table.HOLD, pb.GetChannelsResponse: Table.CHANNEL}


@dataclass(frozen=True)
class AuditedCalls:
    """Records each call made with an AUDIT key in the audit log.

    Attributes:
        kernel: The state, used to look up account owners.
        note: Writes an entry to the audit log. Raises AuditLogError on failure.
        principal_of: `Reads.find_principal`.
    """

    kernel: Kernel
    note: Callable[[AuditRead], None]
    principal_of: Callable[[bytes, int, int], bytes | None]

    def log_call(
        self, key: PublicKey, method: str, request: Message, answer: Message | None
    ) -> None:
        """Logs a call, with the ids it touched.

        `method` is the RPC's full name. `answer` is the first response message, not yet sent, or
        None if the call failed.

        Raises:
            AuditLogError: The call could not be logged, so the response must not be sent.
        """
        ids, has_more = self._accessed_ids(request, answer)
        self.note(
            AuditRead(
                THIS_MACHINE.clock_ns(),
                key,
                method.rpartition("/")[2],
                " ".join(_format_fields(request))[:MAX_ASKED_CHARACTERS],
                b"".join(ids),
                has_more,
                answer is not None,
            )
        )

    def _accessed_ids(self, request: Message, answer: Message | None) -> tuple[list[bytes], bool]:
        """Returns the ids that a call touched, and whether the list was truncated."""
        behind = list(self._ids_in_response(request, answer))
        named = dict.fromkeys((*_ids_in_request(request), *behind))
        named.pop(_NOBODY, None)
        ids = list(islice(named, MAX_CONCERNED_IDS))
        accounts = AccountRow.split(self.kernel.rows(Table.ACCOUNT, b"".join(ids)))
        owners = (row[_OWNER] for row in accounts)
        found = dict.fromkeys((*ids, *owners))
        found.pop(_NOBODY, None)
        has_more = (
            max(len(named), len(found)) > MAX_CONCERNED_IDS
            or len(behind) >= _SEARCHED_IDS
            or _exceeds_scan_limit(answer)
        )
        return list(islice(found, MAX_CONCERNED_IDS)), has_more

    def _ids_in_response(self, request: Message, answer: Message | None) -> Iterator[bytes]:
        """Yields the accounts and principals that appear in a response."""
        if isinstance(answer, pb.GetHoldsResponse | pb.GetChannelsResponse | pb.GetRowsResponse):
            table = getattr(request, "table", None) or _TABLE[type(answer)]
            yield from split_ids(self.kernel.concerned(table, answer.rows, _SEARCHED_IDS))
        elif isinstance(answer, pb.GetNettingResponse):
            yield from (row[_MEMBER] for row in MemberRow.split(answer.members))
        elif isinstance(answer, GetHealthResponse):
            quotas = answer.details.capacity.fullest_quotas.values()
            yield from sorted(each.principal for each in quotas if each.principal)
        elif isinstance(answer, FindRecordsResponse):
            yield from _record_accounts(each.record for each in answer.records if each.record)
        elif isinstance(answer, pb.GetEnvelopeResponse) and answer.envelope:
            envelope = Envelope.parse(answer.envelope)
            yield self.principal_of(answer.envelope, answer.first_sequence, answer.code) or _NOBODY
            yield from _record_accounts(bytes(head.data) for head in envelope.heads())
            for effect in decode_effects(answer.effects[: MAX_SEARCHED_RECORDS * EFFECT_BYTES]):
                yield from (effect.debit_account, effect.credit_account)


def _exceeds_scan_limit(answer: Message | None) -> bool:
    """Returns whether a response has more records or effects than are scanned for ids."""
    if isinstance(answer, FindRecordsResponse):
        return len(answer.records) > MAX_SEARCHED_RECORDS
    return isinstance(answer, pb.GetEnvelopeResponse) and (
        len(answer.envelope) > ENVELOPE_PREFIX_BYTES + MAX_SEARCHED_RECORDS * RECORD_BYTES
        or len(answer.effects) > MAX_SEARCHED_RECORDS * EFFECT_BYTES
    )


def _record_accounts(records: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the accounts that the first `MAX_SEARCHED_RECORDS` records refer to."""
    for data in islice(records, MAX_SEARCHED_RECORDS):
        try:
            record = decode(data)
        except LedgerError:  # rejected as malformed, so it touched no account
            continue
        yield from (getattr(record, name) for name in getattr(record, "ACCOUNTS", ()))


def _ids_in_request(request: Message) -> Iterator[bytes]:
    for field, value in request.ListFields():
        if field.name in _LEFT_OUT:
            continue
        if isinstance(value, Message):
            yield from _ids_in_request(value)
        elif isinstance(value, bytes) and field.name not in _NOT_IDS and len(value) % ID_BYTES == 0:
            yield from split_ids(value)


def split_ids(ids: bytes) -> Iterator[bytes]:
    return (ids[start : start + ID_BYTES] for start in range(0, len(ids), ID_BYTES))


def _format_fields(request: Message) -> Iterator[str]:
    """Yields a request's fields as `name=value` strings for the audit log."""
    for field, value in request.ListFields():
        if field.name in _LEFT_OUT:
            continue
        if isinstance(value, Message):
            yield from _format_fields(value)
        elif value is True:
            yield field.name
        elif field.name in _OF_TABLES and value in set(Table):
            yield f"{field.name}={Table(value).name}"
        elif field.name == _PUBLIC_KEY:
            yield f"{field.name}={value.hex()}"
        else:
            yield f"{field.name}={_format_value(value)}"


def _format_value(value: object) -> str:
    if isinstance(value, bytes):
        ids = [each.hex() for each in islice(split_ids(value), _TOLD_IDS)]
        more = -(-len(value) // ID_BYTES) - len(ids)
        return ",".join(ids) + (f" and {more:,} more" if more else "")
    if isinstance(value, str | int):
        return str(value)
    return ",".join(map(_format_value, value)) if isinstance(value, Iterable) else str(value)
