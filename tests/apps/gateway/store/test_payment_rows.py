"""The rows of credits, debits, refunds and codes, without a ledger."""

from dataclasses import replace

import pytest
from tests.apps.gateway.top_up.conftest import database, kind

from tallystick import reference_number
from tallystick_gateway.problems.errors import CodeExpired, NotFound
from tallystick_gateway.store import audit_log, debits
from tallystick_gateway.store.codes import RedemptionCodes
from tallystick_gateway.store.debits import RETURN, Debit
from tallystick_gateway.store.payments import (
    CANCELLED,
    DUPLICATE,
    HELD,
    NO_FLOAT,
    PaymentBacklog,
    Payments,
    backlog,
)
from tallystick_gateway.top_up import refunds

__all__ = ["database", "kind"]  # fixtures

ANN, BOB = b"a" * 16, b"b" * 16


def set_time(database, seconds):
    database.now_ns = lambda: seconds * 10**9


def actions(database):
    return [each.action.partition(".")[2] for each in audit_log.entries(database)]


def add_credit(database, payment_id, account=ANN, sequence=0, float_account="f", note=""):
    payments = Payments(database)
    payments.record("stripe", payment_id, account, 50, note)
    credit = replace(payments.get("stripe", payment_id)[0], sequence=sequence)
    if sequence:
        payments.complete(replace(credit, float_account=float_account))
    return credit


def add_debit(database, debit_id, amount=5, time_s=100, account=ANN, **more):
    debit = Debit(account.hex(), debit_id, RETURN, amount, amount, time_s, b"", time_s * 10**9)
    debit = replace(debit, **more)
    assert debits.swap(database, None, debit)
    return debit


def test_record_replaces_only_a_failed_payment_and_holds_duplicates(database):
    payments = Payments(database)
    for source, amount, note, failure, expected in (
        ("bank", 1, "a", "typo", (True, 1, "a", "typo", "")),
        ("bank", 2, "b", "other", (False, 1, "a", "typo", "")),
        ("bank", 3, "", "", (True, 3, "a", "", "")),
        ("bank", 4, "c", "", (False, 3, "a", "", "")),
        ("shop", 3, "d", "typo", (True, 3, "d", "typo", "")),
        ("shop", 3, "e", "", (True, 3, "e", DUPLICATE, NO_FLOAT)),
        ("shop", 3, "f", "", (False, 3, "e", DUPLICATE, NO_FLOAT)),
        ("shop", 5, "", "", (True, 5, "e", "", "")),
        ("cash", 6, "", CANCELLED, (True, 6, "", CANCELLED, "")),
        ("cash", 7, "", "", (False, 6, "", CANCELLED, "")),
        ("card", 6, "", "", (True, 6, "", "", "")),
    ):
        is_new = payments.record(source, "1", ANN, amount, note, failure)
        row, _ = payments.get(source, "1")
        assert (is_new, row.amount, row.note, row.failure, row.float_account) == expected
    assert actions(database) == [*["recorded"] * 4, "held", "recorded", "cancelled", "recorded"]
    assert [each.source for each in payments.duplicates_of(row)] == ["cash"]
    assert payments.unrecorded_sources(row) == {"console", "stripe"}
    payments.swap(row, b"", failure=HELD, float_account="former")
    payments.record("card", "1", ANN, 8, "")
    assert payments.get("card", "1")[0].float_account == "former"


def test_swap_changes_only_an_open_payment_that_is_as_it_was_seen(database):
    payments, seen = Payments(database), add_credit(database, "open")
    assert seen.key == reference_number("top-up:stripe:open")
    assert payments.swap(seen, b"", envelope=b"first")
    assert not payments.swap(seen, b"", envelope=b"second")
    for change in ({"account": BOB}, {"amount": 51}, {"failure": HELD}):
        assert not payments.swap(replace(seen, **change), b"first", envelope=b"second")
    payments.complete(replace(add_credit(database, "paid", sequence=7), sequence=8))
    for payment_id in ("open", "unknown"):
        payments.cancel_again("stripe", payment_id)
        assert payments.get("stripe", payment_id)[0].status == "cancelled"
    for payment_id in ("open", "paid"):
        with pytest.raises(NotFound):
            payments.cancel_again("stripe", payment_id)
    assert actions(database) == ["recorded", "recorded", "credited", "cancelled", "cancelled"]


def test_queries_and_the_backlog_select_by_account_float_and_status(database, monkeypatch):
    payments = Payments(database)
    set_time(database, 90)
    for failure in ("typo", HELD, DUPLICATE, CANCELLED):
        payments.record("bank", failure[:60].strip(), ANN, 1, "", failure)
    set_time(database, 107)
    for each in (("3", ANN, 3), ("4", BOB, 4), ("5", BOB, 5, "g"), ("6", ANN, 6), ("7", ANN, 7)):
        add_credit(database, *each)
    add_credit(database, "pending")
    add_debit(database, "pending", envelope=b"signed")
    add_debit(database, "short", time_s=1, shortfall=1)
    assert {x.sequence for x in payments.paid_by("f", 3, 6)} == {4, 6}
    assert [x.sequence for x in payments.paid_by("f", 6, limit=1)] == [7]
    assert {x.sequence for x in payments.credited(ANN)} == {3, 6, 7}
    assert payments.floats_of([ANN]) == {"f"}
    assert backlog(database) == PaymentBacklog(2, 1, 2, 7)
    rows = database.rows  # a writer of the database can redefine its comparisons
    monkeypatch.setattr(database, "rows", lambda table, *_, **equal: rows(table, **equal))
    assert {x.sequence for x in payments.paid_by("f", 3, 6)} == {4, 6}


def test_totals_have_only_the_credited_payments_of_a_period(database):
    for seconds, account, sequence in (
        (99, ANN, 1),
        (100, ANN, 2),
        (150, ANN, 0),
        (151, BOB, 3),
        (152, b"c" * 16, 4),
        (199, ANN, 5),
        (200, BOB, 6),
    ):
        set_time(database, seconds)
        add_credit(database, str(seconds), account, sequence)
    totals = Payments(database).credited_totals([ANN, BOB], 100 * 10**9, 200 * 10**9)
    assert totals == {ANN: 100, BOB: 50}


def test_refund_totals_only_grow_and_each_new_one_needs_a_review(database):
    refunds.record(database, refunds.Report("pi_1", 20, False), adds_step=False)
    refunds.mark_reviewed(database, "pi_1")
    for refunded, disputed, is_full, failure in (
        (10, 0, False, ""),
        (0, 1, False, HELD),
        (50, 0, True, CANCELLED),
        (20, 0, False, CANCELLED),
    ):
        refunds.record(
            database, refunds.Report("pi_1", refunded, is_full, disputed=disputed), adds_step=False
        )
        assert [refunds.failure_of(database, x) for x in ("pi_1", "pi_2")] == [failure, ""]
    assert actions(database) == ["refunded", "reviewed", "refunded", "chargeback", "refunded"]


def test_a_lost_refunded_credit_is_repeated_only_with_a_lost_debit(database):
    set_time(database, 100)
    payments, names = Payments(database), ("refunded", "cancelled", "kept")
    lost = [add_credit(database, x, sequence=7, note=f"pi_{x}") for x in names]
    refunds.record(database, refunds.Report("pi_refunded", 50, True), adds_step=False)
    set_time(database, 200)
    with database.change() as change:
        for credit in lost:
            payments.reopen(change, credit)
    payments.cancel_again("stripe", "cancelled")
    for amount, time_s, account, failure, missing in (
        (50, 99, ANN, CANCELLED, set()),
        (50, 201, ANN, CANCELLED, set()),
        (50, 150, BOB, CANCELLED, set()),
        (1, 200, ANN, "", {"cancelled"}),
        (1, 100, ANN, "", {"cancelled"}),
    ):
        debit = add_debit(database, str(time_s), amount, time_s, account)
        assert refunds.blocking_failure(database, lost[0]) == failure
        assert refunds.awaits_repeat(database, [lost[0]]) == (not failure)
        assert not refunds.awaits_repeat(database, [payments.get("stripe", "cancelled")[0]])
        assert {x.payment_id for x in refunds.lost_before(database, debit)} == missing


def test_a_restore_reopens_the_later_debits_once_and_outdates_what_was_seen(database):
    kept, lost = add_debit(database, "kept", sequence=7), add_debit(database, "lost", sequence=8)
    signed = add_debit(database, "signed", envelope=b"signed")
    debits.reopen(database, 1, 7, 0)
    other = add_debit(database, "kept", account=BOB, sequence=9)
    debits.reopen(database, 1, 7, 0)
    assert not debits.swap(database, signed, replace(signed, envelope=b""))
    assert (debits.discard(database, signed), debits.discard(database, kept)) == (False, True)
    reopened = [replace(lost, epoch=1, may_be_lost=True), replace(signed, epoch=1)]
    assert debits.pending(database) == debits.of_account(database, ANN.hex())[::-1] == reopened
    assert debits.of_account(database, BOB.hex()) == [other]


def test_a_failed_redemption_does_not_keep_a_code_from_expiring_or_being_revoked(database):
    set_time(database, 199)
    codes = RedemptionCodes(database)
    expiring, revoked = (codes.create(5, 1, end, "", str(end))[0] for end in (200, 0))
    ids = [codes.look_up(x)[0] for x in (expiring, revoked)]
    codes.revoke("0")
    assert [codes.is_revoked(x) for x in (*ids, "unknown")] == [False, True, False]
    assert actions(database) == ["created", "created", "revoked"]
    set_time(database, 200)
    for code, payment_id in zip((expiring, revoked), ids, strict=True):
        Payments(database).record("code", payment_id, ANN, 5, "", "typo")
        with pytest.raises(CodeExpired):
            codes.look_up(code)
