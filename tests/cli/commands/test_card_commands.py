"""Changing rate cards: which are superseded, which stay, and which are rejected."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from tests.cli.commands.command_line import ACME, Run, cluster, market, run

from tallystick import Client
from tallystick.errors import InvalidArgument
from tallystick.resources import price_lists

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "market", "run"]  # fixtures


@pytest.fixture(autouse=True)
def _market(market: object) -> None:
    """Gives every test a buyer, Alice, and a seller, Bob."""


@pytest.fixture
def at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes cards take effect on publication, without the one-minute notice."""
    monkeypatch.setattr("tallystick_ledger.limits.MIN_NOTICE_NS", -60 * 10**9)


def publish(run: Run, models: dict[str, dict[str, Any]], *options: str) -> Any:
    Path("book.json").write_text(json.dumps(models))
    asked = ("card", "publish", "--from", "book.json", "--provider", "acme", "-k", "bob")
    ran = run(*asked, *options, "--json")
    assert ran.exit_code == 0, ran.err
    return ran.json


def refused(run: Run, models: dict[str, dict[str, Any]], *options: str) -> str:
    Path("book.json").write_text(json.dumps(models))
    ran = run("card", "publish", "--from", "book.json", "--provider", "acme", "-k", "bob", *options)
    assert ran.exit_code == 2, ran.out
    return ran.err


def states(run: Run) -> dict[str, str]:
    return {
        each["card"]: each["state"] for each in run("card", "list", "--all", "--json").json["cards"]
    }


def test_price_change_supersedes_the_previous_card(run: Run) -> None:
    (first,) = publish(run, {"m": ACME})["cards"]
    (again,) = publish(run, {"m": ACME})["cards"]
    assert (again["card"], again["new"]) == (first["card"], False)
    (second,) = publish(run, {"m": ACME | {"input_cost_per_token": 3e-6}})["cards"]
    assert second["supersedes"] == first["card"]
    old = run("card", "show", first["card"], "-k", "alice", "--json").json
    assert old["superseded_from_ns"] == second["effective_from_ns"]


@pytest.mark.parametrize("cure", ["list", "supersede", "end"])
def test_a_price_rise_is_refused_while_an_old_card_would_undercut_it(run: Run, cure: str) -> None:
    (both,) = publish(run, {"m": ACME, "n": ACME})["cards"]
    raised = {"m": ACME | {"input_cost_per_token": 3e-6}}
    assert f"--supersedes {both['card']}" in refused(run, raised)
    assert [*states(run)] == [both["card"]]
    if cure == "end":
        assert run("card", "end", both["card"], "-k", "bob").exit_code == 0
    more = ("--supersedes", both["card"]) if cure == "supersede" else ()
    (new,) = publish(run, raised | ({"n": ACME} if cure == "list" else {}), *more)["cards"]
    old = run("card", "show", both["card"], "-k", "alice", "--json").json
    assert 0 < int(old["superseded_from_ns"]) <= int(new["effective_from_ns"])


def test_a_list_of_several_cards_is_published_whole_or_not_at_all(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(price_lists, "parts_of", lambda _card, models, _lines: pairs(models))
    old = {each["card"] for each in publish(run, dict.fromkeys("bcde", ACME))["cards"]}
    raised = ACME | {"input_cost_per_token": 3e-6}
    refused(run, dict.fromkeys("bcd", raised))
    assert states(run).keys() == old
    new = publish(run, dict.fromkeys("abcde", raised))["cards"]
    assert {each["supersedes"] for each in new} == {*old, None}


def pairs(models: list[str]) -> list[list[str]]:
    return [models[start : start + 2] for start in range(0, len(models), 2)]


def test_a_card_whose_end_is_scheduled_blocks_earlier_prices(run: Run) -> None:
    prices = [{"m": ACME | {"input_cost_per_token": each}} for each in (1e-6, 2e-6, 3e-6)]
    publish(run, prices[0])
    publish(run, prices[1], "--in", "3600")
    assert not publish(run, prices[0])["cards"][0]["new"]
    assert "--in" in refused(run, prices[2])
    assert publish(run, prices[2], "--in", "3700")["cards"][0]["new"]


@pytest.mark.extended
def test_supersedes_option_is_never_ignored(run: Run) -> None:
    (first,) = publish(run, {"m": ACME})["cards"]
    (other,) = publish(run, {"n": ACME})["cards"]
    assert f"does not supersede {first['card']}" in refused(
        run, {"n": ACME}, "--supersedes", first["card"]
    )
    changed = {"n": ACME | {"input_cost_per_token": 3e-6}}
    assert other["card"] in refused(run, changed, "--supersedes", first["card"])
    changed = {"o": ACME}
    (third,) = publish(run, changed, "--supersedes", first["card"])["cards"]
    assert third["supersedes"] == first["card"]
    (again,) = publish(run, changed, "--supersedes", first["card"])["cards"]
    assert (again["card"], again["new"]) == (third["card"], False)


@pytest.mark.usefixtures("at_once")
def test_a_card_can_be_withdrawn(run: Run) -> None:
    (made,) = publish(run, {"m": ACME}, "--in", "0")["cards"]
    asked = ("market", "--usage", "input=1000", "-k", "alice", "--json")
    assert [each["model"] for each in run(*asked).json["offers"]] == ["m"]
    assert run("card", "end", made["card"], "-k", "alice").exit_code == 2
    ended = run("card", "end", made["card"], "--in", "0", "-k", "bob")
    assert ended.exit_code == 0, ended.err
    assert ended.out.splitlines()[-1].startswith("The card ends at ")
    again = run("card", "end", made["card"], "-k", "bob")
    assert "already supersedes it" in again.out
    assert run(*asked).json["offers"] == []
    assert run("card", "list", "-k", "alice").out == "0 cards.\n"
    assert sorted(states(run).values()) == ["ends another", "superseded"]
    take = ("reserve", "till", "shop", "0.01", "USD", "--card", made["card"], "--model", "m")
    assert "CARD_NOT_EFFECTIVE" in run(*take, "-k", "alice", "--json").out
    # A card that only withdrew another is superseded by the next one.
    (next_one,) = publish(run, {"n": ACME}, "--in", "0")["cards"]
    assert sorted(states(run).values()) == ["in force", "superseded", "superseded"]
    assert next_one["supersedes"] not in {None, made["card"]}


@pytest.mark.extended
def test_publishing_in_another_unit_requires_an_exchange_rate(run: Run) -> None:
    assert run("unit", "new", "EUR", "--exponent", "9", "--issuer", "alice").exit_code == 0
    assert "in USD, not in EUR" in refused(run, {"m": ACME}, "--unit", "EUR")
    for rate in ("0", "-1", "x", "1e-12"):
        refused(run, {"m": ACME}, "--unit", "EUR", f"--rate={rate}")
    (made,) = publish(run, {"m": ACME}, "--unit", "EUR", "--rate", "0.92")["cards"]
    shown = run("card", "show", made["card"], "-k", "bob").out
    assert "m\tinput\tstandard\t*\t\t\t1.38 EUR" in shown


def test_publishing_in_a_two_decimal_unit_is_rejected(run: Run) -> None:
    assert run("unit", "new", "CENTS", "--exponent", "2", "--issuer", "alice").exit_code == 0
    said = refused(run, {"m": ACME}, "--unit", "CENTS", "--rate", "1")
    assert "2 decimals are too few for m" in said


def test_implausible_prices_require_the_doubtful_flag(run: Run) -> None:
    wrong = {"m": ACME | {"input_cost_per_token": 0.25}}
    assert "250000.00 USD for a million" in refused(run, wrong)
    assert publish(run, wrong, "--doubtful")["cards"][0]["new"]


@pytest.mark.extended
def test_name_resembling_a_spreadsheet_formula_produces_a_warning(run: Run) -> None:
    assert "would read the name '=1+1' as a formula" in publish(run, {"=1+1": ACME})["notes"][0]


def test_minimum_notice_is_accepted_and_shorter_notice_rejected(run: Run) -> None:
    assert publish(run, {"m": ACME}, "--in", "60")["cards"][0]["new"]
    assert "Pass --in 60" in refused(run, {"n": ACME}, "--in", "30")


@pytest.mark.extended
def test_cards_under_different_provider_names_are_independent(run: Run) -> None:
    (first,) = publish(run, {"m": ACME}, "--as", "openai")["cards"]
    raised = {"m": ACME | {"input_cost_per_token": 3e-6}}
    (second,) = publish(run, raised, "--as", "acme")["cards"]
    # a card under another provider name is not superseded
    assert second["supersedes"] is None
    names = {first["card"]: "openai", second["card"]: "acme"}
    listed = run("card", "list", "-k", "alice", "--json").json["cards"]
    assert {each["card"]: each["provider"] for each in listed} == names
    offers = run("market", "-k", "alice", "--json").json["offers"]
    assert {each["card"]: each["provider"] for each in offers} == names
    only = run("market", "--provider", "acme", "-k", "alice", "--json").json["offers"]
    assert [each["card"] for each in only] == [second["card"]]
    for card, name in names.items():
        assert run("card", "show", card, "-k", "alice", "--json").json["provider"] == name
    (again,) = publish(run, {"m": ACME}, "--as", "openai")["cards"]
    assert again["card"] == first["card"]


@pytest.mark.usefixtures("at_once")
def test_the_last_event_of_a_stream_is_not_billed_at_a_guessed_tier(run: Run) -> None:
    tiered = ACME | {"input_cost_per_token_priority": 3e-6, "output_cost_per_token_priority": 4e-6}
    (card,) = publish(run, {"m": tiered}, "--in", "0")["cards"]
    take = ("reserve", "till", "shop", "1 USD", "--card", card["card"], "--model", "m")
    hold = run(*take, "--tier", "priority", "--tier", "standard", "--json").json["hold"]
    usage = {"input_tokens": 1000, "cache_read_input_tokens": 0, "output_tokens": 10}
    event = {"type": "message_delta", "usage": usage}
    Path("answer.json").write_text(json.dumps(event))
    bill = ("capture", hold, "--answer", "answer.json", "-k", "bob", "--json")
    assert run(*bill).exit_code == 2
    assert run(*bill, "--tier", "priority").json["captured"] == "3040000"


@pytest.mark.extended
@pytest.mark.usefixtures("at_once")
def test_billing_reports_unstated_cache_tokens_and_model_mismatch(run: Run) -> None:
    cached = ACME | {"cache_read_input_token_cost": 1.5e-7}
    (card,) = publish(run, {"m": cached}, "--in", "0")["cards"]
    take = ("reserve", "till", "shop", "0.01", "USD", "--card", card["card"], "--model", "m")
    hold = run(*take, "-k", "alice", "--json").json["hold"]
    usage = {"prompt_tokens": 1000, "completion_tokens": 10, "prompt_tokens_details": None}
    Path("answer.json").write_text(json.dumps({"model": "other", "usage": usage}))
    bill = ("capture", hold, "--answer", "answer.json", "-k", "bob")
    assert "Some tokens may be cache_read" in run(*bill).err
    said = run(*bill, "--null-details-are-none")
    assert said.exit_code == 0, said.err
    assert "note  the response is from other, but was priced as m" in said.out


@pytest.mark.extended
def test_cheapest_offer_error_explains_why_none_is_priced(run: Run) -> None:
    publish(run, {"m": ACME})
    with Client.from_profile(Path(), key="alice") as client:  # noqa: SIM117 - two subjects
        with pytest.raises(InvalidArgument, match="the rate card is not in force at that time"):
            client.cards.compare("input=1").cheapest()


def dated(days: int) -> str:
    """Writes a genai-prices catalog whose price doubles at midnight, `days` days from now."""
    date = (datetime.now(UTC) + timedelta(days=days)).date().isoformat()
    prices = [
        {"prices": {"input_mtok": 1, "output_mtok": 2}},
        {"constraint": {"start_date": date}, "prices": {"input_mtok": 2, "output_mtok": 4}},
    ]
    model = {"id": "m", "match": {"equals": "m"}, "prices": prices}
    Path("dated.json").write_text(json.dumps([{"id": "acme", "models": [model]}]))
    return date


PUBLISH = ("card", "publish", "--from", "dated.json", "--provider", "acme", "-k", "bob", "--json")


def prices(run: Run, card: str) -> list[str]:
    shown = run("card", "show", card, "-k", "bob", "--json").json["prices"]
    return [each["price"] for each in shown if each["meter"] == "input"]


@pytest.mark.extended
def test_card_uses_catalog_prices_of_its_effective_date(run: Run) -> None:
    date = dated(10)
    said = run(*PUBLISH).json
    assert f"the catalog changes these prices on {date}: m." in said["notes"][0]
    assert prices(run, said["cards"][0]["card"]) == [str(10**9)]
    said = run(*PUBLISH, "--in", str(11 * 86_400)).json
    assert not said["notes"]
    assert prices(run, said["cards"][0]["card"]) == [str(2 * 10**9)]


@pytest.mark.extended
def test_future_prices_can_be_published_in_advance(run: Run) -> None:
    date = dated(10)
    first, then = run(*PUBLISH, "--later").json["cards"]
    assert [prices(run, each["card"]) for each in (first, then)] == [[str(10**9)], [str(2 * 10**9)]]
    assert then["supersedes"] == first["card"]
    begins = datetime.fromisoformat(date).replace(tzinfo=UTC).timestamp()
    assert abs(then["effective_from_ns"] / 10**9 - begins) < 60
    # Repeated, with the option or without, it publishes nothing and ends nothing.
    for more in ((), ("--later",)):
        assert not any(each["new"] for each in run(*PUBLISH, *more).json["cards"])
    assert sorted(states(run).values()) == ["later", "later"]


@pytest.mark.extended
def test_publish_reports_price_gaps_as_unbillable(run: Run) -> None:
    bands = {"input_cost_per_token_above_200k_tokens": 3e-6, "input_cost_per_token_flex": 1e-6}
    (note,) = publish(run, {"m": ACME | bands})["notes"]
    assert "cannot be billed: m output standard above 200000, m input flex above 200000" in note
