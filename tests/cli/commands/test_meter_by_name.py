"""`tallystick meter` finds the prices for usage that is given by names, and charges it once."""

from dataclasses import fields
from pathlib import Path

import pytest
from tests.cli.commands.command_line import at_once, cluster, market, run

from tallystick.errors.key_lookups import KeyLookup, ReplayedReceipt
from tallystick.resources.payments import Payments

__all__ = ["at_once", "cluster", "market", "run"]
pytestmark = pytest.mark.usefixtures("market", "at_once")

USAGE = "--model chat --usage input=2000000,output=500000"


@pytest.fixture(autouse=True)
def _key_lookups(monkeypatch):
    """The fake cluster refuses a used key, but cannot look it up."""
    pay, used = Payments._pay, {}

    async def pay_and_remember(self, record, key, *arguments, **options):
        receipt = await pay(self, record, key, *arguments, **options)
        first = ReplayedReceipt(*(getattr(receipt, x.name) for x in fields(receipt) if x.init))
        used[key.given] = KeyLookup(first.sequence, first.timestamp_ns, 0, record, first)
        return receipt

    async def find_many(_self, keys, _kind, **_):
        return [used.get(key, KeyLookup(0, 0, 0)) for key in keys]

    monkeypatch.setattr(Payments, "_pay", pay_and_remember)
    monkeypatch.setattr(Payments, "find_many", find_many)


@pytest.fixture
def do(run):
    def succeed(line):
        ran = run(*line.split(), "--json")
        assert ran.exit_code == 0, ran.out + ran.err
        return ran.json

    return succeed


def publish(do, prices, unit="USD"):
    Path("prices.csv").write_text(f"model,input,output\nchat,{prices}\n")
    do(f"card publish --from prices.csv --provider bob --unit {unit} --in 0 -k bob")


def charging(do):
    return f"meter till shop --mandate {do('mandate give till bob 50 USD -k alice')['mandate']}"


def test_a_repeat_charges_once_even_at_new_prices_and_under_a_new_mandate(do, run):
    publish(do, "1,4")
    first = do(f"{charging(do)} {USAGE} --idempotency-key may")
    publish(do, "2,4")
    meter = charging(do)
    again = do(f"{meter} {USAGE} --idempotency-key may")
    assert (first["replayed"], again["replayed"]) == (False, True)
    assert again["amount"] == first["amount"] == "4000000000"
    assert run(*f"{meter} {USAGE}0 --idempotency-key may".split()).exit_code == 3
    assert do(f"{meter} {USAGE} --idempotency-key june")["amount"] == "6000000000"
    assert do("account show shop -k bob")["available"] == "10000000000"


@pytest.mark.extended
def test_each_source_of_prices(do, run):
    publish(do, "1,4")
    do("unit new EUR --issuer alice")
    publish(do, "3,9", "EUR")
    do("account open bob --unit USD")
    card = do(f"meter till bob.USD {USAGE} --idempotency-key k")["card"]
    quote = do("quote make alice 9 USD --price chat:input=2 --price chat:output=1 -k bob")["quote"]
    for options in (
        f"{USAGE} --card {card}",
        f"4 USD {USAGE} --card {card}",
        f"--model chat --used input=2000000 --used output=500000 --card {card}",
        f"--model chat --usage input=2000000 --quote {quote}",
    ):
        assert do(f"meter till shop {options}")["amount"] == "4000000000"
    for wrong in (
        f"shop {USAGE}",
        f"bob.usd {USAGE} --quote {quote} --idempotency-key k",
        f"bob.usd 5 USD {USAGE}",
        f"bob.usd {USAGE} --tier batch",
        f"bob.usd {USAGE} --used input=1",
        f"bob.usd {USAGE} --card {'7' * 32}",
        "bob.usd --model chat",
        "bob.usd --model chat --usage input=0",
        "bob.usd --model other --usage input=1",
    ):
        assert run("meter", "till", *wrong.split(), "--json").json["error"], wrong
    assert do("account show till -k alice")["available"] == "80000000000"
