"""Account history: filters, records and pages.

An executed record appears in the history of every account that it changed. A rejected record
appears only for the accounts that it names and its signer owns. A hold's expiry appears for both
payer and payee, attached to the next record.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache
from typing import Final, TypeAlias

from tallystick.errors import InvalidArgument, ProtocolError
from tallystick.limits import MAX_PAGE_RECORDS
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    EnvelopeId,
    LedgerId,
    PrincipalId,
    PublicKey,
    SequenceNumber,
    TimestampNs,
    object_id,
)
from tallystick_ledger.limits import EFFECT_BYTES, ID_BYTES, RECORD_BYTES
from tallystick_ledger.records import Kind, Raw, Record, decode, decode_head
from tallystick_ledger.results import Effect, decode_effects
from tallystick_proto.v1 import changes_pb2, ledger_pb2

# ListRecordsResponse.records: numbers, flags, effects; envelope id, signer, code, detail, record.
_ROW: Final = struct.Struct("<QQQH2xI16s32sH2xI8x128s16s")
_KINDS: Final = {int(kind): kind for kind in Kind}
_HOLD_EXPIRED: Final = 1
_ONLY_EXPIRED: Final = 2
_CONT_COUNT: Final = struct.Struct("<4xH")
_CONT_HASH: Final = slice(80, 112)  # of a head that has CONTs


class Outcome(IntEnum):
    """Selects history records by whether they were executed or rejected."""

    ANY = 0
    EXECUTED = 1  # and expired holds
    REFUSED = 2


@dataclass(frozen=True, slots=True)
class HistoryFilter:
    """Criteria that select records from an account's history.

    A record must match all of the given attributes.

    Attributes:
        kinds: The record kinds to include. Empty includes all kinds and hold expiries.
        outcome: Whether to include executed records, rejected records, or both.
        code: Only records rejected with this code.
        counterparty: Only records that are also in this account's history. Rejected records appear
            only in their signer's.
        since_ns: The inclusive start time, in Unix nanoseconds.
        until_ns: The exclusive end time, or 0 for none.
    """

    kinds: tuple[Kind, ...] = ()
    outcome: Outcome = Outcome.ANY
    code: Code | None = None
    counterparty: AccountId | None = None
    since_ns: int = 0
    until_ns: int = 0

    def message(self) -> ledger_pb2.HistoryFilter:
        """Validates the filter and returns it as a protobuf message.

        Raises:
            InvalidArgument: A field is invalid, or no record could match.
        """
        if self.counterparty is not None and len(self.counterparty) != ID_BYTES:
            raise InvalidArgument("counterparty must be a 16-byte ID.")
        if self.code is not None and (self.code == Code.OK or self.outcome is Outcome.EXECUTED):
            raise InvalidArgument(
                "The code filter applies only to rejected records.",
                advice="Filter by outcome instead.",
            )
        if not (0 <= self.since_ns < 2**64 and 0 <= self.until_ns < 2**64):
            raise InvalidArgument(
                "since_ns and until_ns must be Unix nanoseconds from 0 to 2**64 - 1."
            )
        return ledger_pb2.HistoryFilter(
            kinds=self.kinds,
            outcome="OUTCOME_UNSPECIFIED" if self.outcome is Outcome.ANY else self.outcome.name,
            code=0 if self.code is None else self.code,
            counterparty=self.counterparty or b"",
            since_ns=self.since_ns,
            until_ns=self.until_ns,
        )


@dataclass(frozen=True, slots=True)
class HistoryRecord:
    """One record in an account's history, with its result and effects.

    Attributes:
        sequence: The record's sequence number in the ledger.
        timestamp_ns: The record's timestamp, in Unix nanoseconds.
        hold_expired: Whether one of the account's holds expired just before this record. See
            `effects`.
        envelope_id: The 16-byte envelope ID. None if the record itself does not involve the
            account, in which case only `effects` is filled in below.
        envelope_sequence: The sequence number of the envelope's first record.
        signer: The key that signed the envelope.
        code: OK, or the reason that the record was rejected.
        detail: Zero unless semantics.md specifies otherwise.
        data: The record's 128 bytes, or empty if it does not involve the account.
        effects: The captures, releases and expiries that the ledger computed for this account.
        conts: The record's CONT records, 128 bytes each. Empty unless requested.
        made: The 16-byte ID of the hold, mandate, channel or grant that it created, or empty.
    """

    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    hold_expired: bool
    envelope_id: EnvelopeId | None
    envelope_sequence: SequenceNumber | None
    signer: PublicKey | None
    code: Code
    detail: int
    data: bytes
    effects: tuple[Effect, ...]
    conts: bytes = b""
    made: bytes = b""

    @property
    def ok(self) -> bool:
        return self.code == Code.OK

    @property
    def kind(self) -> int | None:
        """The record's `Kind`, an int for an unknown kind, or None if `data` is empty."""
        if not self.data:
            return None
        number = int.from_bytes(self.data[:2], "little")
        return _KINDS.get(number, number)

    @property
    def record(self) -> Record | Raw | None:
        """The decoded record, or None if `data` is empty.

        Without its CONT records, only the head's fields are set. See `decode_head`.

        Raises:
            LedgerError: The kind is unknown to this version, or the record is malformed.
        """
        if not self.data:
            return None
        return _decode_record(bytes(self.data), bytes(self.conts))

    def is_made_by(self, principal: PrincipalId, ledger_id: LedgerId) -> bool:
        """Whether `principal` created the object whose ID is in this record's `made` field."""
        if self.envelope_id is None or self.envelope_sequence is None:
            return False
        index = self.sequence - self.envelope_sequence
        return self.made == object_id(ledger_id, principal, self.envelope_id, index)


@lru_cache(2 * MAX_PAGE_RECORDS)  # callers pass over a page and its holds several times
def _decode_record(data: bytes, conts: bytes) -> Record | Raw:
    return decode(data + conts) if conts else decode_head(data)


@dataclass(slots=True)  # not frozen, which would triple the time to create one
class RawRecord:
    """A `HistoryRecord` whose code and effects have not been decoded."""

    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    flags: int
    envelope_id: EnvelopeId
    envelope_sequence: SequenceNumber
    signer: PublicKey
    code: int
    detail: int
    data: bytes
    effects: bytes
    conts: bytes
    made: bytes

    def decode(self) -> HistoryRecord:
        """Returns the decoded record.

        Raises:
            ProtocolError: The code or an effect is invalid.
        """
        try:
            code, effects = Code(self.code), tuple(decode_effects(self.effects))
        except (LedgerError, ValueError) as error:
            raise _invalid_response(error) from error
        is_hidden = self.flags & _ONLY_EXPIRED
        return HistoryRecord(
            self.sequence,
            self.timestamp_ns,
            bool(self.flags & _HOLD_EXPIRED),
            None if is_hidden else self.envelope_id,
            None if is_hidden else self.envelope_sequence,
            None if is_hidden else self.signer,
            code,
            self.detail,
            self.data,
            effects,
            self.conts,
            self.made,
        )


AnyRecord: TypeAlias = HistoryRecord | RawRecord


@dataclass(frozen=True, slots=True)
class RecordPage:
    """One page of an account's history.

    Attributes:
        records: The records, in the requested order. May be empty even if more pages follow.
        page_token: The token for the next page, or empty on the last page.
        next_sequence: The first sequence number that the history does not cover yet.
    """

    records: tuple[HistoryRecord, ...]
    page_token: bytes
    next_sequence: SequenceNumber


def decode_page(answer: ledger_pb2.ListRecordsResponse, *, with_conts: bool) -> RecordPage:
    """Converts a `ListRecords` response to a `RecordPage`.

    Raises:
        ProtocolError: The response is invalid.
    """
    records = decode_records(answer, with_conts=with_conts)
    return RecordPage(records, answer.page_token, SequenceNumber(answer.next_sequence))


def decode_records(
    answer: ledger_pb2.ListRecordsResponse | changes_pb2.ListChangesResponse, *, with_conts: bool
) -> tuple[HistoryRecord, ...]:
    """Decodes a response's 240-byte history rows, with their effects and CONT records.

    Raises:
        ProtocolError: The data is invalid or inconsistent.
    """
    return tuple(each.decode() for each in split_records(answer, with_conts=with_conts))


def split_records(
    answer: ledger_pb2.ListRecordsResponse | changes_pb2.ListChangesResponse, *, with_conts: bool
) -> list[RawRecord]:
    """Returns each history row of a response with the bytes of its effects and CONT records.

    Raises:
        ProtocolError: The data is inconsistent.
    """
    try:
        return list(_split_records(answer.records, answer.effects, answer.conts, with_conts))
    except (ValueError, struct.error) as error:
        raise _invalid_response(error) from error


def _invalid_response(error: Exception) -> ProtocolError:
    return ProtocolError(f"Invalid history response from a node: {error}.")


def _split_records(
    rows: bytes, effects: bytes, conts: bytes, with_conts: bool
) -> Iterator[RawRecord]:
    start = cont_start = 0
    for row in _ROW.iter_unpack(rows):
        sequence, at_ns, first, flags, count, envelope_id, signer, code, detail, data, made = row
        end, own_conts = start + count * EFFECT_BYTES, b""
        if flags & _ONLY_EXPIRED:
            data = b""
        elif with_conts:
            own_conts = _continuation_records(data, conts, cont_start)
            cont_start += len(own_conts)
        yield RawRecord(
            sequence,
            at_ns,
            flags,
            envelope_id,
            first,
            signer,
            code,
            detail,
            data,
            effects[start:end],
            own_conts,
            b"" if made == NO_ID else made,
        )
        start = end
    if start > len(effects):
        raise ValueError("the response has fewer balance effects than its records declare")
    if start != len(effects):
        raise ValueError("the response has more balance effects than its records declare")
    if cont_start != len(conts):
        raise ValueError(
            "the response has more continuation (CONT) records than its records declare"
        )


def _continuation_records(head: bytes, conts: bytes, start: int) -> bytes:
    """Returns a record's continuation (CONT) records, verified against the hash in the main record.

    Raises:
        ValueError: The hash does not match.
    """
    (count,) = _CONT_COUNT.unpack_from(head)
    if count == 0:
        return b""
    own = conts[start : start + count * RECORD_BYTES]
    if len(own) != count * RECORD_BYTES or continuation_records.cont_hash(own) != head[_CONT_HASH]:
        raise ValueError(
            "the response's continuation (CONT) records are missing or do not match their record"
        )
    return own
