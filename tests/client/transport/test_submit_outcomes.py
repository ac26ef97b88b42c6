"""No response makes an envelope count as unpaid while a node could still commit it."""

import asyncio
from dataclasses import replace

import pytest
from grpc import StatusCode
from tests.client import sim_cluster
from tests.client.memory_network import in_memory
from tests.client.outcomes import PAYMENT, RECEIPT, outage, summary
from tests.ledger.receipt_samples import TIME_NS

import tallystick as ts
from tallystick.results import OUTCOME
from tallystick.transport import submit_outcomes
from tallystick.transport.unconfirmed_refusals import as_outcome_unknown
from tallystick_ledger.codes import Code
from tallystick_ledger.results import Result
from tallystick_proto.transport.wire import SubmitResponse

pytestmark = in_memory

DOUBT, ALONE = {"is_in_doubt": True}, {"is_single_node": True}
BROKEN = {"signed": replace(PAYMENT, envelope=PAYMENT.envelope[:-1] + b"\xff")}
POOR = Result(Code.INSUFFICIENT_FUNDS).encode()


def says(*codes, count=0, **fields):
    return SubmitResponse(b"".join(OUTCOME.pack(x, 0, count, 7, 8) for x in codes), **fields)


def busy(retry_after_ms, **fields):
    return says(Code.OVERLOADED, retry_after_ms=retry_after_ms, **fields)


def jumped(left_ms):
    """The payment is valid for 60 seconds, and clocks may differ by 5."""
    return says(Code.ID_IN_FUTURE, clock_jump_left_ms=left_ms)


def sent(**state):
    fields = {"signed": PAYMENT, "deadline_at_s": 60, "in_flight": True} | state
    return submit_outcomes.PendingEnvelope(future=asyncio.Future(), **fields)


def next_step(pending, attempt):
    if pending.future.done():
        return "end"
    steps = {
        "look up": attempt.in_doubt,
        "second node": attempt.needs_second_node,
        "next node": attempt.node_failed,
        "leader": attempt.not_leader,
    }
    return ", ".join(name for name, is_due in steps.items() if is_due) or "wait"


def at_deadline(pending, attempt):
    pending.in_flight = any(each is pending for each, _ in attempt.in_doubt)  # as in the submitter
    pending.give_up("the deadline passed")
    return summary(pending.future.exception() or pending.future.result())


@pytest.mark.parametrize(
    ("state", "response", "step", "result"),
    [
        (DOUBT, says(Code.DUPLICATE, count=1), "end", "Receipt"),
        ({}, says(Code.OK, count=1, results=Result(Code.OK, 5).encode()), "end", "Receipt"),
        ({}, says(Code.OK, count=1, results=POOR), "look up", "OutcomeUnknown"),
        ({}, says(Code.ID_CONFLICT), "look up", "OutcomeUnknown"),
        ({}, says(Code.TOO_LATE), "look up", "OutcomeUnknown"),
        # Responses that do not fit the request
        ({}, says(), "next node", "OutcomeUnknown"),
        ({}, SubmitResponse(b"short"), "next node", "OutcomeUnknown"),
        ({}, says(Code.OK), "next node", "OutcomeUnknown"),
        ({}, says(Code.OK, Code.OK, count=1), "next node", "OutcomeUnknown"),
        ({}, says(Code.ID_CONFLICT, count=2), "next node", "OutcomeUnknown"),
        ({}, says(Code.OK, count=1, results=POOR[:8]), "next node", "OutcomeUnknown"),
        (ALONE, says(9_999, count=1), "end", "ProtocolError?"),
        ({}, says(63), "end", "ProtocolError?"),
        # Rejections
        ({}, says(Code.UNKNOWN_SIGNER), "second node", "UnknownKey?"),
        ({"suspected": Code.UNKNOWN_SIGNER}, says(Code.UNKNOWN_SIGNER), "end", "UnknownKey?"),
        ({"suspected": Code.MALFORMED}, says(Code.UNKNOWN_SIGNER), "second node", "UnknownKey?"),
        (ALONE, says(Code.UNKNOWN_SIGNER), "end", "UnknownKey"),
        (ALONE | DOUBT, says(Code.UNKNOWN_SIGNER), "look up", "OutcomeUnknown"),
        (DOUBT, says(Code.ID_IN_FUTURE), "look up", "OutcomeUnknown"),
        (ALONE | DOUBT, says(Code.BAD_SIGNATURE), "end", "InvalidEnvelope?"),
        ({}, says(Code.BAD_SIGNATURE), "second node", "InvalidEnvelope?"),
        (BROKEN, says(Code.BAD_SIGNATURE), "end", "InvalidEnvelope"),
        (BROKEN, says(Code.UNKNOWN_SIGNER), "second node", "UnknownKey?"),
        # Nodes that cannot take the envelope now
        (ALONE, says(Code.UNAVAILABLE), "next node", "OutcomeUnknown"),
        ({}, says(Code.NOT_LEADER, needs_archive=True), "leader", "NoLeader?"),
        ({}, busy(0), "wait", "Overloaded?"),
        (ALONE, busy(59_999), "wait", "Overloaded"),
        (ALONE, busy(60_000), "end", "Overloaded"),
        ({}, busy(60_000), "second node", "Overloaded?"),
        ({"deadline_at_s": 1}, busy(4_999), "wait", "Overloaded?"),
        (DOUBT, busy(60_000), "wait", "OutcomeUnknown"),
        ({}, busy(1, needs_archive=True), "wait", "ArchiveUnavailable?"),
        ({"disk_full_count": 3}, busy(60_000, storage_full=True), "wait", "StorageFull?"),
        ({"disk_full_count": 4}, busy(1, storage_full=True), "end", "StorageFull?"),
        ({"disk_full_count": 4}, busy(1), "wait", "Overloaded?"),
        (DOUBT, busy(1, storage_full=True), "look up", "OutcomeUnknown"),
        (ALONE, jumped(65_000), "second node", "NodeClockJumped"),
        (ALONE, jumped(65_001), "end", "NodeClockJumped"),
        ({}, jumped(65_001), "second node", "NodeClockJumped?"),
        (DOUBT, jumped(65_001), "look up", "OutcomeUnknown"),
    ],
)
async def test_a_response_decides_the_next_step(state, response, step, result):
    pending = sent(**state)
    if response.clock_jump_left_ms:
        submit_outcomes.record_clock_jump([pending], "a:1", response.clock_jump_left_ms, TIME_NS)
    attempt = submit_outcomes.apply_response([pending], response, TIME_NS)
    assert (next_step(pending, attempt), at_deadline(pending, attempt)) == (step, result)


@pytest.mark.parametrize(
    ("response", "results"),
    [
        (says(Code.OK, count=1), ["OutcomeUnknown", "OutcomeUnknown"]),
        (says(Code.NOT_LEADER), ["NoLeader?", "NoLeader?"]),
        (says(Code.OVERLOADED, Code.OK, count=1), ["Overloaded?", "Receipt"]),
        (says(Code.OK, Code.OK, count=1, results=POOR + bytes(16)), ["OutcomeUnknown", "Receipt"]),
    ],
)
async def test_each_envelope_gets_its_own_part_of_a_response(response, results):
    batch = [sent(), sent()]
    attempt = submit_outcomes.apply_response(batch, response)
    assert [at_deadline(each, attempt) for each in batch] == results


@pytest.mark.parametrize(
    ("state", "error", "step", "result"),
    [
        (ALONE, outage(), "next node", "OutcomeUnknown"),
        ({"in_flight": False}, outage(), "next node", "ConnectionFailed"),
        ({"in_flight": False} | DOUBT, outage(), "next node", "OutcomeUnknown"),
        ({}, ts.AccessDenied("Denied."), "end", "AccessDenied?"),
        (ALONE, ts.ProtocolError("Unknown method."), "end", "ProtocolError"),
        (DOUBT, ts.AccessDenied("Denied."), "next node", "OutcomeUnknown"),
    ],
)
async def test_an_rpc_failure_leaves_a_sent_envelope_in_doubt(state, error, step, result):
    pending = sent(**state)
    attempt = submit_outcomes.record_rpc_failure([pending], error)
    assert (next_step(pending, attempt), at_deadline(pending, attempt)) == (step, result)


async def test_an_rpc_error_is_retryable_if_another_attempt_may_succeed():
    for code, details, kind, retryable in (
        ("UNAUTHENTICATED", "", ts.AccessDenied, False),
        ("PERMISSION_DENIED", "", ts.AccessDenied, False),
        ("UNIMPLEMENTED", "", ts.ProtocolError, False),
        ("DEADLINE_EXCEEDED", "", ts.ConnectionFailed, True),
        ("RESOURCE_EXHAUSTED", "message larger than max", ts.ProtocolError, False),
        ("RESOURCE_EXHAUSTED", "too many calls", ts.ConnectionFailed, True),
        ("INTERNAL", "message larger than max", ts.ConnectionFailed, True),
        ("UNAVAILABLE", "it is in the archive, which is unavailable", ts.ArchiveUnavailable, True),
        ("UNAVAILABLE", "it was lost from the archive", ts.ArchiveUnavailable, False),
    ):
        error = submit_outcomes.rpc_error(sim_cluster.rpc_error(StatusCode[code], details), "a:1")
        assert (type(error), error.retryable) == (kind, retryable), (code, details)


async def test_nodes_agree_only_on_the_same_position_and_results():
    changes = {}, {"sequence": 9}, {"timestamp_ns": 9}, {"result_bytes": POOR}
    late = ts.TooLate(Code.TOO_LATE)
    verdicts = [replace(RECEIPT, **each) for each in changes]
    verdicts += late, as_outcome_unknown(late, PAYMENT), ts.IdConflict(Code.ID_CONFLICT)
    assert len(set(map(submit_outcomes.comparison_key, verdicts))) == 7
