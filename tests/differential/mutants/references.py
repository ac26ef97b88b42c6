"""Mutants of how references are retained, on the newest rules; see `keys`."""

from collections.abc import Callable

import pytest

from tallystick_ledger.codes import Code
from tallystick_ledger.spec import reserving, transfer
from tallystick_ledger.spec.refusal import require
from tallystick_ledger.spec.signer_checks import RecordContext
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import ReferenceWindowRow


def a_shorter_window_forgets_at_once(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ReferenceWindowRow, "at", lambda row, _: row.window_ns)


def an_order_changes_no_cap(patch: pytest.MonkeyPatch) -> None:
    def check(state: State, place: RecordContext, *, unique: bool) -> None:
        if unique:
            count = state.references.count(place.principal)
            require(count < state.genesis.caps.references, Code.CAP_EXCEEDED)

    for module in (transfer, reserving):
        patch.setattr(module, "check_reference_cap", check)


REFERENCE_MUTANTS: tuple[Callable[[pytest.MonkeyPatch], None], ...] = (
    a_shorter_window_forgets_at_once,
    an_order_changes_no_cap,
)
