"""Mutants with plausible bugs in the key recovery rules; see test_mutants."""

from collections.abc import Callable

import pytest

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import SequenceNumber, TimestampNs
from tallystick_ledger.records import Veto
from tallystick_ledger.results import Effect
from tallystick_ledger.spec import key_recovery
from tallystick_ledger.spec.refusal import require_row
from tallystick_ledger.spec.signer_checks import RecordContext
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import KeyRow, RecoveryRow


def it_takes_effect_a_nanosecond_late(patch: pytest.MonkeyPatch) -> None:
    original = key_recovery.sweep

    def sweep(state: State, timestamp_ns: TimestampNs, number: SequenceNumber, limit: int) -> int:
        return original(state, TimestampNs(timestamp_ns - 1), number, limit)

    patch.setattr(key_recovery, "sweep", sweep)


def other_owner_keys_stay(patch: pytest.MonkeyPatch) -> None:
    original = key_recovery._complete_recovery

    def take_effect(
        state: State, row: RecoveryRow, number: SequenceNumber, now_ns: TimestampNs
    ) -> None:
        before = state.keys.members(row.principal)
        original(state, row, number, now_ns)
        for key in before:
            state.keys.put(key.key, key)

    patch.setattr(key_recovery, "_complete_recovery", take_effect)


def a_vetoed_key_may_begin_again(patch: pytest.MonkeyPatch) -> None:
    def veto(state: State, place: RecordContext, record: Veto) -> list[Effect]:
        row = require_row(state.recoveries.get(place.principal), Code.RECOVERY_NOT_FOUND)
        kept: KeyRow = state.keys[row.recovery_key]
        effects = original(state, place, record)
        state.keys.put(kept.key, kept)
        return effects

    original = key_recovery.veto
    patch.setattr(key_recovery, "veto", veto)


RECOVERY_MUTANTS: tuple[Callable[[pytest.MonkeyPatch], None], ...] = (
    it_takes_effect_a_nanosecond_late,
    other_owner_keys_stay,
    a_vetoed_key_may_begin_again,
)
