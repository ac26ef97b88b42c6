"""Mutants with plausible bugs in the changes made by the newest rules.

test_mutants runs these on ledgers that use the newest rules from the start.
"""

from collections.abc import Callable
from dataclasses import replace

import pytest

from tallystick_ledger.ids import PublicKey
from tallystick_ledger.spec import (
    channels,
    debts,
    grant_shares,
    hold_lifecycle,
    key_eviction,
    quotes,
    spending,
)
from tallystick_ledger.spec.signer_checks import RecordContext
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import HoldRow, KeyRow, TermsRow


def a_suspended_owner_captures(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(hold_lifecycle, "check_not_suspended_self_payment", lambda *_: None)


def a_suspended_owner_redeems(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(channels, "check_not_suspended_self_payment", lambda *_: None)


def grants_of_a_suspended_account_go_on(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(grant_shares, "_is_kept", lambda *_: False)


def channels_outlive_their_keys(patch: pytest.MonkeyPatch) -> None:
    original = channels.top_up

    def top_up(state: State, *args: object) -> object:
        rules = state.rules
        state.rules = replace(rules, channels_need_keys=False)
        try:
            return original(state, *args)  # type: ignore[arg-type]
        finally:
            state.rules = rules

    patch.setattr(channels, "top_up", top_up)


def quotes_outlive_their_keys(patch: pytest.MonkeyPatch) -> None:
    original = quotes._valid_signing_key

    def good_key(state: State, place: RecordContext, key: PublicKey) -> KeyRow:
        row = state.keys.get(key)
        is_known = any(each.key == key for each in state.quote_keys)
        return row if is_known and row is not None else original(state, place, key)

    patch.setattr(quotes, "_valid_signing_key", good_key)


def keys_are_remembered_for_ever(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(key_eviction, "_evictable_keys", lambda *_: [])


def forgotten_keys_come_back(patch: pytest.MonkeyPatch) -> None:
    def knows_key(state: State, key: PublicKey) -> bool:
        return key in state.keys or state.recoveries.find(key) is not None

    patch.setattr(State, "knows_key", knows_key)


def one_line_takes_all_room(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(key_eviction, "rotation_keys", lambda *_: [])


def late_captures_are_for_debts_alone(patch: pytest.MonkeyPatch) -> None:
    original = debts.allows_late_capture

    def allows_late_capture(
        state: State, hold: HoldRow, terms: TermsRow | None, *, final: bool
    ) -> bool:
        is_debt = terms is not None and terms.debt_limit > 0
        return is_debt and original(state, hold, terms, final=final)

    patch.setattr(debts, "allows_late_capture", allows_late_capture)


def all_that_is_used_may_come_back(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(spending, "_attributed_usage", lambda _, row: row.used)


KEY_MUTANTS: tuple[Callable[[pytest.MonkeyPatch], None], ...] = (
    a_suspended_owner_captures,
    a_suspended_owner_redeems,
    grants_of_a_suspended_account_go_on,
    channels_outlive_their_keys,
    quotes_outlive_their_keys,
    keys_are_remembered_for_ever,
    forgotten_keys_come_back,
    one_line_takes_all_room,
    late_captures_are_for_debts_alone,
    all_that_is_used_may_come_back,
)
