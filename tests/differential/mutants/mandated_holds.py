"""Mutants of holds under mandates, on the newest rules; see `keys`."""

from collections.abc import Callable

import pytest

from tallystick_ledger.spec import mandates


def mandates_get_nothing_back(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(mandates, "restore_cap", lambda *_: None)


def a_hold_outlives_its_mandate(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(mandates, "check_lifetime", lambda *_: None)


MANDATED_HOLD_MUTANTS: tuple[Callable[[pytest.MonkeyPatch], None], ...] = (
    mandates_get_nothing_back,
    a_hold_outlives_its_mandate,
)
