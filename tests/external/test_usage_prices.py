"""Prices real usage bodies and compares with the data set's prices, before rounding.

`usages.json` from genai-prices lists 798 bodies. For each, it names the providers whose parsers
extracted usage, with the exact price where available. The test parses each body with our adapters
and prices it from the catalog at a time after the data set's last start date (July 2026, noon UTC,
within DeepSeek's standard hours).

The data set runs every parser on every body, so another API's parser may extract partial usage.
Those pairs are counted, and our adapter rejects or skips them.

The data set treats the totals of an Anthropic response as complete, but compaction and advisor
tokens are reported separately. The test derives the price of compaction from the data set's price.
Advisor tokens are rejected.
"""

import random
from collections import Counter
from collections.abc import Iterator
from fractions import Fraction
from typing import Any

import pytest
from tests.client.prices.name_ids import names_of
from tests.client.prices.unknown_counts import plant_new_counts
from tests.external import data
from tests.external.usage_samples import EXPECTED, READ

from tallystick.prices import (
    Dialect,
    Group,
    PriceCatalog,
    PriceError,
    UnknownModel,
    Unpriced,
    Usage,
    UsageRefused,
)
from tallystick.prices.adapters import detect, read_usage
from tallystick.prices.ledger_records import ledger_card
from tallystick.prices.rate_card import Served

Json = dict[str, Any]

AT_NS = 1_782_907_200 * 10**9  # 2026-07-01 12:00 UTC
DIALECTS = {
    "chat": Dialect.OPENAI_CHAT,
    "responses": Dialect.OPENAI_RESPONSES,
    "anthropic": Dialect.ANTHROPIC,
    "embeddings": Dialect.OPENAI_EMBEDDINGS,
}
DEFAULTS = {
    "anthropic": Dialect.ANTHROPIC,
    "google": Dialect.GEMINI,
    "groq": Dialect.OPENAI_CHAT,
    "mistral": Dialect.OPENAI_CHAT,
}
# With a catalog that was imported without any policy.
BY_DEFAULT = EXPECTED | {
    "exact": 1262,
    "NO_LINE": 20,  # no catalog price for cached tokens (16), audio (2), searches (2)
}


@pytest.fixture(scope="module")
def bodies() -> list[Json]:
    return data.usages()


def _priced(bodies: list[Json]) -> Iterator[tuple[Json, Json]]:
    for each in bodies:
        for extracted in each["extracted"]:
            for reader in extracted["extractors"]:
                if "input_price" in reader or "output_price" in reader:
                    yield each, reader


@pytest.fixture(autouse=True)
def _match_by_pattern(monkeypatch: pytest.MonkeyPatch) -> None:
    """The data set also prices the models that only a pattern matches, which the SDK refuses."""
    monkeypatch.setattr("tallystick.prices.model_name_matching.ModelRules.names", lambda *_: True)


def _outcome(book: PriceCatalog, each: Json, reader: Json) -> str:
    body = each["body"]
    dialect = DIALECTS.get(reader["api_flavor"]) or DEFAULTS[reader["provider_id"]]
    found = detect(body)
    if dialect is not Dialect.OPENAI_EMBEDDINGS and found is not dialect:
        return "read by another API's reader"
    try:
        reading = read_usage(body, dialect)
        model = each.get("model") or reading.model
        where = {"tier": reading.tier, "region": reading.region}
        charge = book.price(reader["provider_id"], model, reading.usage, AT_NS, **where)
    except (UsageRefused, Unpriced) as error:
        return error.reason.name
    except UnknownModel as error:
        return error.code
    ours = charge.exact_of([Group.INPUT_TOKENS]), charge.exact_of([Group.OUTPUT_TOKENS])
    theirs = tuple(Fraction(reader[f"{side}_price"]) * 10**9 for side in ("input", "output"))
    if ours == theirs:
        return "exact"
    if ours == _with_compaction(body["usage"], *theirs):
        return "exact, with the compaction"
    return f"differs: {body} {reader} {ours}"


def _with_compaction(usage: Json, given: Fraction, made: Fraction) -> tuple[Fraction, Fraction]:
    """Derives the price of all iterations from the totals. Cache writes cost 5/4 of the base."""
    iterations = usage.get("iterations", ())
    plain = sum(each["input_tokens"] for each in iterations)
    written = sum(each["cache_creation_input_tokens"] for each in iterations)
    output = sum(each["output_tokens"] for each in iterations)
    by_token = given / usage["input_tokens"]
    return (plain + written * Fraction(5, 4)) * by_token, output * made / usage["output_tokens"]


def test_real_response_prices_match_the_data_set(
    genai_filled: PriceCatalog, bodies: list[Json]
) -> None:
    outcomes = Counter(_outcome(genai_filled, *pair) for pair in _priced(bodies))
    print(dict(outcomes.most_common()))
    assert outcomes == EXPECTED


def test_default_policy_prices_documented_usage_fields(
    genai: PriceCatalog, bodies: list[Json]
) -> None:
    outcomes = Counter(_outcome(genai, *pair) for pair in _priced(bodies))
    assert outcomes == BY_DEFAULT


def test_every_real_body_is_parsed_or_rejected_with_a_reason(bodies: list[Json]) -> None:
    outcomes: Counter[str] = Counter()
    for each in bodies:
        try:
            outcomes[read_usage(each["body"]).dialect.value] += 1
        except UsageRefused as error:
            outcomes[error.reason.name] += 1
    print(dict(outcomes.most_common()))
    assert outcomes.total() == len(bodies) == 798
    assert outcomes == READ


def test_unknown_count_in_a_real_usage_object_is_rejected(bodies: list[Json]) -> None:
    assert plant_new_counts([each["body"] for each in random.Random(5).sample(bodies, 60)]) > 50


def test_both_price_functions_agree_on_real_bodies(
    genai_filled: PriceCatalog, bodies: list[Json]
) -> None:
    outcomes: Counter[str] = Counter()
    for each in bodies:
        providers = {found["provider_id"] for found in each["extracted"][0]["extractors"]}
        try:
            reading = read_usage(each["body"])
        except PriceError:
            continue
        for provider in sorted(providers):
            model = each.get("model") or reading.model
            outcomes[_compared(genai_filled, provider, model, reading.usage)] += 1
    print(dict(outcomes))
    assert set(outcomes) <= {"equal", "unknown", "unpriced by both"}
    assert outcomes["equal"] > 500


def _compared(book: PriceCatalog, provider: str, model: str, usage: Usage) -> str:
    try:
        found = book.find(provider, model)
    except PriceError:
        return "unknown"
    cards = [each for each in book.cards if each.provider == found.provider]
    card = next(each for each in cards if found.model in each.models)
    names = names_of(card)
    served = Served(found.model, AT_NS)
    translated = ledger_card(card, names, models=[found.model])
    try:
        ours: int | None = card.price(usage, served).amount_nano
    except Unpriced:
        ours = None
    try:
        theirs: int | None = translated.price(usage, served, names)
    except Unpriced:
        theirs = None
    if ours is None and theirs is None:
        return "unpriced by both"
    return "equal" if ours == theirs else f"{provider} {model} {usage}: {ours}, {theirs}"
