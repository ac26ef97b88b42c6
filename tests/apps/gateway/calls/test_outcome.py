"""What a call pays for, given how it ended."""

from itertools import product

import pytest

from tallystick_gateway.calls.outcome import Billable, Ending, Outcome, billable

COMPLETE, STOPPED, FAILED, UNRECORDED = Ending
NOTHING, PROMPT, USAGE, LOWER, JOURNALED = Billable
CASES = {
    "a streamed response": (Outcome(COMPLETE, has_delivered=True), USAGE),
    "a JSON response": (Outcome(COMPLETE, is_json=True), USAGE),
    "an empty response": (Outcome(COMPLETE, is_empty=True), NOTHING),
    "an unreachable server": (Outcome(FAILED, was_sent=False, is_empty=True), NOTHING),
    "a failure before any output": (Outcome(FAILED), NOTHING),
    "a failure after output": (Outcome(FAILED, has_delivered=True), USAGE),
    "a disconnect before the request is sent": (Outcome(STOPPED, was_sent=False), NOTHING),
    "a disconnect before any output": (Outcome(STOPPED, is_empty=True), PROMPT),
    "a disconnect after output": (Outcome(STOPPED, has_delivered=True), USAGE),
    "reading on until the usage": (Outcome(STOPPED, has_read_on=True), LOWER),
    "reading on until the end": (Outcome(COMPLETE, has_read_on=True), LOWER),
    "reading on to an empty end": (Outcome(COMPLETE, has_read_on=True, is_empty=True), NOTHING),
    "reading on to a failure": (Outcome(FAILED, has_read_on=True), NOTHING),
    "reading on to a failure after output": (
        Outcome(FAILED, has_read_on=True, has_delivered=True),
        LOWER,
    ),
    "a full journal": (Outcome(UNRECORDED, has_delivered=True), JOURNALED),
}


@pytest.mark.parametrize(("outcome", "expected"), CASES.values(), ids=CASES)
def test_each_ending_is_billed_by_its_rule(outcome, expected):
    assert billable(outcome) is expected


def test_delivered_output_is_never_free():
    for ending, was_sent, has_read_on, is_json in product(Ending, *[(False, True)] * 3):
        outcome = Outcome(ending, was_sent, True, False, has_read_on, is_json)
        assert billable(outcome) in {USAGE, LOWER, JOURNALED}
