"""Helpers that size Hypothesis state machine runs and check that they catch planted faults.

A normal run tries each machine for a few seconds with fixed examples. `TALLYSTICK_MACHINES=20` runs
twenty times as many. See tests/fuzz/README.md.
"""

import os
from typing import Final

import pytest
from hypothesis import Phase, settings
from hypothesis.stateful import RuleBasedStateMachine, run_state_machine_as_test

FACTOR_VARIABLE: Final = "TALLYSTICK_MACHINES"


def length(*, examples: int, steps: int) -> settings:
    """Returns settings for a run, with the number of examples scaled by the factor."""
    factor = int(os.environ.get(FACTOR_VARIABLE, "1"))
    return settings(max_examples=examples * factor, stateful_step_count=steps)


def run_machine(machine: type[RuleBasedStateMachine], *, examples: int, steps: int) -> None:
    """Runs a state machine with the settings from `length`."""
    run_state_machine_as_test(machine, settings=length(examples=examples, steps=steps))


def require_caught(
    machine: type[RuleBasedStateMachine],
    *,
    examples: int,
    steps: int,
    match: str,
    error: type[Exception] = AssertionError,
) -> None:
    """Runs a machine with a planted fault, which one of its checks must detect.

    Args:
        machine: The state machine whose subject is broken.
        examples: The maximum number of examples.
        steps: The maximum number of rules per example.
        match: The message of the specific check that must detect the fault.
        error: The exception that the check raises.
    """
    quick = settings(
        max_examples=examples,
        stateful_step_count=steps,
        phases=[Phase.generate],  # no need to shrink
        database=None,
        report_multiple_bugs=False,
        print_blob=False,
    )
    with pytest.raises(error, match=match):
        run_state_machine_as_test(machine, settings=quick)
