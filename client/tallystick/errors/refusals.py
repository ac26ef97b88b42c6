"""Receipts, and the errors for rejected records and envelopes.

A `Receipt` keeps the results as the raw bytes from the node: 16 per record, or none if all
succeeded. This avoids creating up to 8,190 objects per envelope.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from tallystick.errors.base import BY_CODE, TallystickError
from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_ID, EnvelopeId, SequenceNumber, TimestampNs

# code, flags, detail, reserved: format.md section 7.
_RESULT: Final = struct.Struct("<HHIQ")


@dataclass(frozen=True, slots=True)
class RecordResult:
    """The result of one record in an envelope.

    Attributes:
        code: OK, or the reason that the record was rejected.
        detail: Zero unless semantics.md specifies otherwise. With OK, the number of operator
            signatures still needed.
        sequence: The record's sequence number in the ledger.
        timestamp_ns: The record's timestamp, in Unix nanoseconds.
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
    """The outcome of a committed envelope, with a result for each record.

    A committed envelope is on disk on a majority of the nodes. With `batch_captures` or
    `batch_holds`, a receipt covers only its call's record, as if it were alone in its envelope.

    Attributes:
        envelope_id: The envelope's 16-byte ID.
        sequence: The sequence number of the first record. Record i has `sequence + i`.
        timestamp_ns: The timestamp of the first record. Record i has `timestamp_ns + i`.
        record_count: The number of records, including CONT records.
        result_bytes: 16 bytes per record (see format.md), or empty if all are OK.
        duplicate: Whether the envelope was already committed, so that this is its original result.
    """

    envelope_id: EnvelopeId
    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    record_count: int
    result_bytes: bytes = b""
    duplicate: bool = False

    @property
    def replayed(self) -> bool:
        """Whether the receipt was found by an idempotency key, so that this call paid nothing."""
        return False

    @property
    def ok(self) -> bool:
        """Whether every record took effect."""
        return not any(self.result_bytes)

    @property
    def results(self) -> tuple[RecordResult, ...]:
        """The results of all records, in order."""
        return _all_results(self)

    @property
    def refusals(self) -> Iterator[tuple[int, RecordResult]]:
        """The index and result of each rejected record."""
        if self.ok:
            return
        for index, (code, _, _, _) in enumerate(_RESULT.iter_unpack(self.result_bytes)):
            if code:
                yield index, self[index]

    @property
    def ok_count(self) -> int:
        """The number of records that were not rejected, including CONT records."""
        return self.record_count - sum(1 for _ in self.refusals)

    @property
    def missing_signatures(self) -> int:
        """The number of operator signatures still needed, or 0 if none are.

        Changes to the ledger itself require a quorum of operators. See `client.orders`.
        """
        results = _RESULT.iter_unpack(self.result_bytes)
        return max((detail for code, _, detail, _ in results if not code), default=0)

    def __getitem__(self, index: int) -> RecordResult:
        """Returns the result of the record at `index`.

        Raises:
            IndexError: The index is out of range.
        """
        if not 0 <= index < self.record_count:
            raise IndexError(
                f"record index {index} is out of range for {self.record_count} records"
            )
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
        """Returns the error for the first rejected record, or None if there is none.

        In an ATOMIC envelope, this is the record that failed, not one that was rolled back.
        """
        first: RecordRefused | None = None
        for index, result in self.refusals:
            if result.code != Code.ATOMIC_ABORTED:
                return record_refused(result.code, index, result.detail, self)
            first = first or record_refused(result.code, index, result.detail, self)
        return first

    def require_ok(self) -> "Receipt":
        """Returns this receipt, or raises if any record was rejected.

        Raises:
            RecordRefused: A record was rejected. The subclass gives the reason.
        """
        error = self.error()
        if error is not None:
            raise error
        return self


@lru_cache(maxsize=4)  # so that `receipt.results[i]` in a loop takes linear time
def _all_results(receipt: Receipt) -> tuple[RecordResult, ...]:
    return tuple(receipt[index] for index in range(receipt.record_count))


class RecordRefused(TallystickError):  # noqa: N818 - a public name
    """The envelope was committed, but the ledger rejected one of its records.

    The record is in the log with its result code, but had no effect.

    Attributes:
        refusal: The result code (format.md section 11).
        index: The record's index in `receipt`.
        detail: The result's `detail`. For ATOMIC_ABORTED, the index of the failed record. For
            LIMIT_EXCEEDED, the encoded limit, which `LimitExceeded` decodes.
        receipt: The envelope's receipt.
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
        """Sets the error message, prefixed with the record's index unless it is the only record
        (`is_alone`).
        """
        self.reason = reason
        self.details = reason if is_alone else f"Record {self.index}: {reason}"
        self.message = self.summary or self.details
        self.args = (self.details,)


def unsent_receipt(code: Code) -> Receipt:
    """Returns the receipt of a record that the SDK has refused itself. Its sequence number is 0."""
    results = _RESULT.pack(code, 0, 0, 0)
    return Receipt(EnvelopeId(NO_ID), SequenceNumber(0), TimestampNs(0), 1, results)


def record_refused(code: Code, index: int, detail: int, receipt: Receipt) -> RecordRefused:
    """Returns the exception for a record's result code, as an instance of the matching
    `RecordRefused` subclass.
    """
    kind = BY_CODE.get(code, RecordRefused)
    return (kind if issubclass(kind, RecordRefused) else RecordRefused)(
        code, index, detail, receipt
    )


class Refused(TallystickError):  # noqa: N818 - a public name
    """The envelope was rejected as a whole, and none of its records were executed.

    Attributes:
        refusal: The result code (format.md section 11).
        envelope_id: The envelope's 16-byte ID, or empty if the envelope could not be parsed.
    """

    def __init__(
        self, refusal: Code, envelope_id: bytes = b"", *, message: str = "", advice: str = ""
    ) -> None:
        super().__init__(message or refusal.meaning, advice=advice or refusal.advice)
        self.refusal = refusal
        self.envelope_id = envelope_id
        self.code = refusal.name


class Overloaded(Refused, codes="OVERLOADED"):
    """The nodes stayed overloaded until the deadline."""

    retryable = True
    retry_after_s: float = 0.0  # the node's suggested retry delay, if any


class StorageFull(Overloaded):
    """The nodes' disks are full, so writes are rejected. Reads still work."""


class PayeeOverloaded(Overloaded):
    """The payee's quotas would not cover the capture of another hold. Nothing was sent."""

    summary = "The provider cannot take more calls at the moment."
    retry_after_s: float = 1.0


class NoLeader(Refused, codes="NOT_LEADER UNAVAILABLE"):
    """No node led before the deadline, or the leader was unreachable. `details` says which."""

    summary = "Payments are not available at the moment."
    retryable = True


class TooLate(Refused, codes="TOO_LATE EXPIRED"):
    """The envelope expired before it was committed, and will never take effect."""


class IdConflict(Refused, codes="ID_CONFLICT"):
    """A different envelope already used this envelope ID."""


class UnknownKey(Refused, codes="UNKNOWN_SIGNER UNKNOWN_KEY"):
    """The signing key is not registered on this ledger."""


class InvalidEnvelope(Refused):
    """The envelope's encoding, signature, ledger ID or timestamps are invalid."""


class NodeClockJumped(InvalidEnvelope):
    """A node ignores a jump of its clock for up to ten minutes. The caller's clock may be right."""

    retryable = True
    retry_after_s: float = 0.0  # until the node accepts its new time


def refused(code: Code, envelope_id: bytes = b"", *, message: str = "") -> Refused:
    """Returns the exception for an envelope's rejection code, as an instance of the matching
    `Refused` subclass.
    """
    kind = BY_CODE.get(code, InvalidEnvelope)
    return (kind if issubclass(kind, Refused) else InvalidEnvelope)(
        code, envelope_id, message=message
    )
