"""`tallystick bill`: what each customer was charged, whoever paid it."""

import time
from pathlib import Path

import pytest
from tests.client.cli.test_cli import Run, cluster, run
from tests.client.cli.test_market_commands import at_once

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


@pytest.mark.usefixtures("cluster", "at_once")
def test_bill_totals_charges_discounts_and_refunds_per_customer(run: Run, tmp_path: Path) -> None:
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
    found = {each["customer"]: each for each in everybody.json["bills"]}
    sums = {
        who: [int(each[name]) / 10**9 for name in ("charged", "discount", "given_back", "total")]
        for who, each in found.items()
    }
    assert sums == {"alice.usd": [4, 0, 0, 4], "carl.usd": [2, 0.3, 0.5, 1.2]}
    people = run("bill", "carl", "-k", "bob").out.splitlines()
    assert people == [
        "large\t1\t1,000,000 input, 200,000 output\t2.00 USD",
        "discount\t\t\t-0.30 USD",
        "given back\t\t\t-0.50 USD",
        f"carl, {month}, UTC: 1.20 USD.",
    ]
    before = run("bill", "alice.usd", "--month", "2001-02", "-k", "bob")
    assert before.out == "alice.usd, 2001-02, UTC: nothing.\n"
    assert run("bill", "nobody", "-k", "bob").exit_code == 2
    assert run("bill", "--month", "May", "-k", "bob").exit_code == 2
