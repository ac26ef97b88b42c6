"""Deliberately wrong schedules, used by mutants of the specification."""

import pytest

from tallystick_ledger.limits import MAX_U64
from tallystick_ledger.spec.state import State

NEVER = 0
AT_ONCE = MAX_U64


def forget(patch: pytest.MonkeyPatch, name: str, before: int) -> None:
    """Patches all states to prune a schedule's rows up to a cutoff, regardless of the time."""
    original = State._make_schedules

    def begin_orders(state: State) -> None:
        original(state)
        schedule = getattr(state, name)
        due = schedule.due
        patch.setattr(schedule, "due", lambda _: due(before))

    patch.setattr(State, "_make_schedules", begin_orders)
