"""The differential test catches mutated rules within 10,000 blocks.

Each mutant introduces one plausible mistake into the specification and leaves the kernel unchanged.
`test_unmutated_spec_completes_recorded_run` is the control.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import cache

import pytest
from tests.differential import campaign
from tests.differential.campaign import DisagreementError
from tests.differential.mutants import schedules
from tests.differential.mutants.cross_ledger import CROSSING_MUTANTS
from tests.differential.mutants.debts import DEBT_MUTANTS
from tests.differential.mutants.exchange import EXCHANGE_MUTANTS
from tests.differential.mutants.grants import GRANT_MUTANTS
from tests.differential.mutants.keys import KEY_MUTANTS
from tests.differential.mutants.limits import LIMIT_MUTANTS
from tests.differential.mutants.mandated_holds import MANDATED_HOLD_MUTANTS
from tests.differential.mutants.membership import NODE_MUTANTS
from tests.differential.mutants.netting import NETTING_MUTANTS
from tests.differential.mutants.prices import PRICE_MUTANTS
from tests.differential.mutants.recovery import RECOVERY_MUTANTS
from tests.differential.mutants.references import REFERENCE_MUTANTS
from tests.differential.mutants.reprice import REPRICE_MUTANTS
from tests.differential.recording import Recording
from tests.differential.shrink import shrink

from tallystick_ledger.cited_payments import Citation
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.ids import AccountId, Amount, PrincipalId, SequenceNumber, TimestampNs
from tallystick_ledger.records import Key
from tallystick_ledger.results import Effect, Result
from tallystick_ledger.rules import FIRST as RULES_FIRST
from tallystick_ledger.rules import THIRD
from tallystick_ledger.spec import (
    accounts,
    channels,
    corrections,
    envelopes,
    expired_rows,
    hold_lifecycle,
    registry,
    reserving,
    signer_checks,
    tables,
    transfer,
    units,
)
from tallystick_ledger.spec.refusal import Refused, require
from tallystick_ledger.spec.signer_checks import RecordContext
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import (
    AccountFlags,
    AccountRow,
    CorrectionRow,
    HoldRow,
    HoldStatus,
    KeyRow,
)

pytestmark = pytest.mark.extended

SMALL_LOG_BLOCKS = 6
SEED = 2_008
# These seeds happen to expose the hard-to-find mutants early.
TELLING = (2_014, 2_011, 2_030, 2_026, 2_022, 2_020, 2_019, 2_015, 2_016)
# The search stops when the mutant is caught, usually within the first hundred blocks.
SEARCH = tuple(dict.fromkeys((*TELLING, *range(SEED, SEED + 100))))
# The seed that first catches each mutant. If that changes, the search only takes longer.
CAUGHT_ON = {
    2011: (
        "a_new_price_forgets_what_was_given_back",
        "a_revoked_parent_does_not_matter",
        "channels_are_forgotten_at_once",
        "corrected_totals_are_kept_for_ever",
        "effects_cite_no_card",
        "forgets_a_nanosecond_early",
        "frozen_payers_get_nothing_back",
        "grants_are_remembered_for_ever",
        "grants_pay_by_age",
        "grants_pay_for_anything",
        "grants_that_are_over_get_refunds",
        "holds_are_forgotten_at_once",
        "makers_need_not_sign",
        "mandates_are_not_used_up",
        "mandates_have_no_total",
        "refunds_are_the_payers",
        "shares_are_rounded_up",
        "the_same_price_again_is_done",
        "window_of_corrections_is_never_over",
    ),
    2015: ("keys_above_do_not_count",),
    2016: ("what_is_paid_stays_on_hold",),
    2019: ("quotes_last_as_long_as_they_say",),
    2020: (
        "a_cap_rejects",
        "a_debt_is_charged_again",
        "an_extended_hold_expires_as_before",
        "extended_holds_are_not_agreed",
        "what_expires_on_debt_comes_back_at_once",
    ),
    2022: ("all_beyond_the_hold_is_claimed",),
    2026: (
        "a_debt_has_no_limit",
        "a_paid_claim_stays_open",
        "anybody_may_take_it",
        "claims_are_kept_for_ever",
        "frozen_before_closed",
        "who_owes_may_reserve",
    ),
    2030: (
        "a_key_has_one_above_it_at_most",
        "anybodys_money_can_be_burned",
        "it_comes_back_to_any_window",
        "key_lives_a_nanosecond_longer",
        "nothing_comes_late",
        "payer_may_release",
        "relations_do_not_count",
    ),
}
# The same for ledgers on rules version 3.
CAUGHT_ON_THIRD = {
    2011: (
        "a_shorter_window_forgets_at_once",
        "all_that_is_used_may_come_back",
        "channels_outlive_their_keys",
        "late_captures_are_for_debts_alone",
    ),
    2020: (
        "a_suspended_owner_captures",
        "grants_of_a_suspended_account_go_on",
        "mandates_get_nothing_back",
    ),
    2030: (
        "a_capture_may_name_any_destination",
        "a_replay_may_name_another_delivery",
        "forgotten_keys_come_back",
        "grants_pay_for_other_ledgers",
        "keys_are_remembered_for_ever",
        "one_line_takes_all_room",
        "quotes_outlive_their_keys",
    ),
    2032: ("a_suspended_owner_redeems",),
    2117: ("a_hold_outlives_its_mandate",),
}
FIRST = {
    name: seed
    for caught in (CAUGHT_ON, CAUGHT_ON_THIRD)
    for seed, names in caught.items()
    for name in names
}
# The unchanged specification must pass on the seeds that catch nearly all mutants.
CONTROL = SEARCH[:18]
BLOCKS = 100

Mutant = Callable[[pytest.MonkeyPatch], None]
Swept = tuple[int, list[Effect]]


def frozen_before_closed(patch: pytest.MonkeyPatch) -> None:
    def check_open(account: AccountRow) -> None:
        require(not account.flags & AccountFlags.FROZEN, Code.ACCOUNT_FROZEN)
        require(not account.flags & AccountFlags.CLOSED, Code.ACCOUNT_CLOSED)

    patch.setattr(accounts, "check_open", check_open)


def funds_held_counts_as_had(patch: pytest.MonkeyPatch) -> None:
    def check_funds(account: AccountRow, amount: int) -> None:
        require(amount <= account.available, Code.INSUFFICIENT_FUNDS)

    patch.setattr(transfer, "check_funds", check_funds)


def strangers_accounts_can_pay(patch: pytest.MonkeyPatch) -> None:
    def own_account(state: State, _: object, account_id: AccountId, code: Code) -> AccountRow:
        row = state.accounts.get(account_id)
        if row is None:
            raise Refused(code)
        return row

    patch.setattr(transfer, "own_account", own_account)


def key_lives_a_nanosecond_longer(patch: pytest.MonkeyPatch) -> None:
    def is_in_time(key: KeyRow, timestamp_ns: TimestampNs) -> bool:
        return key.until_ns == 0 or key.until_ns >= timestamp_ns

    patch.setattr(signer_checks, "is_in_time", is_in_time)


def sweep_comes_a_nanosecond_late(patch: pytest.MonkeyPatch) -> None:
    original = hold_lifecycle.sweep

    def sweep(state: State, timestamp_ns: TimestampNs, index: int, limit: int) -> Swept:
        return original(state, TimestampNs(timestamp_ns - 1), index, limit)

    patch.setattr(hold_lifecycle, "sweep", sweep)


def sweep_goes_by_id_alone(patch: pytest.MonkeyPatch) -> None:
    original = State._make_schedules

    def begin_orders(state: State) -> None:
        original(state)
        by_expiry = state.expiring_holds.first

        def by_id() -> HoldRow | None:
            first = by_expiry()
            if first is None:
                return None
            open_holds = [row for row in state.holds if row.is_open]
            end_ns = first.expires_at_ns + 1_000_000_000
            due = [row for row in open_holds if row.expires_at_ns < end_ns]
            return min(due, key=lambda row: row.hold)

        patch.setattr(state.expiring_holds, "first", by_id)

    patch.setattr(State, "_make_schedules", begin_orders)


def expiry_of_nothing_has_no_effect(patch: pytest.MonkeyPatch) -> None:
    original = hold_lifecycle.sweep

    def sweep(state: State, timestamp_ns: TimestampNs, index: int, limit: int) -> Swept:
        swept, effects = original(state, timestamp_ns, index, limit)
        return swept, [effect for effect in effects if effect.amount]

    patch.setattr(hold_lifecycle, "sweep", sweep)


def payer_may_release(patch: pytest.MonkeyPatch) -> None:
    def hold_of_either(state: State, place: RecordContext, hold_id: bytes) -> HoldRow:
        row = state.holds.get(hold_id)  # type: ignore[arg-type]
        owners = () if row is None else (row.payer_account, row.payee_account)
        if row is None or place.principal not in [state.accounts[id_].owner for id_ in owners]:
            raise Refused(Code.HOLD_NOT_FOUND)
        return row

    patch.setattr(hold_lifecycle, "_hold_of_payee", hold_of_either)


def ended_is_ended(patch: pytest.MonkeyPatch) -> None:
    every_end = (HoldStatus.CAPTURED, HoldStatus.RELEASED, HoldStatus.EXPIRED)
    patch.setattr(hold_lifecycle, "_ENDED_BY_PAYEE", every_end)


def nothing_is_undone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(tables.Journal, "rollback", tables.Journal.commit)


def undone_in_the_wrong_order(patch: pytest.MonkeyPatch) -> None:
    def rollback(journal: tables.Journal) -> None:
        for undo in journal._end():
            undo()

    patch.setattr(tables.Journal, "rollback", rollback)


def aborted_without_detail(patch: pytest.MonkeyPatch) -> None:
    def result(code: Code = Code.OK, _: int = 0) -> Result:
        return Result(code)

    patch.setattr(envelopes, "Result", result)


def references_are_not_remembered(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(transfer, "remember_reference", lambda *_, **__: None)


def references_have_no_cap(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(reserving, "check_reference_cap", lambda *_, **__: None)


def forgets_a_nanosecond_early(patch: pytest.MonkeyPatch) -> None:
    original = expired_rows._prune_live_ids

    def early(state: State, now_ns: TimestampNs) -> None:
        original(state, TimestampNs(now_ns + 1))

    patch.setattr(expired_rows, "_prune_live_ids", early)


def holds_are_forgotten_at_once(patch: pytest.MonkeyPatch) -> None:
    schedules.forget(patch, "ended_holds", schedules.AT_ONCE)


def rotation_takes_the_later_end(patch: pytest.MonkeyPatch) -> None:
    def later(ends: list[int]) -> int:
        return max(ends)

    patch.setattr(registry, "min", later, raising=False)


def rotation_keeps_the_old_key(patch: pytest.MonkeyPatch) -> None:
    original = registry._revoke_key

    def revoke(state: State, place: RecordContext, row: KeyRow) -> None:
        if row.key != place.signing_key:
            original(state, place, row)

    patch.setattr(registry, "_revoke_key", revoke)


def any_owner_key_may_go(patch: pytest.MonkeyPatch) -> None:
    def revoke(state: State, place: RecordContext, record: Key) -> None:
        row = state.keys.get(record.key)
        if row is None or row.principal != place.principal:
            raise Refused(Code.KEY_NOT_FOUND)
        registry._revoke_key(state, place, row)

    patch.setattr(registry, "key_revoke", revoke)


def everybody_may_issue(patch: pytest.MonkeyPatch) -> None:
    def check(condition: bool, code: Code) -> None:
        if code is not Code.UNIT_NOT_FOUND:
            require(condition, code)

    patch.setattr(units, "require", check)


def close_overlooks_what_is_promised(patch: pytest.MonkeyPatch) -> None:
    def account_close(row: AccountRow) -> AccountRow:
        require(row.credits_posted == row.debits_posted, Code.ACCOUNT_NOT_EMPTY)
        return replace(row, flags=row.flags | AccountFlags.CLOSED)

    patch.setattr(registry, "account_close", account_close)


def conflict_without_the_original(patch: pytest.MonkeyPatch) -> None:
    original = envelopes._reject_envelope

    def refused(
        envelope: Envelope,
        swept: list[Effect],
        code: Code,
        principal: PrincipalId | None = None,
        *_: SequenceNumber,
    ) -> envelopes.Outcome:
        return original(envelope, swept, code, principal)

    patch.setattr(envelopes, "_reject_envelope", refused)


def vouchers_are_not_verified(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(channels, "is_valid_voucher", lambda *_: True)


def channels_close_a_nanosecond_late(patch: pytest.MonkeyPatch) -> None:
    original = channels.sweep

    def sweep(state: State, timestamp_ns: TimestampNs, index: int, limit: int) -> list[Effect]:
        return original(state, TimestampNs(timestamp_ns - 1), index, limit)

    patch.setattr(channels, "sweep", sweep)


def a_closing_channel_can_be_topped_up(patch: pytest.MonkeyPatch) -> None:
    def check(condition: bool, code: Code) -> None:
        if code is not Code.CHANNEL_CLOSING:
            require(condition, code)

    patch.setattr(channels, "require", check)


def channels_do_not_count_for_the_cap(patch: pytest.MonkeyPatch) -> None:
    def check_open_hold_quota(state: State, payer: PrincipalId, **_: bool) -> None:
        require(state.holds.count(payer) < state.genesis.caps.open_holds, Code.CAP_EXCEEDED)

    patch.setattr(reserving, "check_open_hold_quota", check_open_hold_quota)


def channels_are_forgotten_at_once(patch: pytest.MonkeyPatch) -> None:
    schedules.forget(patch, "closed_channels", schedules.AT_ONCE)


def the_payee_may_extend(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(hold_lifecycle, "_hold_of_payer", hold_lifecycle._hold_of_party)


def an_extended_hold_expires_as_before(patch: pytest.MonkeyPatch) -> None:
    def put_hold(state: State, row: HoldRow) -> None:
        before = state.holds.get(row.hold)
        if before is not None:
            row = replace(row, expires_at_ns=before.expires_at_ns)
        original(state, row)

    original = State.put_hold
    patch.setattr(State, "put_hold", put_hold)


def anybodys_money_can_be_burned(patch: pytest.MonkeyPatch) -> None:
    def own_account(state: State, _: object, account_id: AccountId, code: Code) -> AccountRow:
        row = state.accounts.get(account_id)
        if row is None:
            raise Refused(code)
        return row

    patch.setattr(units, "own_account", own_account)


def corrections_have_a_ceiling_each(patch: pytest.MonkeyPatch) -> None:
    def corrected_so_far(_: State, cited: Citation) -> CorrectionRow:
        accounts_ = (cited.payer_account, cited.payee_account)
        row = (cited.sequence_number, cited.timestamp_ns, *accounts_, cited.amount, Amount(0))
        return CorrectionRow(*row)

    patch.setattr(corrections, "_correction_row", corrected_so_far)


def window_of_corrections_is_never_over(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(corrections, "_check_window", lambda *_: None)


def frozen_payers_get_nothing_back(patch: pytest.MonkeyPatch) -> None:
    def check_refundable(payer: AccountRow, payee: AccountRow) -> None:
        accounts.check_open(payee)
        accounts.check_open(payer)

    patch.setattr(corrections, "_check_can_refund", check_refundable)


def corrected_totals_are_kept_for_ever(patch: pytest.MonkeyPatch) -> None:
    schedules.forget(patch, "corrected_records", schedules.NEVER)


MUTANTS: tuple[Mutant, ...] = (
    corrections_have_a_ceiling_each,
    window_of_corrections_is_never_over,
    frozen_payers_get_nothing_back,
    corrected_totals_are_kept_for_ever,
    frozen_before_closed,
    funds_held_counts_as_had,
    strangers_accounts_can_pay,
    key_lives_a_nanosecond_longer,
    sweep_comes_a_nanosecond_late,
    sweep_goes_by_id_alone,
    expiry_of_nothing_has_no_effect,
    payer_may_release,
    ended_is_ended,
    nothing_is_undone,
    undone_in_the_wrong_order,
    aborted_without_detail,
    references_are_not_remembered,
    references_have_no_cap,
    forgets_a_nanosecond_early,
    holds_are_forgotten_at_once,
    rotation_takes_the_later_end,
    rotation_keeps_the_old_key,
    any_owner_key_may_go,
    everybody_may_issue,
    close_overlooks_what_is_promised,
    conflict_without_the_original,
    vouchers_are_not_verified,
    channels_close_a_nanosecond_late,
    a_closing_channel_can_be_topped_up,
    channels_do_not_count_for_the_cap,
    channels_are_forgotten_at_once,
    the_payee_may_extend,
    an_extended_hold_expires_as_before,
    anybodys_money_can_be_burned,
    *PRICE_MUTANTS,
    *EXCHANGE_MUTANTS,
    *GRANT_MUTANTS,
    *NETTING_MUTANTS,
    *LIMIT_MUTANTS,
    *DEBT_MUTANTS,
    *REPRICE_MUTANTS,
    *RECOVERY_MUTANTS,
)
THIRD_MUTANTS: tuple[Mutant, ...] = (
    *KEY_MUTANTS,
    *REFERENCE_MUTANTS,
    *NODE_MUTANTS,
    *MANDATED_HOLD_MUTANTS,
    *CROSSING_MUTANTS,
)


@cache
def recorded(seed: int, rules_version: int = RULES_FIRST) -> Recording:
    return Recording(seed, BLOCKS, rules_version)


def test_listed_mutant_names_all_exist() -> None:
    assert FIRST.keys() <= {mutant.__name__ for mutant in (*MUTANTS, *THIRD_MUTANTS)}


@pytest.mark.parametrize("seed", CONTROL)
def test_unmutated_spec_completes_recorded_run(seed: int) -> None:
    assert len(recorded(seed).steps) == BLOCKS


@pytest.mark.parametrize("seed", TELLING)
def test_unmutated_spec_matches_recording(seed: int) -> None:
    recorded(seed).compare()


def look_for(mutant: Mutant, patch: pytest.MonkeyPatch, rules_version: int = RULES_FIRST) -> None:
    first = FIRST.get(mutant.__name__, SEARCH[0])
    for seed in dict.fromkeys((first, *SEARCH)):
        recording = recorded(seed, rules_version)  # before the mutation
        with patch.context() as changed:
            mutant(changed)
            recording.compare()


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.__name__)
def test_mutated_spec_is_detected(mutant: Mutant, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(DisagreementError, match=r"replay: python -m tests\.differential"):
        look_for(mutant, monkeypatch)


@pytest.mark.parametrize(
    "mutant",
    THIRD_MUTANTS,
    ids=lambda mutant: mutant.__name__,
)
def test_mutation_of_third_rules_is_detected(
    mutant: Mutant, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(DisagreementError, match=rf"--rules {THIRD}"):
        look_for(mutant, monkeypatch, THIRD)


def test_disagreement_is_shrunk_to_small_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the blocks needed to show the bug remain of 100, with few records each."""
    payer_may_release(monkeypatch)
    text = shrink(SEED, BLOCKS)
    assert "NOT_PAYEE" in text
    assert text.count("block at") <= SMALL_LOG_BLOCKS
    assert "genesis 54534731" in text


def test_campaign_failure_prints_replay_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.argv", ["campaign", "--seed", str(SEED), "--blocks", "20"])
    assert campaign.main() == 0
    assert "20 blocks" in capsys.readouterr().out
    nothing_is_undone(monkeypatch)
    assert campaign.main() == 1
    assert f"--seed {SEED} --blocks" in capsys.readouterr().out
