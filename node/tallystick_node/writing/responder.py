"""Completes each submission of the write pipeline with its response.

A submission that already has a response keeps it. Responses with mixed outcomes may need lookups,
so a background task builds them (responses.py).
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial

from tallystick_core import Applied

from tallystick_ledger.codes import Code
from tallystick_ledger.limits import RESULT_BYTES
from tallystick_node.applying.applied_rows import ROW_BYTES
from tallystick_node.fatal_errors import is_failure
from tallystick_node.writing.responses import (
    OUTCOME,
    BlockSlice,
    Lookups,
    build_mixed_response,
    reject_message,
)
from tallystick_node.writing.submission import Submission
from tallystick_proto.transport.wire import LeaderHint, SubmitResponse


@dataclass(kw_only=True, eq=False)
class Responder:
    """Responds to submissions. Call all methods on the event loop.

    Attributes:
        duplicate_lookup: Looks up the original results of resubmitted envelopes.
        log_time_ns: Returns the earliest timestamp for the next block.
        clock_ns: Returns the later of the wall clock and log time.
        leader_hint: Returns the leader's id and address.
        on_failure: Called with the error that made a request fail.
    """

    duplicate_lookup: Lookups
    log_time_ns: Callable[[], int]
    clock_ns: Callable[[], int]
    leader_hint: Callable[[], LeaderHint | None]
    on_failure: Callable[[BaseException], None]

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()

    def respond_to_block(self, submissions: Sequence[Submission], applied: Applied) -> None:
        """Responds to a block's submissions, each with its own slice of the results."""
        envelope = record = 0
        outcomes, results = applied.outcomes, b"" if applied.plain else applied.results
        for submission in submissions:
            next_envelope = envelope + submission.ordered_envelopes
            next_record = record + submission.ordered_records
            block_slice = BlockSlice(
                outcomes[envelope * OUTCOME.size : next_envelope * OUTCOME.size],
                b""
                if applied.plain
                else results[record * RESULT_BYTES : next_record * RESULT_BYTES],
                applied.envelopes[envelope * ROW_BYTES : next_envelope * ROW_BYTES],
            )
            self._respond(submission, block_slice)
            envelope, record = next_envelope, next_record

    def _respond(self, submission: Submission, block_slice: BlockSlice) -> None:
        """Responds to a submission, immediately if all its envelopes were executed."""
        if submission.reply.done():
            return
        admission = submission.admission
        count = submission.ordered_envelopes
        all_ordered = admission is not None and (
            len(admission.codes(submission.position)) == 2 * count
        )
        # Checks the low code byte of all outcomes at once. Zero means "executed now".
        executed = block_slice.outcomes[0 :: OUTCOME.size].count(0) == count
        if all_ordered and executed:
            plain = block_slice.results.count(0) == len(block_slice.results)
            submission.reply.set_result(
                SubmitResponse(block_slice.outcomes, b"" if plain else block_slice.results)
            )
            if submission.on_executed is not None:
                submission.on_executed()
            return
        self.respond_later(submission, block_slice)

    def respond_later(self, submission: Submission, block_slice: BlockSlice) -> None:
        """Responds to a message with a mix of executed, duplicate and rejected envelopes."""
        if submission.admission is not None:
            arguments = (
                submission.admission,
                submission.position,
                block_slice,
                self.duplicate_lookup,
            )
            self.respond_with(submission, partial(build_mixed_response, *arguments))

    def respond_with(
        self, submission: Submission, build: Callable[[], Awaitable[SubmitResponse]]
    ) -> None:
        """Responds with the result of `build`, which runs in a background task."""
        task = self._loop.create_task(self._respond_with(submission, build))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _respond_with(
        self, submission: Submission, build: Callable[[], Awaitable[SubmitResponse]]
    ) -> None:
        if submission.reply.done():
            return
        try:
            response = await build()
        except BaseException as error:
            if not is_failure(error):
                raise
            # Nothing awaits this task, so it must always respond. A resend reveals the outcome.
            self.fail(submission, error)
            return
        log_time_ns = self.log_time_ns()
        if Code.TOO_LATE in response.outcomes[0 :: OUTCOME.size] and log_time_ns >= self.clock_ns():
            response = replace(response, log_time_ns=log_time_ns)
        if submission.clock_jump_left_ms:
            response = replace(response, clock_jump_left_ms=submission.clock_jump_left_ms)
        if submission.retry_after_ms:
            response = replace(
                response,
                retry_after_ms=submission.retry_after_ms,
                storage_full=submission.storage_full,
            )
        if not submission.reply.done():
            submission.reply.set_result(response)

    def fail(self, submission: Submission, error: BaseException) -> None:
        self.on_failure(error)
        self.fail_unavailable(submission)

    def fail_unavailable(self, submission: Submission) -> None:
        """Responds with UNAVAILABLE: the outcome is unknown, and the client should retry."""
        if not submission.reply.done():
            submission.reply.set_result(
                reject_message(submission.message, Code.UNAVAILABLE, leader=self.leader_hint())
            )

    def refuse(self, submission: Submission, code: Code) -> None:
        if not submission.reply.done():
            submission.reply.set_result(reject_message(submission.message, code))
