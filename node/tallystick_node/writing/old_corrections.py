"""Keeps corrections of old records out of the log, because other nodes may have deleted them.

The rules read a cited record before they reject it as too old, so the leader refuses the whole
envelope instead. The refusal is in no block, so it must never be followed by the execution of
another copy of that envelope. Two things ensure that:

- The *horizon*, the first record that may be cited, depends only on the applied log. It therefore
  never moves back, even under a later leader.
- While a copy may have passed an earlier horizon, the client is asked to retry.

If recent history was declared lost, the local log starts after the gap, and so does the horizon.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import Final

from tallystick_core import Admission, Kernel, build_block, cited_sequences

from tallystick_ledger.cited_payments import CITING_KINDS
from tallystick_ledger.codes import Code
from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES, RESULT_BYTES
from tallystick_ledger.records.kinds import Kind
from tallystick_ledger.results import OK_RESULT, Result
from tallystick_node import limits
from tallystick_node.errors import NodeError
from tallystick_node.reading.reads import Reads
from tallystick_node.storage import Store
from tallystick_node.writing.responses import OUTCOME, refusal_outcome
from tallystick_node.writing.submission import Submission
from tallystick_proto.transport.wire import SubmitResponse

_RECORD: Final = struct.Struct("<H6xQ112x")  # kind; cited sequence number, if the kind has one
_ALL: Final = 2**62  # a horizon that no record reaches
_RETRY: Final = refusal_outcome(Code.OVERLOADED), b""

Refusals = dict[int, tuple[bytes, bytes]]
"""The outcome and results of each refused envelope, by its position in the message."""


@dataclass(eq=False)
class OldCorrections:
    """Finds the envelopes that cite a record before the horizon. Call it on the event loop."""

    kernel: Kernel
    store: Store
    reads: Reads
    _horizon: int = 0
    _cutoff_ns: int = 0
    _passed: dict[asyncio.Future[SubmitResponse], int] = field(default_factory=dict)

    def refusals(
        self, submission: Submission, admission: Admission, *, is_current: bool
    ) -> Refusals:
        """Returns the refusals for a verified message, which may be ordered if there are none.

        `is_current` is whether this node has applied the entries of all earlier leaders.
        """
        position = submission.position
        horizon = self._find_horizon() if is_current else _ALL
        block = build_block(
            [submission.body],
            timestamp_ns=1,
            first_sequence=horizon,  # so that only earlier citations count
            envelope_count=submission.ordered_envelopes,
            record_count=submission.ordered_records,
        )
        if not cited_sequences(block):
            self._passed[submission.reply] = horizon
            submission.reply.add_done_callback(self._passed.pop)
            return {}
        is_final = horizon < _ALL and all(each >= horizon for each in self._passed.values())
        # A copy may have been executed during verification.
        again = self.kernel.admit([submission.message], submission.admitted_ns)
        is_final &= admission.min_valid_until_ns(position) >= self.reads.log_time_ns
        codes = (memoryview(each).cast("H") for each in (admission.codes(position), again.codes(0)))
        found: Refusals = {}
        for number, (code, current) in enumerate(zip(*codes, strict=True)):
            if not code and (refusal := _refusal(admission.envelope(position, number), horizon)):
                found[number] = refusal if is_final and not current else _RETRY
        return found

    def _find_horizon(self) -> int:
        step_ns = limits.HORIZON_STEP_NS
        cutoff_ns = self.reads.log_time_ns // step_ns * step_ns - limits.CITATION_HORIZON_NS
        if (old := self.store.old) is not None and cutoff_ns < old.first_local_ns:
            return old.base.first_local_sequence
        if cutoff_ns != self._cutoff_ns:
            try:
                self._horizon = max(
                    1, self.store.sequence_of_time(max(cutoff_ns, 0), self.reads.next_sequence)
                )
                self._cutoff_ns = cutoff_ns
            except NodeError:  # a damaged file, which is being repaired
                if cutoff_ns - self._cutoff_ns > limits.STALE_HORIZON_NS:
                    return _ALL
        return self._horizon


def _refusal(envelope: bytes, horizon: int) -> tuple[bytes, bytes] | None:
    """Returns the outcome and results of an envelope that cites a record before `horizon`."""
    records = list(_RECORD.iter_unpack(envelope[ENVELOPE_PREFIX_BYTES:]))
    old = (
        x for x, (kind, cited) in enumerate(records) if kind in CITING_KINDS and 0 < cited < horizon
    )
    if (index := next(old, None)) is None:
        return None
    aborted = Result(Code.ATOMIC_ABORTED, index).encode()
    results = [OK_RESULT if kind == Kind.CONT else aborted for kind, _ in records]
    results[index] = Result(Code.CORRECTION_TOO_LATE).encode()
    return OUTCOME.pack(Code.OK, 0, len(records), 0, 0, 0), b"".join(results)


async def submit_others(
    submission: Submission,
    admission: Admission,
    refusals: Refusals,
    submit: Callable[[bytes, str], Awaitable[SubmitResponse]],
) -> SubmitResponse:
    """Submits a message's other envelopes, and returns the response to the whole message."""
    position, parts = submission.position, dict(refusals)
    others = [x for x in range(len(admission.codes(position)) // 2) if x not in refusals]
    message = b"".join(admission.envelope(position, number) for number in others)
    answer = await submit(message, submission.connection) if others else SubmitResponse(b"")
    at = 0
    for number, row in zip(others, OUTCOME.iter_unpack(answer.outcomes), strict=True):
        size = row[2] * RESULT_BYTES
        parts[number] = OUTCOME.pack(*row), answer.results[at : at + size] or bytes(size)
        at += size
    outcomes, results = map(b"".join, zip(*(parts[x] for x in sorted(parts)), strict=True))
    wait_ms = answer.retry_after_ms
    if _RETRY in refusals.values():
        wait_ms = max(wait_ms, limits.RETRY_AFTER_MS)
    return replace(answer, outcomes=outcomes, results=results, retry_after_ms=wait_ms)
