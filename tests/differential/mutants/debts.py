"""Mutants with plausible bugs in the debt rules; see test_mutants."""

from collections.abc import Callable
from dataclasses import replace

import pytest
from tests.differential.mutants import schedules

from tallystick_ledger.ids import Amount, HoldId
from tallystick_ledger.records import Overrun
from tallystick_ledger.spec import amounts, debts, hold_lifecycle, spending
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import ClaimRow, ClaimStatus, HoldRow, TermsRow


def a_debt_has_no_limit(patch: pytest.MonkeyPatch) -> None:
    def limit(hold: HoldRow, terms: TermsRow | None) -> int:
        is_debt = terms is not None and terms.overrun is Overrun.DEBT
        return 1 << 128 if is_debt else hold.maximum

    patch.setattr(debts, "charge_limit", limit)


def all_beyond_the_hold_is_claimed(patch: pytest.MonkeyPatch) -> None:
    def split(state: State, hold: HoldRow, difference: Amount, granted: Amount) -> debts.Split:
        parts = original(state, hold, difference, granted)
        claimed = amounts.add(parts.available, parts.claimed)
        return debts.Split(parts.pinned, parts.granted, Amount(0), claimed)

    original = debts.split
    patch.setattr(debts, "split", split)


def who_owes_may_reserve(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(debts, "check_no_claim", lambda *_: None)


def a_debt_is_charged_again(patch: pytest.MonkeyPatch) -> None:
    def charged(hold: HoldRow, _: TermsRow | None) -> Amount:
        return hold.captured

    patch.setattr(debts, "total_charged", charged)


def nothing_comes_late(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(debts, "allows_late_capture", lambda *_, **__: False)


def a_paid_claim_stays_open(patch: pytest.MonkeyPatch) -> None:
    def put_claim(state: State, row: ClaimRow) -> None:
        original(state, replace(row, status=ClaimStatus.OPEN) if row.paid else row)

    original = State.put_claim
    patch.setattr(State, "put_claim", put_claim)


def claims_are_kept_for_ever(patch: pytest.MonkeyPatch) -> None:
    schedules.forget(patch, "ended_claims", schedules.NEVER)


def limits_do_not_count_debts(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(spending, "_counted_amount", lambda _, amount, __: amount)


def what_expires_on_debt_comes_back_at_once(patch: pytest.MonkeyPatch) -> None:
    def reduce_held_usage(state: State, pin: bytes, rest: Amount) -> None:
        hold = state.holds[HoldId(pin)]
        if rest == 0 and hold.rest > 0:
            debts.release_uncharged_usage(state, hold)
        else:
            original(state, pin, rest)

    original = spending.reduce_held_usage
    patch.setattr(hold_lifecycle, "reduce_held_usage", reduce_held_usage)


DEBT_MUTANTS: tuple[Callable[[pytest.MonkeyPatch], None], ...] = (
    a_debt_has_no_limit,
    all_beyond_the_hold_is_claimed,
    who_owes_may_reserve,
    a_debt_is_charged_again,
    nothing_comes_late,
    a_paid_claim_stays_open,
    claims_are_kept_for_ever,
    limits_do_not_count_debts,
    what_expires_on_debt_comes_back_at_once,
)
