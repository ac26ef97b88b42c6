"""The decisions of the payout file's reader, without a ledger."""

import pytest
from tests.cli.commands.payout_files import AMBIGUOUS, REFUSED, SAME_PAYOUT

from tallystick import InvalidArgument
from tallystick.texts.address_book import AccountEntry, AddressBook, UnitEntry
from tallystick_cli.commands.payout.file import PayoutRow, read_payout
from tallystick_cli.commands.payout.history import similar_keys_of
from tallystick_cli.commands.payout.keys import similar_keys
from tallystick_cli.commands.payout.payer import Payer
from tallystick_cli.support.amount_files.cells import FileUnit

TILL, SHOP = b"t" * 16, b"s" * 16
BY_THE_READER = [text for text, cause in REFUSED.items() if "USD available" not in cause]


@pytest.fixture(scope="module")
def read(tmp_path_factory):
    path = tmp_path_factory.mktemp("payout") / "payout.csv"
    book = AddressBook(
        path.with_name("book.json"),
        units={"USD": UnitEntry(b"u" * 16, 9)},
        accounts={"till": AccountEntry(TILL, "USD"), "shop": AccountEntry(SHOP, "USD")},
        principals={"alice": b"a" * 16, "bob": b"b" * 16},
    )

    def read_text(text):
        path.write_text(text, "utf-8", newline="")
        return read_payout(path, Payer(TILL, FileUnit("USD", 9, book, "the paying account holds")))

    return read_text


@pytest.mark.parametrize("text", SAME_PAYOUT)
def test_an_ordinary_form_is_the_same_payout(read, text):
    file = read(text)
    assert file.problems == file.doubts == {}
    rows = sorted((row.key, row.account, row.amount) for row in file.rows)
    assert rows == [("pay-1", SHOP, 12_500_000_000), ("pay-2", SHOP, 3_000_000_000)]


def causes(read, text):
    try:
        file = read(text)
    except InvalidArgument as error:
        return f"{error.details}\n{error.advice}"
    return "\n".join(f"Line {n}: {each}" for n, each in (file.problems or file.doubts).items())


@pytest.mark.parametrize("text", BY_THE_READER)
def test_a_problem_is_found_with_its_cause(read, text):
    assert REFUSED[text] in causes(read, text)


@pytest.mark.parametrize("text", AMBIGUOUS)
def test_an_ambiguous_file_is_refused_with_the_heading_that_settles_it(read, text):
    assert "amount (USD)" in causes(read, text)


@pytest.mark.parametrize(
    ("paid", "edited"),
    [
        ("pay-1", "pay-1 paid"),
        ("pay-1", "x pay-1"),
        ("pay-1", "pay-1(done)"),
        ("pay-1", "pay-1_paid"),
        ("pay-1", "Pay-1"),
        ("pay-1", "PAY-1 paid on 3 May"),
        ("1042", "1042-paid"),
        ("pay-1", "pay-1-paid-ok"),
        ("April salary Ann", "April salary Ann paid 3 May"),
        ("salary-Ann", "Salary-Ann"),
        ("Salary-Ann", "salary-ann"),
        ("INV-7", "inv-7"),
        ("1042", "1042 ok"),
        ("April salary Ann", "April salary Ann (paid)"),
    ],
)
def test_an_edited_key_resembles_the_paid_one(paid, edited):
    assert paid in similar_keys(edited)


@pytest.mark.parametrize("key", ["pay-1", "pay-2", "pay-11", "pay-1-2", "repay-1", "week 1 ann"])
def test_the_next_key_of_a_series_resembles_no_earlier_one(key):
    assert not {"pay-1", "1"} & set(similar_keys(key))


@pytest.mark.parametrize("edited", ["pay-1 paid", "Pay-1"])
def test_an_edited_key_is_checked_behind_many_new_rows(monkeypatch, edited):
    monkeypatch.setattr("tallystick.limits.MAX_KEYS_PER_LOOKUP", 2)
    keys = "pay-2", "pay-3", "pay-4", edited
    rows = [PayoutRow(line, key, "shop", SHOP, 1) for line, key in enumerate(keys)]
    assert (rows[-1], "pay-1") in similar_keys_of(rows)
