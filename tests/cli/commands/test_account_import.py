"""`account import` opens one account for each customer, with the file's balance, exactly once."""

from pathlib import Path

import pytest
from tests.cli.commands.command_line import cluster, market, run

from tallystick import Client, InvalidArgument, OutcomeUnknown
from tallystick.building.references import reference_number
from tallystick.texts.address_book import FILE_NAME, AddressBook, load_book
from tallystick_cli.commands.account_import import command
from tallystick_cli.commands.account_import.earlier import import_key
from tallystick_cli.commands.account_import.file import read_customers
from tallystick_cli.support.account_journal import JOURNAL_NAME
from tallystick_cli.support.amount_files.cells import FileUnit

__all__ = ["cluster", "market", "run"]
CENT = 10**7
FILE = "id,balance\n007,1200.50\nbeta,-5.15\nnil,0\n"
CENTS = {"007": 120_050, "beta": -515, "nil": 0}

SAME_CUSTOMERS = [
    FILE,
    "\ufeff" + FILE.replace("\n", "\r\n\r\n"),
    "Customer ID;Balance\n007;1.200,50\nbeta;-5,15\nnil;0,00\n",
    'Name,ID,Balance (USD)\n"Bond, J.",007,"1,200.50"\nB,beta,(5.15)\nN,nil,0\n',
    "Prepaid credit, January\nid\tbalance_usd\n007\t1200.5\nbeta\t\N{MINUS SIGN}5.15\nnil\t-0\n",
    "id,currency,opening balance\n007,USD,1200.50\nbeta,usd,5.15-\nnil,USD,0\nTotal,,1195.35\n",
    FILE + "Subtotal,1195.35\n",
    "id,balance\n007,1200.50 USD\nbeta,USD -5.15\nid,balance\nnil,0\n",
]
# The line that each file is refused for. 0 stands for the whole file.
REFUSED = {
    "007,12.50\n": 0,
    "id,balance\n": 0,
    "id,balance_cents\n007,1250\n": 0,
    "id,balance due\n007,12.50\n": 0,
    "id,balance (EUR)\n007,12.50\n": 0,
    "id,customer id,balance\n1,007,12.50\n": 0,
    "Amounts in cents\nid,balance\n007,1250\n": 0,
    "beta,-3\nid,balance (USD)\n007,12.50\n": 0,
    "id,balance\n007,12,50\n": 2,
    "id,balance,age\n007,12,50\n": 2,
    "id;balance\n007;1.250\n": 2,
    "id,balance\n007,\nbeta,3\n": 2,
    "id,balance\n007,--3\n": 2,
    "id,balance\n007,(-3)\n": 2,
    "id,balance\n007,3 EUR\n": 2,
    "id,balance,currency\n007,3,USD\nbeta,3,EUR\n": 3,
    "id,balance\n007,1\n007,1\n": 3,
    "id,balance\n1.23457E+11,1\n": 2,
    "id,balance\n#007,1\n": 2,
    "id,balance\n007,1\nbeta,2\n,4\n": 4,
    "id,balance\nsum,1\n007,1\n": 2,
    "id,balance\n007,1\nsum,1\nTotal,1\n": 3,
    "id,balance\n007,1\nSubtotal,1\nbeta,5\n": 3,
    "id,balance\n007,1\nbeta,2\nOverall,3\n": 4,
    'id,balance,name\n007,1,"Bond\nbeta,2,B"\n': 3,
}


def read(tmp_path, text):
    path = tmp_path / "customers.csv"
    path.write_text(text, "utf-8", newline="")
    return read_customers(path, FileUnit("USD", 9, AddressBook(path), "the accounts hold"))


@pytest.mark.parametrize("text", SAME_CUSTOMERS)
def test_an_ordinary_form_has_the_same_customers(tmp_path, text):
    file = read(tmp_path, text)
    assert file.problems == {}
    assert {row.id: row.balance / CENT for row in file.rows} == CENTS


@pytest.mark.parametrize("text", REFUSED)
def test_an_ambiguous_file_is_refused(tmp_path, text):
    try:
        lines = [*read(tmp_path, text).problems]
    except InvalidArgument:
        lines = [0]
    assert lines == [REFUSED[text]]


class Cloud:
    """Alice, who issues USD."""

    def __init__(self, run, cluster):
        self.run, self.state = run, cluster.ledger.state
        self.others = {row.account for row in self.state.accounts}

    def load(self, text=FILE, overdraft="10 USD", *flags):
        Path("customers.csv").write_text(text)
        options = "--unit", "USD", "--overdraft", overdraft, *flags
        return self.run("account", "import", "customers.csv", *options)

    @property
    def cents(self):
        """The balances of all accounts that the test has opened, by customer if they have names."""
        name_of = load_book(Path()).account_name
        rows = (row for row in self.state.accounts if row.account not in self.others)
        return {name_of(row.account).removesuffix(".usd"): row.balance / CENT for row in rows}

    def account(self, customer):
        return self.state.accounts[load_book(Path()).account(f"{customer}.usd")]


@pytest.fixture
def cloud(run, market):
    return Cloud(run, market)


def test_the_totals_are_those_of_the_accounts(cloud):
    totals = cloud.load(FILE, "10 USD", "--json").json
    assert cloud.cents == CENTS
    assert {cloud.account(each).credit_limit for each in CENTS} == {1_000 * CENT}
    expected = {
        "in_credit": (1, 120_050),
        "in_debt": (1, -515),
        "at_zero": (1, 0),
        "total": (3, 119_535),
        "imported_now": (3, 119_535),
        "imported_before": (0, 0),
    }
    for name, (count, cents) in expected.items():
        assert totals[name] == {"customers": count, "amount": str(cents * CENT)}
    assert totals["overdrafts"] == str(3_000 * CENT)
    assert not Path(JOURNAL_NAME).exists()


def test_a_repeat_funds_nobody_twice_without_the_keys_or_the_names(cloud, monkeypatch):
    before = Path(FILE_NAME).read_text()
    monkeypatch.setattr("tallystick_ledger.spec.units.remember_reference", lambda *_, **__: None)
    cloud.load(FILE.replace("nil,0\n", ""))
    assert cloud.run("transfer", "007.usd", "till", "1200.50", "USD").exit_code == 0
    Path(FILE_NAME).write_text(before)
    cloud.load(FILE.replace("nil,0\n", ""))
    again = cloud.load(FILE + "new,1\n", "0", "--json").json
    assert cloud.cents == CENTS | {"007": 0, "new": 100}
    assert again["imported_now"] == {"customers": 2, "amount": str(100 * CENT)}
    assert again["overdrafts"] == str(2_000 * CENT)


@pytest.mark.parametrize("is_sent", [False, True])
@pytest.mark.parametrize(
    "error", [SystemExit(9), OutcomeUnknown("No answer.", bytes(16), bytes(16), 0)]
)
def test_a_repeat_completes_an_interrupted_import(cloud, monkeypatch, is_sent, error):
    submit, envelopes = Client.submit, []

    def fail_third(client, envelope):
        envelopes.append(envelope)
        receipt = submit(client, envelope) if is_sent or len(envelopes) != 3 else None
        if len(envelopes) == 3:
            raise error
        return receipt

    monkeypatch.setattr(command, "CUSTOMERS_PER_ENVELOPE", 1)
    monkeypatch.setattr(Client, "submit", fail_third)
    assert cloud.load(FILE + "last,2\n").exit_code != 0
    with Path(JOURNAL_NAME).open("a") as journal:
        journal.write("\nlast.usd,12ab")
    assert cloud.load(FILE + "last,2\n").exit_code == 0
    assert cloud.cents == CENTS | {"last": 200}


def test_a_concurrent_import_funds_nobody_twice(cloud, monkeypatch):
    before = Path(FILE_NAME).read_text()
    cloud.load("id,balance\n007,1200.50\n")
    Path(FILE_NAME).write_text(before)
    with monkeypatch.context() as patch:
        patch.setattr(command, "find_imported", lambda *_: {})
        assert cloud.load().exit_code == 2
    assert [*cloud.cents.values()] == [120_050]
    assert cloud.load(FILE.replace("nil,0\n", "")).exit_code == 0
    assert cloud.cents == {"007": 120_050, "beta": -515}


def test_a_lost_address_book_gives_no_customer_a_second_account(cloud):
    before = Path(FILE_NAME).read_text()
    cloud.load()
    Path(FILE_NAME).write_text(before)
    again = cloud.load()
    assert (again.exit_code, "Line 4" in again.err, len(cloud.cents)) == (2, True, 3)


@pytest.mark.parametrize(
    "row",
    [
        "007,1200.51",
        "beta,5.15",
        "nil,1",
        "7,1200.50",
        "7.0,1200.50",
        "Beta,-5.15",
        "NIL,0",
        "deep,-10.01",
    ],
)
def test_a_row_that_contradicts_an_import_stops_the_whole_file(cloud, row):
    cloud.load()
    ran = cloud.load(f"id,balance\nnew,1\n{row}\n")
    assert (ran.exit_code, cloud.cents) == (2, CENTS)
    assert "Line 3" in ran.err


def test_two_equal_balances_are_two_customers_but_a_total_is_announced(cloud):
    assert cloud.load("id,balance\nann,1\nbob,1\n").exit_code == 0
    assert "Line 4" in cloud.load("id,balance\nann,1\nbob,1\nsum,2\n").err
    assert cloud.cents == {"ann": 100, "bob": 100}


def test_similar_ids_in_one_file_are_two_customers(cloud):
    cloud.load()
    assert cloud.load(FILE + "Beta,-5.15\nfull,-10\n").exit_code == 0
    assert cloud.cents == CENTS | {"Beta": -515, "full": -1_000}


@pytest.mark.parametrize("row", ["beta,-5.15", "other,0"])
def test_a_name_for_another_account_is_never_taken_over(cloud, row):
    cloud.load()
    name, shop = f"{row.partition(',')[0]}.usd", load_book(Path()).account("shop")
    cloud.run("account", "add", name, shop.hex(), "--replace")
    assert cloud.load(f"id,balance\n{row}\n").exit_code == 2
    assert load_book(Path()).account(name) == shop


@pytest.mark.parametrize("overdraft", ["10", "10.00", "10 EUR", "1,000 USD"])
def test_an_overdraft_needs_the_accounts_unit(cloud, overdraft):
    assert (cloud.load(FILE, overdraft).exit_code, cloud.cents) == (2, {})


def test_only_the_issuer_imports(cloud):
    assert cloud.load(FILE, "10 USD", "-k", "bob").exit_code == 2
    assert cloud.cents == {}


def test_the_key_of_an_opening_balance_never_changes():
    assert import_key(bytes(16), "acme") == reference_number(f"import:{'0' * 32}:acme")
