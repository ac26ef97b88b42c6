"""The outcomes of a batch's rows, and the error for a batch that may be paid in part."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import cached_property

from tallystick.errors.base import OutcomeUnknown, TallystickError
from tallystick.errors.key_lookups import KeyLookup
from tallystick.errors.records import ReferenceUsed
from tallystick.errors.refusals import Receipt, record_refused
from tallystick_ledger.ids import NO_ID, EnvelopeId, PrincipalId, SequenceNumber, TimestampNs

__all__ = ["BatchInterrupted"]


class RowStatus(Enum):
    PAID = auto()  # by this call, or by the same request under the row's idempotency key
    NOT_PAID = auto()  # rejected, expired or not sent, so this call will never pay it
    UNKNOWN = auto()  # it may have been paid, or may still be: call `resolve`
    KEY_USED = auto()  # an earlier record has the row's key, but could not be compared with the row


@dataclass(frozen=True, slots=True)
class RowOutcome:
    """The outcome of one row of a batch.

    Attributes:
        status: Whether the row was paid.
        sequence: The sequence number of the record that paid the row. None if it was not paid, or
            was a usage event that costs nothing.
        original: The lookup of the row's key, if an earlier call paid the row.
        error: The reason, unless the row was paid.
    """

    status: RowStatus
    sequence: SequenceNumber | None = None
    original: KeyLookup | None = field(default=None, repr=False, compare=False)
    error: TallystickError | None = None

    @property
    def replayed(self) -> bool:
        """Whether an earlier call or row paid the row."""
        return self.original is not None


@dataclass(frozen=True, slots=True)
class BatchPart:
    """The rows of a batch that share an envelope.

    Attributes:
        indexes: The index of each row's record in the envelope.
        outcome: The envelope's receipt or error.
        repeats: By index, the outcomes of the rows whose used keys have been looked up.
    """

    indexes: Sequence[int]
    outcome: Receipt | TallystickError
    repeats: Mapping[int, RowOutcome] = field(default_factory=dict)

    @property
    def may_be_committed(self) -> bool:
        return isinstance(self.outcome, Receipt | OutcomeUnknown)

    def rows(self) -> Iterator[RowOutcome]:
        outcome = self.outcome
        if not isinstance(outcome, Receipt):
            status = RowStatus.UNKNOWN if self.may_be_committed else RowStatus.NOT_PAID
            yield from [RowOutcome(status, error=outcome)] * len(self.indexes)
            return
        for index in self.indexes:
            yield self.repeats.get(index) or _committed_row(outcome, index)


def _committed_row(receipt: Receipt, index: int) -> RowOutcome:
    result = receipt[index]
    if not result.code:
        return RowOutcome(RowStatus.PAID, result.sequence)
    error = record_refused(result.code, index, result.detail, receipt)
    status = RowStatus.KEY_USED if isinstance(error, ReferenceUsed) else RowStatus.NOT_PAID
    return RowOutcome(status, error=error)


def rows_of(parts: Iterable[BatchPart]) -> tuple[RowOutcome, ...]:
    return tuple(row for part in parts for row in part.rows())


class BatchResult(list[Receipt]):
    """The receipts of a batch's envelopes, and the outcome of each row."""

    def __init__(
        self,
        receipts: Iterable[Receipt] = (),
        parts: Sequence[BatchPart] = (),
        *,
        rows: tuple[RowOutcome, ...] = (),
    ) -> None:
        super().__init__(receipts)
        self._parts, self._rows = parts, rows

    @cached_property
    def rows(self) -> tuple[RowOutcome, ...]:
        """The outcome of each row, in order."""
        return self._rows or rows_of(self._parts)


class BatchInterrupted(OutcomeUnknown):
    """A batch was interrupted, and some of its rows may have been paid.

    Pass the error itself to `client.resolve`. No envelope stands for a batch of several envelopes,
    whose `envelope` and `envelope_id` are therefore empty. `__cause__` is the first failure.

    Attributes:
        parts: For each envelope in order, an object whose `outcome` is its receipt or error.
    """

    summary = "Some of these payments may have been made."
    default_advice = (
        "Call resolve() with this error, and pay again only the rows that it reports as NOT_PAID."
    )

    def __init__(self, parts: Sequence[BatchPart], cause: str) -> None:
        pending = [part.outcome for part in parts if isinstance(part.outcome, OutcomeUnknown)]
        only = pending[0] if len(pending) == len(parts) == 1 else None
        super().__init__(
            only.envelope if only else b"",
            only.envelope_id if only else EnvelopeId(b""),
            pending[0].principal if pending else PrincipalId(NO_ID),
            max((each.valid_until_ns for each in pending), default=TimestampNs(0)),
        )
        self.parts = tuple(parts)
        sent = sum(len(part.indexes) for part in parts if part.may_be_committed)
        self.details = f"The batch was interrupted, and up to {sent:,} rows were paid. {cause}"
        self.args = (self.details,)

    @cached_property
    def rows(self) -> tuple[RowOutcome, ...]:
        """The outcome of each row in order, as far as it was known at the interruption."""
        return rows_of(self.parts)
