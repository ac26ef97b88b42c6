"""Gaps in public catalogs: parts billed like their whole, multipliers, minimum quantities."""

import hashlib
import json
from typing import Any

import pytest

from tallystick.errors import InvalidArgument
from tallystick.prices import (
    Action,
    Card,
    ImportPolicy,
    Meter,
    PriceCatalog,
    PriceLine,
    Served,
    UnknownModel,
    Unpriced,
    Usage,
    import_book,
    parse_usage,
)
from tallystick.prices.errors import UnpricedReason
from tallystick.prices.ledger_records import LedgerCard, Names, ledger_card, names_wanted
from tallystick.prices.price_lines import ANY
from tallystick_ledger.ids import NameId

PLAIN = {"input_cost_per_token": 1e-6, "output_cost_per_token": 4e-6}
NANO = 10**9


def book_of(
    entry: dict[str, Any], name: str = "m", provider: str = "p", **policy: bool
) -> PriceCatalog:
    listed = {name: {"litellm_provider": provider, **PLAIN, **entry}}
    return import_book(json.dumps(listed).encode(), ImportPolicy(**policy))


def price(book: PriceCatalog, usage: str, provider: str = "p", **where: str) -> int:
    """Returns the price of one unit of usage, in nano-units per million."""
    return book.price(provider, "m", parse_usage(usage), 0, **where).micro_nano


@pytest.mark.parametrize(
    ("usage", "whole"),
    [("reasoning=1", 4), ("input_image=1", 1), ("input_video=1", 1), ("input_tool=1", 1)],
)
def test_documented_submeters_inherit_the_parent_price(usage: str, whole: int) -> None:
    assert price(book_of({}), usage) == whole * NANO


@pytest.mark.parametrize("usage", ["input_audio=1", "output_audio=1", "cache_read=1"])
def test_other_submeters_are_unpriced_without_same_as_parents(usage: str) -> None:
    with pytest.raises(Unpriced):
        price(book_of({}), usage)
    assert price(book_of({}, same_as_parents=True), usage)


def test_invalid_submeter_price_does_not_fall_back_to_the_parent() -> None:
    book = book_of({"output_cost_per_reasoning_token": "4e-6"})
    with pytest.raises(Unpriced):
        price(book, "reasoning=1")
    assert price(book, "output=1") == 4 * NANO


def test_audio_models_need_a_price_for_each_input_type() -> None:
    book = book_of({"output_cost_per_audio_token": 8e-6})
    with pytest.raises(Unpriced):
        price(book, "input_image=1")
    assert price(book, "reasoning=1") == 4 * NANO


def test_manually_built_card_has_no_implicit_submeter_prices() -> None:
    card = Card("p", "USD", (PriceLine("m", Meter.OUTPUT, 5),))
    with pytest.raises(Unpriced):
        card.price(Usage({Meter.REASONING: 1}), Served("m", 0))
    assert card.price(Usage({Meter.OUTPUT: 1}), Served("m", 0, region="us")).micro_nano == 5


def test_multipliers_derive_fast_tier_and_regional_prices() -> None:
    cached = {"cache_read_input_token_cost": 1e-7, "output_cost_per_token_batches": 2e-6}
    search = {"search_context_cost_per_query": {"search_context_size_low": 0.01}}
    factors = {"provider_specific_entry": {"us": 1.1, "fast": 2.0}}
    book = book_of(cached | search | factors)
    assert price(book, "input=1") == NANO
    assert price(book, "input=1", region="us") == NANO * 11 // 10
    assert price(book, "cache_read=1", region="us") == NANO * 11 // 100
    assert price(book, "output=1", tier="batch", region="us") == NANO * 22 // 10
    assert price(book, "reasoning=1", tier="fast") == 8 * NANO
    assert price(book, "output=1", tier="fast", region="us") == NANO * 88 // 10
    # the price of a search is the same everywhere
    for where in ({}, {"tier": "fast"}, {"region": "us"}):
        assert price(book, "web_search=1", **where) == 10_000 * NANO
    assert book.report.counts([Action.ADDED]) == {"added": {"FACTOR": 2}}
    uplift = book_of({"regional_processing_uplift_multiplier_eu": 1.1})
    assert price(uplift, "output=1", region="eu") == NANO * 44 // 10


@pytest.mark.parametrize("factor", ["1.1", None, -1, 1.00000000001])
def test_multiplier_giving_a_fractional_price_is_rejected(factor: object) -> None:
    book = book_of({"provider_specific_entry": {"us": factor, "fast": factor}})
    for where in ({"region": "us"}, {"tier": "fast"}):
        with pytest.raises(Unpriced):
            price(book, "input=1", **where)


def test_region_missing_from_the_catalog_is_unpriced() -> None:
    with pytest.raises(Unpriced) as caught:
        price(book_of({}), "input=1", region="us")
    assert caught.value.reason is UnpricedReason.NO_REGION


def test_code_session_fee_is_independent_of_the_model() -> None:
    listed = {
        "m": {"litellm_provider": "openai", **PLAIN},
        "openai/container": {
            "litellm_provider": "openai",
            "code_interpreter_cost_per_session": 0.03,
        },
    }
    book = import_book(json.dumps(listed).encode())
    assert price(book, "input=1,code_session=2", "openai") == NANO + 2 * 30_000 * NANO


def test_short_audio_is_billed_at_the_ten_second_minimum() -> None:
    entry = {"mode": "audio_transcription", "input_cost_per_second": 1e-6}
    groq = book_of(entry, provider="groq")
    for seconds, billed in ((1, 10), (10, 10), (11, 11)):
        assert price(groq, f"audio_second_in={seconds}", "groq") == billed * NANO
    charge = groq.price("groq", "m", parse_usage("audio_second_in=2"), 0)
    assert charge.as_json()["parts"] == [
        {
            "meter": "audio_second_in",
            "count": "2",
            "nano_per_million": str(NANO),
            "priced_by": "audio_second_in",
            "billed": "10",
        }
    ]
    with pytest.raises(InvalidArgument, match="at least 10"):
        on_ledger(groq.card("groq", 0))
    assert price(book_of(entry), "audio_second_in=2") == 2 * NANO


# --- on a ledger


def names_for(card: Card) -> Names:
    wanted = names_wanted(card, ["m"])
    ids = {text: NameId(hashlib.sha256(text.encode()).digest()[:16]) for _, text in wanted}
    meters = {meter: ids[meter.label] for meter in Meter if meter.label in ids}
    return Names(ids, meters, ids, ids)


def on_ledger(card: Card, exponent: int = 9) -> LedgerCard:
    return ledger_card(card, names_for(card), exponent=exponent, models=["m"])


def test_ledger_card_includes_the_catalogs_implicit_prices() -> None:
    made = on_ledger(book_of({}).card("p", 0))
    assert len(made.lines) == 6
    assert sum(any(line.same_as) for line in made.lines) == 4
    assert all(line.region == NameId(bytes(16)) for line in made.lines)
    assert ANY not in {text for _, text in names_wanted(book_of({}).card("p", 0), ["m"])}


@pytest.mark.parametrize(("exponent", "needed"), [(9, 0), (6, 0), (4, 5), (2, 5), (0, 5)])
def test_unit_with_too_few_decimals_is_rejected(exponent: int, needed: int) -> None:
    card = book_of({}).card("p", 0)  # 1,000 tokens for 0.001 USD
    if not needed:
        assert on_ledger(card, exponent).lines
        return
    with pytest.raises(InvalidArgument, match="decimals are too few for m") as caught:
        on_ledger(card, exponent)
    assert f"{needed} decimals" in caught.value.advice


def test_per_call_price_of_one_minor_unit_is_accepted() -> None:
    line = PriceLine("m", Meter.WEB_SEARCH, 10_000 * NANO)
    assert on_ledger(Card("p", "USD", (line,)), 2).lines[0].price == 1_000_000
    with pytest.raises(InvalidArgument):
        on_ledger(Card("p", "USD", (PriceLine("m", Meter.WEB_SEARCH, 14_000 * NANO),)), 2)


def test_non_usd_prices_are_not_imported_as_usd() -> None:
    entry = {"id": "m", "match": {"equals": "m"}, "prices": {"input_mtok": 1}}
    provider = {"id": "p", "models": [entry]}
    euros = {"currency": "EUR"}
    listed = [
        {"m": {"litellm_provider": "p", **PLAIN, **euros}},
        [provider | euros],
        [provider | {"models": [entry | euros]}],
        [provider | {"models": [entry | {"prices": {"input_mtok": 1} | euros}]}],
    ]
    for each in listed:
        book = import_book(json.dumps(each).encode())
        assert [item.reason.name for item in book.report.items] == ["CURRENCY"]
        with pytest.raises((UnknownModel, Unpriced)):
            price(book, "input=1")
    assert price(book_of({"currency": "usd"}), "input=1") == NANO


def test_tier_without_a_long_context_band_is_unpriced_above_the_threshold() -> None:
    flex = {"input_cost_per_token_flex": 5e-7, "output_cost_per_token_flex": 2e-6}
    long = {"input_cost_per_token_above_200k_tokens": 2e-6}
    book = book_of({**flex, **long, "cache_read_input_token_cost": 1e-7})
    assert price(book, "input=200000", tier="flex") == 200_000 * NANO // 2
    for usage, tier in (("input=200001", "flex"), ("input=200000,cache_read=1", "standard")):
        with pytest.raises(Unpriced) as caught:
            price(book, usage, tier=tier)
        assert caught.value.reason is UnpricedReason.NO_BAND
    card = book.cards[0]
    names, terms = names_for(card), on_ledger(card)
    assert terms.price(parse_usage("input=200000"), Served("m", 0, "flex"), names) == 100_000_000
    with pytest.raises(Unpriced):
        terms.price(parse_usage("input=200001"), Served("m", 0, "flex"), names)


def test_submeter_priced_like_its_parent_inherits_every_band() -> None:
    long = {"input_cost_per_token_above_200k_tokens": 2e-6, "input_cost_per_image_token": 1e-6}
    book = book_of(long)
    assert price(book, "input=200000,input_image=1") == 200_001 * 2 * NANO
