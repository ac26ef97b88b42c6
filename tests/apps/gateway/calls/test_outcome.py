"""What a call pays for, given how it ended."""

from itertools import product

import pytest

from tallystick_gateway.calls.outcome import Billable, Ending, Outcome, billable

COMPLETE, STOPPED, FAILED, UNRECORDED = Ending
NOTHING, USAGE, JOURNALED = Billable
CASES = {
    "a streamed response": (Outcome(COMPLETE, has_delivered=True), USAGE),
    "a JSON response": (Outcome(COMPLETE, is_json=True), USAGE),
    "a response, whatever is known of its request": (Outcome(COMPLETE, was_sent=False), USAGE),
    "an empty response": (Outcome(COMPLETE, is_empty=True), NOTHING),
    "an unreachable server": (Outcome(FAILED, was_sent=False, is_empty=True), NOTHING),
    "a failure before any output": (Outcome(FAILED), NOTHING),
    "a failure after output": (Outcome(FAILED, has_delivered=True), USAGE),
    "a disconnect before the request is sent": (Outcome(STOPPED, was_sent=False), NOTHING),
    "a disconnect before any output": (Outcome(STOPPED, is_empty=True), USAGE),
    "a disconnect after output": (Outcome(STOPPED, has_delivered=True), USAGE),
    "a full journal": (Outcome(UNRECORDED, has_delivered=True), JOURNALED),
}


@pytest.mark.parametrize(("outcome", "expected"), CASES.values(), ids=CASES)
def test_each_ending_is_billed_by_its_rule(outcome, expected):
    assert billable(outcome) is expected


def test_delivered_output_is_never_free():
    for ending, was_sent in product(Ending, (False, True)):
        assert billable(Outcome(ending, was_sent, has_delivered=True)) in {USAGE, JOURNALED}
