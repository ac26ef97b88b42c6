"""Mutants of holds with a destination, on the newest rules; see `keys`."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from tallystick_ledger.spec import hold_lifecycle, reserving


def a_capture_may_name_any_destination(patch: pytest.MonkeyPatch) -> None:
    right = hold_lifecycle.capture

    def capture(state, place, record):
        row = state.destinations.get(record.hold)
        if row is not None and record.destination is not None:
            record = replace(record, destination=row.destination)
        return right(state, place, record)

    patch.setattr(hold_lifecycle, "capture", capture)


def a_replay_may_name_another_delivery(patch: pytest.MonkeyPatch) -> None:
    right = hold_lifecycle.capture

    def capture(state, place, record):
        row = state.destinations.get(record.hold)
        if row is not None and row.delivered and record.delivered:
            record = replace(record, delivered=row.delivered)
        return right(state, place, record)

    patch.setattr(hold_lifecycle, "capture", capture)


def grants_pay_for_other_ledgers(patch: pytest.MonkeyPatch) -> None:
    right = reserving.find_money

    def find_money(state, place, record, deal):
        return right(state, place, replace(record, destination=None), deal)

    patch.setattr(reserving, "find_money", find_money)


CROSSING_MUTANTS: tuple[Callable[[pytest.MonkeyPatch], None], ...] = (
    a_capture_may_name_any_destination,
    a_replay_may_name_another_delivery,
    grants_pay_for_other_ledgers,
)
