"""Builds Submit responses, with one outcome per envelope.

The layouts match SubmitResponse in ledger.proto: a 32-byte outcome per envelope, and a 16-byte
result per record of each ordered envelope. Newly ordered envelopes take their results from the
applied block. A duplicate gets its original results, and an envelope that has expired or whose key
was evicted may be a duplicate. These are looked up within a budget (`Lookups`,
duplicate_lookup.py), beyond which the client is asked to retry.

Nothing here loops over records, and envelopes are handled in runs of equal codes: a message can
hold 2,730 envelopes, and having them all rejected costs the sender nothing.
"""

import struct
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final, Protocol

from tallystick_core import Admission

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import FORMAT_VERSION, HEADER, MAGIC
from tallystick_ledger.ids import EnvelopeId, id_time_ns
from tallystick_ledger.limits import (
    ENVELOPE_PREFIX_BYTES,
    MAX_RECORDS,
    RECORD_BYTES,
    RESULT_BYTES,
)
from tallystick_node.applying.applied_rows import ORIGINAL_OFFSET, ROW_BYTES
from tallystick_node.limits import RETRY_AFTER_MS
from tallystick_proto.transport.wire import LeaderHint, SubmitResponse

OUTCOME: Final = struct.Struct("<HHIQQQ")
_FRAME: Final = struct.Struct("<4sHHHHI")
_U64: Final = struct.Struct("<Q")
_ENVELOPE_ID: Final = HEADER.slice_of("envelope_id")
# Admission detects these early. The rules would return them for each record.
_KEY_IS_OVER: Final = frozenset({Code.KEY_REVOKED, Code.KEY_EXPIRED})


@dataclass(frozen=True, slots=True)
class OriginalResult:
    """The position and results (16 bytes for every record) of an envelope's first execution.

    The timestamp is its first record's.
    """

    first_sequence: int
    timestamp_ns: int
    record_count: int
    results: bytes


class Lookups(Protocol):
    async def by_sequence(
        self, first_sequences: Sequence[int]
    ) -> Mapping[int, OriginalResult | Code]:
        """Returns the original results of the envelopes that start at these sequence numbers, where
        available.
        """

    async def by_header(self, envelopes: Sequence[bytes]) -> Sequence[OriginalResult | Code]:
        """Returns the original result or a code for envelopes that cannot be executed any more."""


@dataclass(slots=True)
class BlockSlice:
    """One message's part of an applied block. Empty if none of its envelopes is in the block.

    Attributes:
        outcomes: 32 bytes per ordered envelope.
        results: 16 bytes per record, or empty if all results are zero (success).
        rows: The kernel's 48-byte row for each ordered envelope.
    """

    outcomes: bytes = b""
    results: bytes = b""
    rows: bytes = b""


NOTHING_ORDERED: Final = BlockSlice()


@dataclass(frozen=True, slots=True)
class _ExecutedEnvelope:
    outcomes: bytes
    results: bytes


@dataclass(frozen=True, slots=True)
class _DuplicateEnvelope:
    first_sequence: int


@dataclass(frozen=True, slots=True)
class _NeedsLookup:
    number: int


async def build_mixed_response(
    admission: Admission, position: int, share: BlockSlice, lookups: Lookups
) -> SubmitResponse:
    """Builds the response for a message whose envelopes had different outcomes.

    `position` is the message's in `admission`, which covers its batch.
    """
    parts: list[_ExecutedEnvelope | _DuplicateEnvelope | _NeedsLookup] = []
    firsts = memoryview(admission.original(position)).cast("Q")
    ordered = _OutcomeCursor(share, memoryview(admission.record_counts(position)).cast("I"))
    for code, start, end in _equal_code_runs(admission.codes(position)):
        if code == Code.OK:
            parts.extend(ordered.take(start, end))
        elif code == Code.DUPLICATE:
            parts.extend(map(_DuplicateEnvelope, firsts[start:end]))
        elif code in _KEY_IS_OVER:
            parts.extend(_refused_for_key(admission, position, range(start, end)))
        elif code == Code.TOO_LATE:
            parts.extend(map(_NeedsLookup, range(start, end)))
        else:
            parts.append(_ExecutedEnvelope(refusal_outcome(code) * (end - start), b""))
    wanted = [part.first_sequence for part in parts if isinstance(part, _DuplicateEnvelope)]
    known = await lookups.by_sequence(wanted) if wanted else {}
    late = [
        admission.envelope(position, part.number)
        for part in parts
        if isinstance(part, _NeedsLookup)
    ]
    decided = iter(await lookups.by_header(late) if late else ())
    outcomes, results = [], []
    retry = False
    for part in parts:
        if isinstance(part, _ExecutedEnvelope):
            outcomes.append(part.outcomes)
            results.append(part.results)
            continue
        found = (
            known.get(part.first_sequence, Code.OVERLOADED)
            if isinstance(part, _DuplicateEnvelope)
            else next(decided)
        )
        if isinstance(found, OriginalResult):
            outcomes.append(_duplicate_outcome(found))
            results.append(found.results)
        else:
            outcomes.append(refusal_outcome(found))
            retry |= found is Code.OVERLOADED
    joined = b"".join(results)
    plain = joined.count(0) == len(joined)
    return SubmitResponse(
        b"".join(outcomes), b"" if plain else joined, RETRY_AFTER_MS if retry else 0
    )


class _OutcomeCursor:
    """A cursor over the outcomes and results of a message's envelopes that entered the log."""

    def __init__(self, share: BlockSlice, record_counts: memoryview) -> None:
        self._share = share
        self._record_counts = record_counts
        self._envelope = 0
        self._record = 0

    def take(
        self, start: int, end: int
    ) -> Iterator[_ExecutedEnvelope | _DuplicateEnvelope | _NeedsLookup]:
        """Yields the response parts for envelopes [start, end) among those that entered the log."""
        count = end - start
        at = self._envelope * OUTCOME.size
        outcomes = self._share.outcomes[at : at + count * OUTCOME.size]
        # The low bytes suffice: no code exceeds 255 after ordering.
        codes = outcomes[:: OUTCOME.size]
        if Code.DUPLICATE not in codes and Code.UNKNOWN_KEY not in codes:
            records = sum(self._record_counts[start:end])
            self._envelope += count
            yield _ExecutedEnvelope(outcomes, self._results(records))
            return
        for number in range(start, end):
            records = self._record_counts[number]
            outcome = outcomes[(number - start) * OUTCOME.size :][: OUTCOME.size]
            row = self._envelope * ROW_BYTES
            self._envelope += 1
            results = self._results(records)
            if outcome[0] == Code.DUPLICATE:
                yield _DuplicateEnvelope(
                    _U64.unpack_from(self._share.rows, row + ORIGINAL_OFFSET)[0]
                )
            elif outcome[0] == Code.UNKNOWN_KEY:
                # The key was evicted after admission, perhaps after an earlier copy was executed.
                yield _NeedsLookup(number)
            else:
                yield _ExecutedEnvelope(outcome, results)

    def _results(self, records: int) -> bytes:
        at = self._record * RESULT_BYTES
        self._record += records
        results = self._share.results[at : at + records * RESULT_BYTES]
        return results or bytes(records * RESULT_BYTES)


def _refused_for_key(
    admission: Admission, position: int, numbers: range
) -> Iterator[_ExecutedEnvelope]:
    """Yields responses for envelopes whose key is revoked or expired, in the same form as if they
    had entered the log.
    """
    counts = memoryview(admission.record_counts(position)).cast("I")
    for number in numbers:
        outcome = OUTCOME.pack(Code.OK, 0, counts[number], 0, 0, 0)
        yield _ExecutedEnvelope(outcome, admission.refused_results(position, number))


def _equal_code_runs(codes: bytes) -> Iterator[tuple[int, int, int]]:
    """Yields (code, start, end) for each run of equal admission codes."""
    start = 0
    for code, run in groupby(memoryview(codes).cast("H")):
        end = start + len(list(run))
        yield code, start, end
        start = end


def count_bad_signatures(codes: bytes) -> int:
    """Counts BAD_SIGNATURE among u16 `codes`, relying on all codes being below 256."""
    return codes[0::2].count(Code.BAD_SIGNATURE)


def first_id_time_ns(message: bytes) -> int:
    """Returns the time in the id of a message's first envelope, or 0 if it is cut short."""
    is_complete = len(message) >= ENVELOPE_PREFIX_BYTES
    return id_time_ns(EnvelopeId(message[_ENVELOPE_ID])) if is_complete else 0


def future_id_time_ns(admission: Admission, position: int) -> int:
    """Returns the time in a message's first id that was rejected as ID_IN_FUTURE, or 0."""
    number = admission.codes(position)[0::2].find(Code.ID_IN_FUTURE)
    return first_id_time_ns(admission.envelope(position, number)) if number >= 0 else 0


def refusal_outcome(code: int) -> bytes:
    return OUTCOME.pack(code, 0, 0, 0, 0, 0)


def _duplicate_outcome(original: OriginalResult) -> bytes:
    return OUTCOME.pack(
        Code.DUPLICATE, 0, original.record_count, original.first_sequence, original.timestamp_ns, 0
    )


def count_envelopes(message: bytes) -> int:
    """Counts a message's envelopes as the Rust core does: malformed trailing bytes count as one."""
    offset = count = 0
    while offset < len(message):
        count += 1
        if offset + ENVELOPE_PREFIX_BYTES > len(message):
            break
        magic, version, _, _, _, records = _FRAME.unpack_from(message, offset)
        if magic != MAGIC or version != FORMAT_VERSION or not 0 < records <= MAX_RECORDS:
            break
        offset += ENVELOPE_PREFIX_BYTES + RECORD_BYTES * records
    return max(count, 1)


def reject_message(
    message: bytes, code: Code, *, leader: LeaderHint | None = None
) -> SubmitResponse:
    """Returns a response that rejects every envelope of a message with `code`.

    An OVERLOADED response includes a retry delay.
    """
    count = 1 if code is Code.TOO_LARGE else count_envelopes(message)
    retry_after_ms = RETRY_AFTER_MS if code is Code.OVERLOADED else 0
    return SubmitResponse(refusal_outcome(code) * count, b"", retry_after_ms, leader)


def reject_untrusted(codes: bytes, sampled: Sequence[int]) -> SubmitResponse:
    """Returns the response for a message whose sampled signatures were all invalid.

    `codes` are the envelopes' u16 codes from the cheap checks. `sampled` lists the envelopes whose
    signatures failed; the others were not verified.
    """
    outcome_codes = [
        code if 0 < code < Code.DUPLICATE and code != Code.TOO_LATE else Code.OVERLOADED
        for code in memoryview(codes).cast("H")
    ]
    for number in sampled:
        outcome_codes[number] = Code.BAD_SIGNATURE
    return SubmitResponse(b"".join(map(refusal_outcome, outcome_codes)), b"", RETRY_AFTER_MS)
