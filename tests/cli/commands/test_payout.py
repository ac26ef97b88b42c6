"""`transfer --file` pays each row of a file once, or refuses the file with the cause."""

import random
import re
import shutil
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
from tests.apps.gateway import processes
from tests.cli.commands import payout_edits
from tests.cli.commands.command_line import run
from tests.cli.commands.payout_files import CLEAN, HEADER, REFUSED, SAME_PAYOUT, TOTAL, with_columns
from tests.earlier_clock import earlier_clock
from tests.manual import section

from tallystick import Client, ConnectionFailed, limits, reference_number
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick.resources import payments

__all__ = ["run"]  # a fixture
pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    directory = tmp_path_factory.mktemp("payout") / "ledger"
    with processes.ledger(directory, 1):
        yield directory


@pytest.fixture
def pay(run, home):
    return set_up_payer(run, home)


def set_up_payer(run, home):
    """Gives a new principal, Alice, 100 USD in `till`, and a new Bob the account `shop`."""
    shutil.copytree(home, ".", ignore=shutil.ignore_patterns("node-*"), dirs_exist_ok=True)
    issuer = KeyFile(processes.SHOP, processes.whose(home, "shop"))
    write_key_file(Path("keys/issuer.key"), issuer)
    for line in (
        "principal new alice bob",
        "account open --unit USD --name till -k alice",
        "account open --unit USD --name shop -k bob",
        "issue till 100 USD -k issuer",
    ):
        ran = run(*line.split())
        assert ran.exit_code == 0, ran.err

    def pay_file(text, *flags, encoding="utf-8"):
        Path("payout.csv").write_text(text, encoding, newline="")
        return run("transfer", "till", "--file", "payout.csv", *flags)

    return pay_file


def received():
    with Client.from_profile(key="bob") as client:
        return client.accounts.balance("shop")


def statuses(ran):
    return [row["status"] for row in ran.json["rows"]]


def pay_by_sdk(key, amount):
    with Client.from_profile(key="alice") as client:
        return client.payments.transfer("till", "shop", amount, idempotency_key=key).sequence


@pytest.mark.extended
def test_each_ordinary_form_is_the_same_payout(pay):
    for text in SAME_PAYOUT:
        rows = pay(text, "--dry-run", "--json").json["rows"]
        amounts = {row["key"]: (row["amount"], row["status"]) for row in rows}
        assert amounts == {"pay-1": ("12500000000", "DUE"), "pay-2": ("3000000000", "DUE")}, text
    assert received() == 0
    assert statuses(pay(CLEAN, "--json")) == ["PAID"] * 2
    for text in SAME_PAYOUT:
        assert statuses(pay(text, "--json")) == ["PAID_BEFORE"] * 2, text
    assert statuses(pay(CLEAN, "--json", encoding="utf-16")) == ["PAID_BEFORE"] * 2
    assert received() == TOTAL


@pytest.mark.extended
def test_a_file_with_a_problem_pays_nothing(pay):
    for text, cause in REFUSED.items():
        ran = pay(text)
        assert (ran.exit_code, cause in ran.err) == (2, True), (text, ran.err)
    assert received() == 0


def test_the_report_has_each_row_the_total_and_the_period(pay):
    guide = section("guides/payments.md", "Paying exactly once")
    (example,) = re.findall(r"```csv\n(.*?)```", guide, re.DOTALL)
    ran = pay(re.sub(r"\w+\.usd", "shop", example))
    assert "To pay from till: 2 rows, 15.50 USD." in ran.err
    first, second, total, summary = ran.out.splitlines()
    assert first.split("\t")[:5] == ["2", "salary-2031-04-bob", "shop", "12.50 USD", "paid"]
    assert int(second.split("\t")[5]) == int(first.split("\t")[5]) + 1
    assert total == "paid  2 rows, 15.50 USD"
    assert summary.startswith("All rows are paid. The ledger retains keys for 100 days. Until 2")


def test_a_terminal_asks_first(pay, monkeypatch):
    def decline(*_, **__):
        raise KeyboardInterrupt

    for stream in (sys.stdin, sys.stderr):
        monkeypatch.setattr(type(stream), "isatty", lambda _: True)
    monkeypatch.setattr("typer.confirm", decline)
    assert pay(CLEAN).exit_code != 0
    assert received() == 0
    assert pay(CLEAN, "--yes").exit_code == 0
    assert received() == TOTAL


@pytest.mark.extended
@pytest.mark.parametrize("key", ["\ufeffpay-2", "\xef\xbb\xbfpay-2", '\ufeff"pay-2"'])
def test_a_row_that_was_paid_with_a_byte_order_mark_is_not_paid_again(pay, key):
    sequence = pay_by_sdk(reference_number(key), 3 * 10**9)
    ran = pay(CLEAN, "--json")
    assert statuses(ran) == ["PAID", "PAID_BEFORE"]
    assert ran.json["rows"][1]["sequence"] == sequence
    assert received() == TOTAL


@pytest.mark.extended
def test_a_rare_spelling_is_found_anywhere_in_a_file_that_was_paid(pay, monkeypatch):
    pay_by_sdk(reference_number('\ufeff"pay-2"'), 3 * 10**9)
    pay_by_sdk("pay-1", TOTAL - 3 * 10**9)
    monkeypatch.setattr(limits, "MAX_KEYS_PER_LOOKUP", 1)
    assert statuses(pay(CLEAN, "--json")) == ["PAID_BEFORE"] * 2


def test_ctrl_c_reports_each_row(pay, monkeypatch):
    monkeypatch.setattr(limits, "PAYOUT_ROWS_PER_CALL", 1)
    with Client.from_profile(key="alice") as client:
        interrupted = Mock(side_effect=KeyboardInterrupt)
        monkeypatch.setattr(type(client.payments), "transfer_many", interrupted)
    ran = pay(CLEAN, "--json")
    assert (ran.exit_code, statuses(ran)) == (4, ["UNKNOWN", "NOT_PAID"])


def test_minor_units_under_a_new_header_pay_nothing(pay):
    sequence = pay_by_sdk("pay-1", 7)
    ran = pay(HEADER + "pay-2,shop,8\npay-1,shop,7\n")
    assert f"Line 3: Record {sequence} has used the key 'pay-1' for 0.000000007 USD" in ran.err
    assert (ran.exit_code, received()) == (2, 7)


def test_a_paid_row_is_not_advised_to_get_a_new_key(pay):
    sequence = pay_by_sdk("dec-30", 10**9)
    ran = pay(HEADER + "".join(f"dec-{day},shop,1\n" for day in range(1, 31)))
    first, second = ran.err.splitlines()[2:4]
    assert f"Record {sequence} has used this key for 1.00 USD to shop. If that is this" in first
    assert "Use a key such as pay-1042" in second
    assert "and 10 more" in ran.err


def test_a_rejected_row_does_not_stop_the_others(pay):
    ran = pay(HEADER + f"k,{'ab' * 16},1\n" + CLEAN, "--json")
    assert (ran.exit_code, statuses(ran)) == (3, ["NOT_PAID", "PAID", "PAID"])
    assert ran.json["rows"][0]["reason"]
    assert not ran.json["ok"]


def test_a_payout_that_fails_midway_reports_and_resumes(pay, monkeypatch):
    send, calls = payments.send_batch, []

    async def fail_second(*arguments, **keywords):
        calls.append(None)
        if len(calls) == 2:
            raise ConnectionFailed("No node responds.")
        return await send(*arguments, **keywords)

    monkeypatch.setattr(limits, "PAYOUT_ROWS_PER_CALL", 1)
    monkeypatch.setattr(payments, "send_batch", fail_second)
    ran = pay(CLEAN + "pay-3,shop,1\n", "--json")
    assert (ran.exit_code, statuses(ran)) == (3, ["PAID", "NOT_PAID", "NOT_PAID"])
    ran = pay(CLEAN + "pay-3,shop,1\n", "--json")
    assert (ran.exit_code, statuses(ran)) == (0, ["PAID_BEFORE", "PAID", "PAID"])
    assert received() == TOTAL + 10**9


def test_a_file_excludes_the_other_arguments(pay, run):
    for flags in (("shop",), ("--idempotency-key", "k"), ("--via", "agent")):
        assert pay(CLEAN, *flags).exit_code == 2
    assert "Missing argument PAYEE" in run("transfer", "till").err
    assert "Missing argument AMOUNT" in run("transfer", "till", "shop").err
    assert received() == 0


def test_ignored_columns_and_unknown_payees_are_listed(pay):
    text = with_columns("currency,note,", "USD,a,b") + f"k,{'ab' * 16},1\n"
    *_, ignored, unknown = pay(text, "--dry-run").err.splitlines()
    assert ignored == "Ignored columns: 'note', column 6."
    assert "lacks the payee of 1 row, first in line 4" in unknown
    assert pay(text, "--dry-run", "--json").json["notices"] == [ignored, unknown]


def test_a_unit_that_only_the_ledger_knows_is_another_currency(pay, home):
    with Client.from_profile(home) as operator:
        operator.units.create("CRD", exponent=2, issuer=processes.whose(home, "shop"))
    assert "The column 'paid in' says 'CRD'" in pay(with_columns("paid in", "CRD")).err
    assert pay(with_columns("paid in", "ACME")).exit_code == 0


def test_only_unicode_files_are_paid(pay):
    for encoding, city in (("cp1252", "Köln"), ("gbk", "王喆"), ("utf-16-le", "Oslo")):
        ran = pay(with_columns("city", city), encoding=encoding)
        assert (ran.exit_code, "CSV UTF-8" in ran.err) == (2, True)
    assert received() == 0
    assert pay(CLEAN.replace(HEADER, "幂等键,收款人,金额\n"), encoding="utf-16").exit_code == 0
    assert received() == TOTAL


@pytest.mark.extended
def test_a_changed_mark_does_not_pay_again(pay):
    assert pay(CLEAN).exit_code == pay(HEADER + "#INV-7,shop,12.50\n").exit_code == 0
    for key in ("#pay-1", "// pay-1", ";pay-1", '#"pay-1"', "# paid: pay-1", "##INV-7", "INV-7"):
        assert "only by a comment mark" in pay(f"{HEADER}{key},shop,12.50\n").err, key
    assert statuses(pay(CLEAN + "#INV-7,shop,12.50\n", "--json")) == ["PAID_BEFORE"] * 3
    assert received() == TOTAL + 12_500_000_000


@pytest.mark.extended
def test_a_key_like_a_paid_one_is_refused(pay):
    assert pay(CLEAN).exit_code == 0
    others = HEADER + "Pay-2,shop,4\nPAY-2,acme.usd,3\npay-3,shop,3\n"
    assert statuses(pay(others, "--dry-run", "--json")) == ["DUE"] * 3
    for row in ("pay-2 paid,shop,3", "Pay-1,shop,12.50"):
        ran = pay(f"{HEADER}{row}\n", "--yes")
        assert (ran.exit_code, "Line 2:" in ran.err) == (2, True)
    assert received() == TOTAL


@pytest.mark.extended
def test_a_paid_amount_stays_paid_without_its_decimals(pay):
    assert pay("key,payee,amount,room\nk,shop,3.00,12\n").exit_code == 0
    assert statuses(pay("key,payee,amount,room\nk,shop,3,12\n", "--json")) == ["PAID_BEFORE"]


def test_a_key_that_paid_another_payee_is_refused(pay):
    assert pay(CLEAN).exit_code == 0
    ran = pay(HEADER + "pay-2,acme.usd,3\n")
    assert (ran.exit_code, "has used the key 'pay-2' for 3.00 USD to shop" in ran.err) == (2, True)


@pytest.mark.extended
def test_ctrl_c_between_two_calls_reports_each_row(pay, monkeypatch):
    def one_call(rows):
        yield 0, rows[:1]
        raise KeyboardInterrupt

    monkeypatch.setattr("tallystick_cli.commands.payout.command._calls", one_call)
    assert statuses(pay(CLEAN, "--json")) == ["PAID", "NOT_PAID"]


@pytest.mark.extended
def test_rows_with_expired_keys_are_not_paid_again(run, tmp_path_factory, monkeypatch):
    """The ledger is switched off for 102 days, which is two more than it retains keys."""
    home = tmp_path_factory.mktemp("old") / "ledger"
    with earlier_clock(102 * 86_400), processes.ledger(home, 1) as layout:
        pay = set_up_payer(run, home)
        assert pay(CLEAN, "--json").json["notices"] == []
        pay_by_sdk("#INV-7", 10**9)
    try:
        processes.start_all(layout, 60)
        pay_by_sdk("prunes-old-keys", 1)
        ran = pay(CLEAN + "pay-3,shop,1\n")
        assert (ran.exit_code, ran.err.count("no longer retains its key")) == (2, 2)
        assert "no longer retains" in pay(HEADER + "#pay-2,shop,3\n").err
        assert "no longer retains" in pay(HEADER + "INV-7,shop,1\n").err
        assert "resembles 'pay-2'" in pay(HEADER + "Pay-2,shop,3\n", "--dry-run").err
        assert "the account's whole history" in pay(HEADER + "pay-2,shop,1\n").err

        monkeypatch.setattr(limits, "MAX_PAGE_RECORDS", 1)
        assert pay(HEADER + "pay-3,shop,1\n").exit_code == 0
        with Client.from_profile(key="alice") as client:
            failure = Mock(side_effect=ConnectionFailed("The archive is unreachable."))
            monkeypatch.setattr(type(client.history), "page", failure)
        assert pay(HEADER + "pay-4,shop,1\n").exit_code == 5
        assert received() == TOTAL + 1 + 3 * 10**9
    finally:
        processes.stop_nodes(layout)


@pytest.mark.extended
@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("seeds", [range(40), range(40, 400)], ids=["few", "many"])
def test_an_edited_file_pays_each_row_once_or_is_refused(pay, run, seeds):
    run("issue", "till", "1000000", "USD", "-k", "issuer")
    refused, balance = 0, 0
    for seed in seeds:
        sheet = payout_edits.Sheet(random.Random(seed), f"run{seed}")
        assert pay(sheet.text()).exit_code == 0
        balance += sheet.mark_paid()
        sheet.edit()
        ran = pay(sheet.text(), "--json", encoding=sheet.encoding)
        context = seed, sheet.text(), ran
        if ran.exit_code == 0:
            assert not sheet.must_be_refused, context
            assert [int(row["amount"]) for row in ran.json["rows"]] == sheet.amounts(), context
            balance += sheet.mark_paid()
        else:
            assert (ran.exit_code, sheet.is_damaged) == (2, True), context
            refused += 1
        assert received() == balance, context
    assert len(seeds) / 5 < refused < len(seeds) * 4 / 5
