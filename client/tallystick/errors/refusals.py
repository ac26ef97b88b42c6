"""The ledger's answer to an envelope: a receipt, or a refusal as an error.

An ordered envelope gets a `Receipt`. It keeps the results as the bytes that the node sent: 16 for
each record, or none if all records succeeded. So an envelope of 8,190 records does not cost 8,190
objects.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from tallystick.errors.base import BY_CODE, TallystickError
from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import EnvelopeId, SequenceNumber, TimestampNs

# code, flags, detail, reserved: format.md section 7.
_RESULT: Final = struct.Struct("<HHIQ")


@dataclass(frozen=True, slots=True)
class RecordResult:
    """One record's result.

    Attributes:
        code: OK, or why the record was refused.
        detail: Zero, unless semantics.md says otherwise. With OK, how many more operators must
            sign.
        sequence: The record's sequence number in the ledger.
        timestamp_ns: The record's timestamp, nanoseconds since 1970.
    """

    code: Code
    detail: int
    sequence: SequenceNumber
    timestamp_ns: TimestampNs

    @property
    def ok(self) -> bool:
        """Whether the record took effect."""
        return self.code == Code.OK and not self.detail


@dataclass(frozen=True, slots=True)
class Receipt:
    """An ordered envelope, on the disks of a majority of the nodes, with its records' results.

    Attributes:
        envelope_id: 16 bytes, as in the header.
        sequence: Sequence number of its first record; record i has `sequence + i`.
        timestamp_ns: Timestamp of its first record; record i has `timestamp_ns + i`.
        record_count: Records in it, CONTs included.
        result_bytes: 16 bytes for each record, see format.md; empty if all are OK.
        duplicate: Whether the same envelope was ordered before, and this is the first answer.
    """

    envelope_id: EnvelopeId
    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    record_count: int
    result_bytes: bytes = b""
    duplicate: bool = False

    @property
    def ok(self) -> bool:
        """Whether every record took effect."""
        return not any(self.result_bytes)

    @property
    def results(self) -> tuple[RecordResult, ...]:
        """The result of each record, in order. Each access builds a new tuple."""
        return tuple(self[index] for index in range(self.record_count))

    @property
    def refusals(self) -> Iterator[tuple[int, RecordResult]]:
        """Yields (index, result) of each record that was refused."""
        if self.ok:
            return
        for index, (code, _, _, _) in enumerate(_RESULT.iter_unpack(self.result_bytes)):
            if code:
                yield index, self[index]

    @property
    def ok_count(self) -> int:
        """Number of records that took effect, CONTs included."""
        return self.record_count - sum(1 for _ in self.refusals)

    @property
    def missing_signatures(self) -> int:
        """How many more operators must sign before everything takes effect; 0 if it has.

        Changes of the ledger itself need a quorum of its operators: see `client.orders`.
        """
        results = _RESULT.iter_unpack(self.result_bytes)
        return max((detail for code, _, detail, _ in results if not code), default=0)

    def __getitem__(self, index: int) -> RecordResult:
        """Returns the result of the record at `index`.

        Raises:
            IndexError: there is no such record.
        """
        if not 0 <= index < self.record_count:
            raise IndexError(f"record {index} of {self.record_count}")
        code, detail = 0, 0
        if self.result_bytes:
            code, _, detail, _ = _RESULT.unpack_from(self.result_bytes, index * limits.RESULT_BYTES)
        return RecordResult(
            Code(code),
            detail,
            SequenceNumber(self.sequence + index),
            TimestampNs(self.timestamp_ns + index),
        )

    def error(self) -> "RecordRefused | None":
        """Returns the first refusal, or None if every record took effect.

        In an ATOMIC envelope, this is the record that failed, not those undone because of it.
        """
        first: RecordRefused | None = None
        for index, result in self.refusals:
            if result.code != Code.ATOMIC_ABORTED:
                return record_refused(result.code, index, result.detail, self)
            first = first or record_refused(result.code, index, result.detail, self)
        return first

    def require_ok(self) -> "Receipt":
        """Returns this receipt.

        Raises:
            RecordRefused: A record was refused; the subclass says why.
        """
        error = self.error()
        if error is not None:
            raise error
        return self


class RecordRefused(TallystickError):  # noqa: N818 - says what happened
    """A record was ordered and refused: it is in the ledger with its code, but had no effect.

    Attributes:
        refusal: The code of format.md section 11.
        index: Index of the record in its envelope.
        detail: The result's `detail`: with ATOMIC_ABORTED the index of the record at fault, with
            LIMIT_EXCEEDED which limit (`LimitExceeded` has it in parts).
        receipt: The whole envelope's receipt.
        reason: The message, without the record's index.
    """

    def __init__(self, refusal: Code, index: int, detail: int, receipt: Receipt) -> None:
        super().__init__("", advice=refusal.advice)
        self.refusal = refusal
        self.index = index
        self.detail = detail
        self.receipt = receipt
        self.code = refusal.name
        self.say(refusal.meaning, is_alone=receipt.record_count == 1)

    def say(self, reason: str, *, is_alone: bool) -> None:
        """Sets the message, with the record's index unless it was alone in its envelope."""
        self.reason = reason
        self.details = reason if is_alone else f"Record {self.index}: {reason}"
        self.message = self.summary or self.details
        self.args = (self.details,)


def record_refused(code: Code, index: int, detail: int, receipt: Receipt) -> RecordRefused:
    """Returns the error for the record at `index` that was refused with `code`."""
    kind = BY_CODE.get(code, RecordRefused)
    return (kind if issubclass(kind, RecordRefused) else RecordRefused)(
        code, index, detail, receipt
    )


class Refused(TallystickError):  # noqa: N818 - says what happened
    """The envelope was not executed: it was refused before or after ordering.

    Attributes:
        refusal: The code of format.md section 11.
        envelope_id: 16 bytes; empty if the bytes were not readable as an envelope.
    """

    def __init__(
        self, refusal: Code, envelope_id: bytes = b"", *, message: str = "", advice: str = ""
    ) -> None:
        super().__init__(message or refusal.meaning, advice=advice or refusal.advice)
        self.refusal = refusal
        self.envelope_id = envelope_id
        self.code = refusal.name


class Overloaded(Refused, codes="OVERLOADED"):
    """The nodes had no capacity before the deadline; nothing was ordered."""

    retryable = True
    retry_after_s: float = 0.0  # when there is capacity again, if a node knows


class StorageFull(Overloaded):
    """The nodes' disks are full: they accept no records until there is room. Reads still work."""


class NoLeader(Refused, codes="NOT_LEADER UNAVAILABLE"):
    """There was no leader before the deadline; nothing was ordered."""

    retryable = True


class TooLate(Refused, codes="TOO_LATE EXPIRED"):
    """`valid_until` passed before it was ordered. It changed nothing and never will."""


class IdConflict(Refused, codes="ID_CONFLICT"):
    """Another envelope with this id was ordered first."""


class UnknownKey(Refused, codes="UNKNOWN_SIGNER UNKNOWN_KEY"):
    """The signer's key is not registered in this ledger."""


class InvalidEnvelope(Refused):
    """Its bytes, signature, ledger or times are not valid."""


def refused(code: Code, envelope_id: bytes = b"", *, message: str = "") -> Refused:
    """Returns the error for an envelope that was refused as a whole with `code`."""
    kind = BY_CODE.get(code, InvalidEnvelope)
    return (kind if issubclass(kind, Refused) else InvalidEnvelope)(
        code, envelope_id, message=message
    )
