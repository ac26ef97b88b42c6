"""The history of an account: pages of records with their results and effects.

A record is in the history of every account that it changed. A refused record is in the history of
those accounts that it names and its signer owns. An expired hold is in the histories of payer and
payee, at the record before which it expired.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from tallystick.errors import InvalidArgument, ProtocolError
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import cont
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import (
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
from tallystick_ledger.records import Kind, Raw, Record, decode, decode_head, head_fields
from tallystick_ledger.results import Effect, decode_effects
from tallystick_proto.v1 import ledger_pb2

# ListRecordsResponse.records: numbers, flags, effects; envelope id, signer, code, detail, record.
_ROW: Final = struct.Struct("<QQQHHI16s32sHHI8x128s16s")
_KINDS: Final = frozenset(Kind)
_HOLD_EXPIRED: Final = 1
_ONLY_EXPIRED: Final = 2
_CONT_HASH: Final = slice(80, 112)  # of a head that has CONTs


class Outcome(IntEnum):
    """Which records to return."""

    ANY = 0
    EXECUTED = 1  # and expired holds
    REFUSED = 2


@dataclass(frozen=True, slots=True)
class HistoryFilter:
    """Selects a part of an account's history: records that match all given attributes.

    Attributes:
        kinds: These kinds; empty for all, including expired holds.
        outcome: Executed or refused records.
        code: Refused with this code; None for any.
        counterparty: Also in this account's history. Refused records are only in their signer's.
        since_ns: Not older than this, nanoseconds since 1970.
        until_ns: Older than this; 0 for no end.
    """

    kinds: tuple[Kind, ...] = ()
    outcome: Outcome = Outcome.ANY
    code: Code | None = None
    counterparty: AccountId | None = None
    since_ns: int = 0
    until_ns: int = 0

    def message(self) -> ledger_pb2.HistoryFilter:
        """Returns the filter as a part of the request.

        Raises:
            InvalidArgument: No record can match this.
        """
        if self.counterparty is not None and len(self.counterparty) != ID_BYTES:
            raise InvalidArgument("A counterparty's id has 16 bytes.")
        if self.code is not None and (self.code == Code.OK or self.outcome is Outcome.EXECUTED):
            raise InvalidArgument("An executed record has no code.", advice="Ask for the outcome.")
        if not (0 <= self.since_ns < 2**64 and 0 <= self.until_ns < 2**64):
            raise InvalidArgument("Times are nanoseconds since 1970.")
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
    """One entry of an account's history.

    Attributes:
        sequence: The record's sequence number in the ledger.
        timestamp_ns: The record's timestamp, nanoseconds since 1970.
        hold_expired: Whether a hold of the account expired just before it; see `effects`.
        envelope_id: 16 bytes. None if the record itself does not concern the account; then all
            following attributes except `effects` are None, too.
        envelope_sequence: Sequence number of its envelope's first record.
        signer: The key that signed it.
        code: OK, or why it was refused.
        detail: Zero, unless semantics.md says otherwise.
        data: The record's 128 bytes; empty for None.
        effects: Its computed effects on this account: captures, releases, expiries.
        conts: The record's CONTs, 128 bytes each; empty if they were not requested.
        made: Id of the hold, mandate, channel or grant that it made, 16 bytes; empty for none.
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
        """Whether the record took effect."""
        return self.code == Code.OK

    @property
    def kind(self) -> int | None:
        """The record's kind: a `Kind`, or the number of a kind that this version does not know."""
        if not self.data:
            return None
        number = int.from_bytes(self.data[:2], "little")
        return Kind(number) if number in _KINDS else number

    @property
    def record(self) -> Record | Raw | None:
        """The record, decoded at each access.

        Without its CONTs, it has only the fields of its head, see `decode_head`.

        Raises:
            LedgerError: This version does not know its kind, or it was refused as malformed.
        """
        if not self.data:
            return None
        return decode(self.data + self.conts) if self.conts else decode_head(self.data)

    def is_made_by(self, principal: PrincipalId, ledger_id: LedgerId) -> bool:
        """Whether a key of this principal signed what the record made, as the id of that shows."""
        if self.envelope_id is None or self.envelope_sequence is None:
            return False
        index = self.sequence - self.envelope_sequence
        return self.made == object_id(ledger_id, principal, self.envelope_id, index)


@dataclass(frozen=True, slots=True)
class RecordPage:
    """A page of an account's history.

    Attributes:
        records: In the requested order; can be empty although more follow.
        page_token: Requests the next page; empty on the last one.
        next_sequence: The history ends before this sequence number.
    """

    records: tuple[HistoryRecord, ...]
    page_token: bytes
    next_sequence: SequenceNumber


def decode_page(answer: ledger_pb2.ListRecordsResponse, *, with_conts: bool) -> RecordPage:
    """Decodes an answer.

    Raises:
        ProtocolError: The answer is not valid.
    """
    records = decode_records(answer, with_conts=with_conts)
    return RecordPage(records, answer.page_token, SequenceNumber(answer.next_sequence))


def decode_records(
    answer: ledger_pb2.ListRecordsResponse | ledger_pb2.WatchResponse, *, with_conts: bool
) -> tuple[HistoryRecord, ...]:
    """Decodes the rows of an answer, 240 bytes each, with their effects and CONTs.

    Raises:
        ProtocolError: They are not valid, or do not fit together.
    """
    try:
        return tuple(_records(answer.records, answer.effects, answer.conts, with_conts))
    except (LedgerError, ValueError, struct.error) as error:
        raise ProtocolError(f"A node's answer about a history is unusable: {error}.") from error


def _records(
    rows: bytes, effects: bytes, conts: bytes, with_conts: bool
) -> Iterator[HistoryRecord]:
    start = cont_start = 0
    for row in _ROW.iter_unpack(rows):
        (
            sequence,
            timestamp_ns,
            first,
            flags,
            _,
            count,
            envelope_id,
            signer,
            code,
            _,
            detail,
            data,
            made,
        ) = row
        end = start + count * EFFECT_BYTES
        if end > len(effects):
            raise ValueError("effects are missing")
        own, start = decode_effects(effects[start:end]), end
        is_hidden = bool(flags & _ONLY_EXPIRED)
        own_conts = b""
        if with_conts and not is_hidden:
            own_conts = _conts_of(data, conts, cont_start)
            cont_start += len(own_conts)
        yield HistoryRecord(
            SequenceNumber(sequence),
            TimestampNs(timestamp_ns),
            bool(flags & _HOLD_EXPIRED),
            None if is_hidden else EnvelopeId(envelope_id),
            None if is_hidden else SequenceNumber(first),
            None if is_hidden else PublicKey(signer),
            Code(code),
            detail,
            b"" if is_hidden else data,
            tuple(own),
            own_conts,
            made if any(made) else b"",
        )
    if start != len(effects):
        raise ValueError("there are more effects than the records have")
    if cont_start != len(conts):
        raise ValueError("there are more CONTs than the records have")


def _conts_of(head: bytes, conts: bytes, start: int) -> bytes:
    """Returns the CONTs of a head, which begin at `start`, after checking the head's hash of them.

    Raises:
        ValueError: The hash differs.
    """
    _, _, count = head_fields(head)
    if count == 0:
        return b""
    own = conts[start : start + count * RECORD_BYTES]
    if len(own) != count * RECORD_BYTES or cont.cont_hash(own) != head[_CONT_HASH]:
        raise ValueError("CONTs are missing or not those of their record")
    return own
