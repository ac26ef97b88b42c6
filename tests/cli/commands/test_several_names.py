"""Commands that take several names, and `--mandate auto`."""

import json
from pathlib import Path

import pytest
from tests.cli.commands.command_line import at_once, cluster, market, run

__all__ = ["at_once", "cluster", "market", "run"]


@pytest.fixture
def do(run, market):  # noqa: ARG001 - a fixture
    def succeed(*lines):
        for line in lines:
            ran = run(*line.split(), "--json")
            assert ran.exit_code == 0, ran.err
        return ran.json

    return succeed


def test_each_name_gets_its_own_mandate_once(do):
    given = do("mandate give till bob,alice,bob 5 USD")["mandates"]
    rows = do("mandate list -k alice")["mandates"]
    assert {x["mandate"]: x["payee"] for x in rows} == {x["mandate"]: x["payee"] for x in given}
    assert [row["cap"] for row in rows] == ["5000000000"] * 2


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("credit till,shpo 5 USD", "did you mean shop"),
        ("credit till shop 5 USD", "with commas"),
        ("credit till, shop 5 USD", "with commas"),
        ("mandate give till bob,bbo 5 USD", "not a principal"),
        ("account open bob --unit USD,EUR", "not a unit"),
        ("credit till\uff0cshop 5 USD", "ASCII commas: till,shop"),
        ("mandate give till bob;alice 5 USD", "ASCII commas: bob,alice"),
        ("meter till shop --model m --usage input=1 --mandate AUTO", "pass `auto`"),
        ("reserve till shop 5 USD --mandate auto", "Add --card and --model"),
    ],
)
def test_one_wrong_name_changes_nothing(run, market, line, said):
    before = len(market.ledger.log)
    ran = run(*line.split())
    assert (ran.exit_code, said in ran.err, len(market.ledger.log)) == (2, True, before), ran.err


@pytest.mark.parametrize(
    ("line", "exit_code", "records"),
    [
        ("credit till,shop 50,60 USD", 2, 0),
        ("credit till,shop 50\uff0c60 USD", 2, 0),
        ("credit till,shop 100,200,300 USD", 2, 0),
        ("mandate give till bob,alice 5,6 USD", 2, 0),
        ("credit till,shop 50.60 USD", 0, 2),
        ("credit till 50,60 USD", 0, 1),
    ],
)
def test_an_amount_for_several_names_has_no_comma(run, market, line, exit_code, records):
    before = len(market.ledger.log)
    assert (run(*line.split()).exit_code, len(market.ledger.log) - before) == (exit_code, records)


@pytest.mark.parametrize(
    ("words", "advice"),
    [("bob --unit EUR USD", "--unit EUR,USD"), ("bob,alice --unit USD", "owners with spaces")],
)
@pytest.mark.usefixtures("market")
def test_a_misplaced_separator_is_not_taken_for_a_new_owner(run, words, advice):
    said = run("account", "open", *words.split()).err
    assert (advice in said, "principal new" in said) == (True, False), said


def test_accounts_that_were_opened_before_a_failure_are_named(do, run):
    do("unit new EUR --issuer alice", "account open bob --unit EUR")
    do("unit new DUE --issuer alice")
    ran = run("account", "open", "bob", "--unit", "DUE,EUR")
    assert (ran.exit_code, "Opened bob.due, and then stopped" in ran.err) == (2, True), ran.err


def test_a_refusal_says_what_has_taken_effect(do, run):
    ran = run("credit", f"shop,{'7' * 32},till", "5", "USD", "--json")
    assert (ran.exit_code, "Done for shop. Stopped at 7777" in ran.err) == (3, True)
    limits = [do(f"account show {name}")["credit_limit"] for name in ("shop", "till")]
    assert limits == ["5000000000", "0"]


def test_address_books_that_contradict_each_other_are_not_imported(do, run):
    for file, name, digit in (("a", "x.usd", "1"), ("b", "y.usd", "2"), ("c", "x.usd", "3")):
        Path(file).write_text(json.dumps({"accounts": {name: {"id": digit * 32}}}))
    refused = run("address-book", "import", "a", "b", "c", "--replace")
    assert (refused.exit_code, "Nothing was imported" in refused.err) == (2, True)
    assert do("address-book import a b a")["names"] == ["x.usd", "y.usd"]


@pytest.fixture
def card(do, at_once):  # noqa: ARG001 - a fixture
    Path("prices.csv").write_text("model,input,output\ncode,1,4\n")
    return do("card publish --from prices.csv --provider bob --in 0 -k bob")["cards"][0]["card"]


METER = "meter till shop --model code --usage input=1000000 --mandate auto"


@pytest.mark.usefixtures("card")
def test_auto_says_if_the_seller_has_named_itself_as_the_payer(run):
    swapped = METER.replace("till shop", "shop till")
    assert "shop is this key's own account" in run(*swapped.split(), "-k", "bob").err
    assert "own account" not in run(*METER.split(), "-k", "bob").err


@pytest.mark.usefixtures("card")
def test_auto_refuses_unless_the_parties_have_exactly_one_active_mandate(do, run):
    do("account open --unit USD --name other -k alice")
    do("mandate give other bob 5 USD", "mandate give shop alice 5 USD")
    assert "no active mandate from till to bob" in run(*METER.split()).err
    first, second = (do("mandate give till bob 5 USD")["mandate"] for _ in range(2))
    refused = run(*METER.split())
    assert (refused.exit_code, first in refused.err, second in refused.err) == (2, True, True)
    do(f"mandate end {first}", METER)
    used = {x["mandate"]: x["used"] for x in do("mandate list -k bob")["mandates"]}
    assert (used.pop(second), {*used.values()}) == ("1000000000", {"0"})


@pytest.mark.thorough
def test_auto_places_a_hold_and_repeats_a_charge_after_its_mandate_has_ended(do, card):
    mandate = do("mandate give till bob 5 USD")["mandate"]
    do(f"reserve till shop 2 USD --card {card} --model code --mandate auto")
    assert do("mandate list -k bob")["mandates"][0]["used"] == "2000000000"
    charge = f"{METER} --idempotency-key month-1"
    assert do(charge, f"mandate end {mandate}", charge)["replayed"]


@pytest.mark.extended
def test_a_unit_may_be_registered_before_its_issuer_accepts(do, run):
    do("principal invite bank", "unit new EUR --issuer bank")
    assert "issuer of  EUR" in run("principal", "accept", "bank.invitation.json").out
    do("account open bob --unit EUR", "issue bob.eur 5 EUR -k bank")
    assert "stays the issuer of EUR" in run("principal", "invite", "bank", "--replace").err
