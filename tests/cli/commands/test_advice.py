"""What commands say about hidden values and common mistakes is true, and their advice works."""

import re
from pathlib import Path

import pytest
from tests.cli.commands.command_line import at_once, cluster, market, run
from tests.client.memory_ledger import MemoryLedger

from tallystick import Client, InvalidArgument, RecordRefused, parse_usage
from tallystick.prices import Unpriced, import_book
from tallystick_ledger.codes import Code
from tallystick_ledger.errors import ProofError, RefusedRecordError
from tallystick_ledger.governance.members_file import History

__all__ = ["at_once", "cluster", "market", "run"]

AMOUNTS = ["debits_pending", "debits_posted", "credits_pending", "credits_posted"]


@pytest.fixture
def do(run, market):  # noqa: ARG001 - a fixture
    def succeed(*lines):
        for line in lines:
            ran = run(*line.split(), "--json")
            assert ran.exit_code == 0, ran.err
        return ran.json

    Path("prices.csv").write_text("model,input,output\ncode,1,4\n")
    return succeed


def publish(unit):
    return f"card publish --from prices.csv --provider bob --unit {unit} -k bob"


def join_netting(do):
    do(
        "unit new IOU --exponent 9 --issuer alice --settled-in USD",
        "account open --unit IOU --name tab -k alice",
        "account open --unit IOU --name slate -k bob",
        "netting admit IOU tab 5 IOU",
        "netting admit IOU slate 5 IOU",
        "netting join tab till 5 IOU",
        "netting join slate shop 5 IOU",
    )


def test_the_published_prices_are_printed(do, run):
    prices = do(publish("USD"))["prices"]
    assert {x["meter"]: x["price"] for x in prices} == {
        "input": "1000000000",
        "output": "4000000000",
    }
    assert re.search(
        r"^code\toutput\t.*\t4.00 USD$", run(*publish("USD").split()).out, re.MULTILINE
    )


def test_an_issuer_is_told_which_amounts_are_hidden(do, run):
    do("transfer till shop 37 USD", "account open --unit USD --name unused -k alice")
    do("key add audit --scope audit")
    for selection in ("--unit USD", "shop unused"):
        rows = do(f"rows account {selection} -k alice")["rows"]
        (hidden,) = (row for row in rows if "hidden" in row)
        assert hidden["account"] == do("account show shop")["account"]
        assert (hidden["hidden"], hidden["credits_posted"]) == (AMOUNTS, None)
    shop, unused, _ = run("rows", "account", "shop", "unused", "-k", "alice").out.splitlines()
    assert (re.findall(r"(\w+)=hidden", shop), "hidden" in unused) == (AMOUNTS, False)
    assert "hidden" not in str(do("rows account --unit USD -k audit"))
    assert "not used" in run("rows", "account", "shop", "--unit", "USD", "-k", "bob").err


@pytest.mark.extended
def test_the_debts_of_others_are_hidden_and_not_zero(do, run):
    join_netting(do)
    do("transfer tab slate 3 IOU", "principal new carol")
    assert "open, gross hidden, net hidden" in run("netting", "show", "IOU", "-k", "carol").out
    shown = do("netting show IOU -k carol")
    assert (shown["open_gross"], "open_gross" in shown["hidden"]) == (None, True)
    assert do("netting show IOU --account tab -k bob")["hidden"] == ["pairs"]
    for reader in ("-k alice", "--account shop -k alice", "--account slate -k bob"):
        assert "hidden" not in do(f"netting show IOU {reader}")


def test_verify_ends_with_the_refusal_of_a_payment(do, run, market):
    paid = do("transfer till shop 1 USD")["receipt"]["sequence"]
    refused = run(*["transfer", "till", "shop", "9999", "USD", "--json"]).json["error"]["sequence"]
    for name, sequence in (("paid", paid), ("refused", refused)):
        Path(name).write_text(MemoryLedger.receipt(market, sequence).encode())
    assert run("verify", "paid", "--quorum", "1").out.endswith("\nVerified.\n")
    for files in (["refused"], ["refused", "refused"]):
        ran = run("verify", *files, "--quorum", "1")
        assert (ran.exit_code, "Verified" in ran.out) == (3, False), ran.err
        assert ran.out.endswith(f"record {refused} (INSUFFICIENT_FUNDS), so it paid nothing.\n")
    receipt, history = MemoryLedger.receipt(market, refused), History.from_genesis(market.genesis)
    for endorsement in receipt.verify(market.genesis), history.verify(receipt):
        with pytest.raises(RefusedRecordError) as caught:
            endorsement.require(1)
        assert caught.value.code is Code.INSUFFICIENT_FUNDS
        with pytest.raises(ProofError) as unproved:
            endorsement.require(99)
        assert type(unproved.value) is ProofError


@pytest.mark.thorough
@pytest.mark.usefixtures("at_once")
def test_a_swapped_mandate_is_named_and_no_other_key_is_advised(do, run):
    do("principal new carol", "account open carol --unit USD")
    card = do(f"{publish('USD')} --in 0")["cards"][0]["card"]
    mandate = do("mandate give till bob 50 USD")["mandate"]
    for line in (
        "meter carol.usd shop --model code --usage input=1",
        f"reserve carol.usd shop 1 USD --model code --card {card}",
    ):
        error = run(*line.split(), "--mandate", mandate, "--json").json["error"]
        assert (
            f"usd is not the payer of the mandate {mandate}. Its payer is till." in error["message"]
        )
        assert ("mandate list" in error["advice"], "-k" in error["advice"]) == (True, False)
    with Client.from_profile(key="bob") as bob:
        terms = bob.cards.current("bob", "code").terms("code")
        with pytest.raises(RecordRefused, match="not the payer"):
            bob.holds.reserve("carol.usd", "shop", 9, terms=terms, mandate=mandate)


def test_a_mandate_cannot_name_another_providers_card(do, run):
    card = do(publish("USD"))["cards"][0]["card"]
    refused = run("mandate", "give", "till", "alice", "50", "USD", "--card", card)
    assert refused.exit_code == 3  # the ledger's own refusal, as scripts know it
    assert do("mandate list -k alice")["mandates"] == []
    do(f"mandate give till bob 50 USD --card {card}")


@pytest.mark.extended
@pytest.mark.usefixtures("at_once")
def test_usage_above_the_netting_limit_needs_a_higher_limit(do, run):
    join_netting(do)
    mandate = do(f"{publish('IOU')} --in 0", "mandate give tab bob 50 IOU")["mandate"]
    meter = f"meter tab slate --model code --usage input=6000000 --mandate {mandate}"
    for line in (meter, "transfer tab slate 6 IOU"):
        said = run(*line.split()).err
        assert ("Add funds" in said, "`tallystick netting join`" in said) == (False, True)
    admit = re.search("`tallystick (netting admit .*) AMOUNT`", said)[1]
    assert do(f"{admit} 6 IOU", "netting join tab till 6 IOU", meter)["amount"] == "6000000000"
    said = run("transfer", "till", "shop", "101", "USD").err
    assert said.endswith("Add funds to the account first.\n")


@pytest.mark.extended
def test_a_missing_card_is_blamed_on_its_real_cause(do, run):
    do("account open bob --unit USD", "unit new EUR --issuer alice", publish("USD"))
    do("account open alice bob --unit EUR")

    def advice(accounts, model):
        line = f"meter {accounts} --model {model} --usage input=1 --json"
        return run(*line.split()).json["error"]["advice"]

    assert "applies from 20" in advice("till bob.usd", "code")
    assert "only in another unit" in advice("alice.eur bob.eur", "code")
    misspelt = advice("till bob.usd", "Code")
    assert ("did you mean code?" in misspelt, "effect" in misspelt) == (True, False)
    do(re.search("`tallystick (.*)`", misspelt)[1])
    with Client.from_profile(key="bob") as bob:
        for model, expected in (("code", "takes effect at 20"), ("Code", "Check the names")):
            with pytest.raises(Unpriced) as caught:
                bob.cards.current("bob", model)
            assert expected in caught.value.advice


@pytest.mark.extended
def test_a_month_may_have_one_digit_like_a_date(do, run):
    assert do("bill --month 2026-1 -k bob")["month"] == "2026-01"
    for wrong in ("2026-13", "2026", "26-1", "2026-1-1"):
        assert "Invalid month" in run("bill", "--month", wrong, "-k", "bob").err


def test_a_forgotten_profile_is_found_in_a_subdirectory(run, monkeypatch):
    monkeypatch.setenv("HOME", "nowhere")
    assert "cluster up" in run("status").err
    Path("node-3-profile").mkdir()
    Path("node-3-profile/tallystick.toml").touch()
    said = run("status").err
    assert ("Pass --profile node-3-profile," in said, "cluster up" in said) == (True, False)


@pytest.mark.parametrize(
    ("usage", "said"),
    [
        ("input_tokens=1", "did you mean input?"),
        ("output_tokens=1", "did you mean output?"),
        ("prompt_tokens=1", "did you mean input?"),
        ("completion_tokens=1", "did you mean output?"),
        ("promptTokenCount=1", "did you mean input?"),
        ("cached_tokens=1", "did you mean cache_read?"),
        ("cache_creation_input_tokens=1", "did you mean cache_write?"),
        ("reasoning-tokens=1", "did you mean reasoning?"),
        ("inptu_tokens=1", "did you mean input?"),
        ("total_tokens=1", "no price for total_tokens"),
        ("input=1,", "Missing meter in 'input=1,'."),
        ("input=1,,output=2", "Missing meter"),
    ],
)
def test_an_apis_name_for_a_meter_leads_to_that_meter(usage, said):
    prices = import_book(b"model,input,output\nm,1,2\n")
    with pytest.raises((InvalidArgument, Unpriced), match=re.escape(said)):
        prices.price("own", "m", parse_usage(usage), 0)
