"""`tallystick bill`: what each customer was charged, whoever paid it."""

import sqlite3
import time
from contextlib import closing
from datetime import date
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.cli.commands.command_line import Run, at_once, cluster, run
from tests.client.statements.reference_sums import bills_from

from tallystick import Client
from tallystick.reading.posting import Side
from tallystick.statements._figures import Group, Payers, Sum
from tallystick.statements.bills import NO_MODEL, _bill_of_sales
from tallystick.texts.address_book import load_book

__all__ = ["at_once", "cluster", "run"]  # fixtures

STORY = (
    "principal new city alice carl bob",
    "unit new USD --issuer city",
    "account open city alice carl bob --unit USD",
    "issue city.usd 100 USD",
    "issue alice.usd 100 USD",
    "issue carl.usd 100 USD",
    "issue bob.usd 100 USD",
    "grant make city.usd alice 10 USD --ratio 0.4",  # a third party sponsors alice
    "grant make bob.usd carl 10 USD --ratio 0.2",  # and carl has 20 % off
    "card publish --from prices.csv --provider bob --in 0 -k bob",
    "transfer alice.usd bob.usd 7 USD",  # not a charge
)


@pytest.mark.thorough
@pytest.mark.usefixtures("cluster", "at_once")
def test_a_bill_lists_its_lines_alike_from_either_cache(run: Run, tmp_path: Path) -> None:
    (tmp_path / "prices.csv").write_text("model,input,output\nlarge,1,5\n")
    for line in STORY:
        ran = run(*line.split())
        assert ran.exit_code == 0, f"{line}: {ran.err}"
    card = run("card", "list", "-k", "bob", "--json").json["cards"][0]["card"]
    priced = ("--card", card, "--model", "large", "--tier", "standard", "--json")
    for who in ("alice", "alice", "carl"):
        held = run("reserve", f"{who}.usd", "bob.usd", "5", "USD", *priced).json["hold"]
        used = ("--usage", "input=1000000,output=200000", "--final", "--json")
        charge = run("capture", held, *used).json["receipt"]["sequence"]
    assert run("refund", str(charge), "0.5", "USD", "-k", "bob").exit_code == 0

    month = time.strftime("%Y-%m", time.gmtime())
    everybody = run("bill", "-k", "bob", "--json")
    assert everybody.exit_code == 0, everybody.err
    assert everybody.json["month"] == month
    people = run("bill", "carl", "-k", "bob").out.splitlines()
    assert people == [
        "large\t1\t1,000,000 input, 200,000 output\t2.00 USD",
        "discount\t\t\t-0.30 USD",
        "given back\t\t\t-0.50 USD",
        f"carl, {month}, UTC: you sold 1.20 USD.",
    ]
    before = run("bill", "alice.usd", "--month", "2001-02", "-k", "bob")
    assert before.out.startswith("alice.usd, 2001-02, UTC: you sold nothing.")
    assert run("bill", "nobody", "-k", "bob").exit_code == 2
    assert run("bill", "--month", "May", "-k", "bob").exit_code == 2

    def bills_and_invoice():
        own = "--zone", "Asia/Kathmandu", "-k", "bob"
        export = "export", "--format", "invoice", "--principal", "bob", "--overwrite"
        assert run(*export, "--out", "out", *own).exit_code == 0
        bills = [run("bill", *each, *own, "--json").json for each in ([], ["--by-key"])]
        return bills, (tmp_path / "out/invoice.csv").read_text()

    slim = bills_and_invoice()
    (slim_file,) = tmp_path.glob("*.sqlite")
    assert slim_file.name == "tallystick-bills.sqlite"
    assert run("statement", "--principal", "bob", "-k", "bob").exit_code == 0
    slim_file.unlink()
    assert bills_and_invoice() == slim
    assert not slim_file.exists()
    assert run("statement", "--principal", "bob", "-k", "bob").exit_code == 0


@pytest.mark.extended
@pytest.mark.usefixtures("cluster", "at_once")
def test_providers_share_meter_names_and_no_account_needs_a_name(run: Run, tmp_path: Path) -> None:
    def ok(line: str):
        ran = run(*line.split())
        assert ran.exit_code == 0, f"{line}: {ran.err}"
        return ran

    for line in STORY[:5]:
        ok(line)
    for lab, price in (("bob", 1), ("carl", "free")):
        (tmp_path / "prices.csv").write_text(f"model,input,output\nm,{price},{price}\n")
        published = ok(f"card publish --from prices.csv --provider {lab} --in 0 -k {lab} --json")
        terms = f"--card {published.json['cards'][0]['card']} --model m --tier standard"
        hold = ok(f"reserve alice.usd {lab}.usd 5 USD {terms} --json").json["hold"]
        ok(f"capture {hold} --usage input=1000000 --final")
    assert ok("bill alice -k alice").out.splitlines()[:2] == [
        "m\t1\t1,000,000 input\t1.00 USD\tbob.usd",
        "m\t1\t1,000,000 input\t0.00 USD\tcarl.usd",  # a free call is a call
    ]
    report = ok("bill alice -k alice --json").json
    (line,) = report["bills"][0]["models"]
    assert (line["model"], line["charges"], line["used"]) == ("m", 2, {"input": "2000000"})
    for shares in (line["providers"], report["providers"]):
        charged = {share["provider"]: share["charged"] for share in shares}
        assert charged == {"bob.usd": line["charged"], "carl.usd": "0"}
    ok("export --format invoice --principal alice -k alice --out out")
    header = (tmp_path / "out/invoice.csv").read_text().splitlines()[0]
    assert header.endswith("given_back_steps,input")
    assert ok("bill bob.usd -k bob").out.endswith("UTC: you sold 1.00 USD.\n")
    book = load_book(tmp_path)
    del book.accounts["bob.usd"]
    book.path.write_text(book.encode())
    assert ok("bill -k bob").out.endswith("UTC: you sold 1.00 USD.\n")


@pytest.mark.thorough
@pytest.mark.usefixtures("cluster")
def test_a_past_month_is_final_once_the_ledger_has_a_later_record(run: Run, monkeypatch) -> None:
    for line in STORY[:3]:
        run(*line.split())
    monkeypatch.setattr(
        "tallystick_cli.commands.bill.command.time", SimpleNamespace(time_ns=lambda: 2**62)
    )
    assert "Not final" in run("bill", "--month", "2100-01", "-k", "bob").err
    assert "Not final" not in run("bill", "--month", "2001-01", "-k", "bob").err


def test_sales_that_are_not_grouped_by_model_share_the_line_without_a_model() -> None:
    sales = [(Group(b""), Sum(1, 5)), (Group(b"", model=NO_MODEL), Sum(2, 7))]
    assert _bill_of_sales(sales, Payers()).models == {NO_MODEL: Sum(3, 12)}


def test_an_own_grant_without_a_known_customer_is_a_discount_under_its_own_account() -> None:
    amounts = {b"known": 3, b"first": 5, b"second": 7}
    sums = {(date.min, Side.CREDIT, grant, b"m"): Sum(1, x) for grant, x in amounts.items()}
    account = SimpleNamespace(unit="USD", exponent=2)
    bills = bills_from([(account, sums)], {b"known": b"alice"}, amounts.keys())
    found = {customer: (bill.discount, bill.total) for (customer, _), bill in bills.items()}
    assert found == {b"alice": (3, 0), b"first": (5, 0), b"second": (7, 0)}


@pytest.mark.thorough
@pytest.mark.usefixtures("cluster", "at_once")
def test_a_provider_that_owns_its_customers_accounts_reads_only_those_that_trade(run, monkeypatch):
    def ok(line):
        ran = run(*line.split())
        assert ran.exit_code == 0, f"{line}: {ran.err}"
        return ran

    def charge(payer, payee, dollars, seller):
        with Client.from_profile(Path(), key="city") as client:
            (card,) = (x for x in cards if cards[x] == seller)
            usage = f"input={dollars}000000"
            paid = client.payments.meter(f"{payer}.usd", payee, card=card, model="m", usage=usage)
        return paid.sequence

    Path("prices.csv").write_text("model,input,output\nm,1,5\n")
    plain = "".join(f"c{number},50\n" for number in range(8))
    Path("customers.csv").write_text(f"id,balance\n{plain}owes,-2\nbuys,9\nsells,0\ngets,0\n")
    for line in (*STORY[:3], "account import customers.csv --unit USD --overdraft 5USD"):
        ok(line)
    publish = "card publish --from prices.csv --in 0 --json --provider"
    cards = {ok(f"{publish} {x} -k {x}").json["cards"][0]["card"]: x for x in ("city", "bob")}
    for number in range(4):
        last = charge(f"c{number}", "city.usd", 40, "city")
    ok(f"refund {last} 1 USD -k city")
    charge("owes", "city.usd", 2, "city")
    charge("buys", "bob.usd", 3, "bob")
    charge("city", "sells.usd", 4, "city")
    ok("transfer bob.usd gets.usd 1 USD")

    monkeypatch.setattr("tallystick_cli.commands.bill.cache.FEW_ACCOUNTS", 2)
    summary = ok("bill -k city").out.splitlines()[-1]
    assert "you sold 165.00 USD and bought 3.00 USD. Not included: 1.00 USD" in summary
    with closing(sqlite3.connect("tallystick-bills.sqlite")) as db:
        read = {account for (account,) in db.execute("SELECT account FROM account")}
    names = {name for name, entry in load_book(Path()).accounts.items() if entry.id in read}
    assert names == {"city.usd", "buys.usd", "sells.usd", "gets.usd"}
    views = "", "c3", "c7", "buys", "city", "--by-key"
    reports = [ok(f"bill {each} -k city").out for each in views]
    assert "you sold 39.00 USD." in reports[1]
    monkeypatch.setattr("tallystick_cli.commands.bill.cache.FEW_ACCOUNTS", 99)
    assert [ok(f"bill {each} -k city").out for each in views] == reports
