"""A seller's own price list is sold at its prices, or refused. No price is dropped in silence."""

import json
import random
import re
from decimal import Decimal

import pytest

from tallystick.errors import InvalidArgument, TallystickError
from tallystick.prices import BookUnreadable, Bundled, ImportPolicy, Reason, Seller, data, open_book
from tallystick.resources import price_lists
from tallystick_cli.commands.card.checks import check_rejections
from tallystick_cluster.commands import dev
from tallystick_cluster.dev.directory import DevMarket
from tallystick_gateway.price_lists import read_prices
from tallystick_gateway.problems.errors import ConfigurationError

FIELDS = {
    "input": "input_cost_per_token",
    "output": "output_cost_per_token",
    "cache_read": "cache_read_input_token_cost",
    "cache_write": "cache_creation_input_token_cost",
}
BAND = "_above_200k_tokens"
CHAT = {"litellm_provider": "acme", "mode": "chat", "input_cost_per_token": 1e-6}
UNREADABLE = ["1e-06", "", "free", None, True, [], {}, [1e-6], 0, -1e-6, 1e-6 / 7, 1e-30, 1e300]
SUFFIXES = ["_above_200K_tokens", "_above_200000_tokens", "_above_200k", "_over_200k", "_200k", " "]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "prices.json"


def on_route(path):
    return {name: Decimal(price) for name, price in read_prices(path, "USD")["m"].items()}


def on_card(path):
    book = price_lists._open_own_list(path, Seller("acme"), None)
    return {
        x.meter.label + (f"_above_{x.above}" if x.above else ""): Decimal(x.price) / 10**9
        for x in book.card("acme", 0).lines_of("m")
        if x.price
    }


def write_litellm(path, values, suffixes):
    entry = {"litellm_provider": "acme", "mode": "chat"}
    for (meter, is_band), value in values.items():
        entry[FIELDS[meter] + (suffixes.get(meter, BAND) if is_band else "")] = value
    path.write_text(json.dumps({"m": entry, "other": CHAT}))


def write_genai(path, values, _suffixes):
    tiers = {x: [{"start": 200_000, "price": values[x, True]}] for x in FIELDS}
    prices = {f"{x}_mtok": {"base": values[x, False], "tiers": tiers[x]} for x in FIELDS}
    model = {"id": "m", "match": {"equals": "m"}, "prices": prices}
    path.write_text(json.dumps([{"id": "acme", "models": [model]}]))


def misspell(chance):
    at = chance.randrange(len(BAND))
    typo = BAND[:at] + chance.choice(["", "_", "K", "5", "s"]) + BAND[at + chance.randrange(2) :]
    return chance.choice([typo, typo, chance.choice(SUFFIXES)])


@pytest.mark.parametrize("sell", [on_route, on_card])
@pytest.mark.parametrize(("write", "divisor"), [(write_litellm, 1e6), (write_genai, 1.0)])
def test_one_changed_price_or_suffix_is_sold_or_refused(path, sell, write, divisor):
    chance = random.Random(7)
    for _ in range(60):
        cents = {(x, band): chance.randint(1, 1000) for x in FIELDS for band in (False, True)}
        values = {key: count * 0.01 / divisor for key, count in cents.items()}  # often with noise
        meter, is_band = chance.choice([*cents])
        suffixes, thresholds = {}, dict.fromkeys(FIELDS, 200_000)
        change = chance.choice(["price", "unreadable", "suffix"])
        if change == "unreadable":
            values[meter, is_band] = chance.choice(UNREADABLE)
        elif change == "suffix" and write is write_litellm:
            suffixes[meter] = misspell(chance)
            if valid := re.fullmatch("_above_([0-9]+)k_tokens", suffixes[meter]):
                thresholds[meter] = int(valid[1]) * 1000
        write(path, values, suffixes)
        try:
            sold = sell(path)
        except TallystickError:
            assert change == "unreadable" or suffixes.get(meter, BAND) != BAND, path.read_text()
            continue
        if change == "unreadable":
            assert (sell, repr(values[meter, is_band])) == (on_card, "0"), path.read_text()
            assert meter + "_above_200000" * is_band not in sold
            continue
        for (each, band), count in cents.items():
            name = f"{each}_above_{thresholds[each]}" if band else each
            assert sold.get(name) == Decimal(count) / 100, path.read_text()


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("cache_read_input_token_cost", "1e-7"),
        ("input_cost_per_token", "1e-6"),
        ("output_cots_per_token", 1e-6),
        ("output_price", 1e-6),
        ("output", 4),
        ("cached_input", 1e-7),
        ("reasoning_cost", 1e-6),
        ("tiered_pricing", {"range": [0, 9]}),
        ("tiered_pricng", [{"range": [0, 9]}]),
        ("off_peak_pricing", "night"),
    ],
)
def test_a_refusal_names_the_field_and_concerns_only_its_model(path, field, value):
    path.write_text(json.dumps({"m": CHAT | {field: value}, "n": CHAT}))
    with pytest.raises(ConfigurationError, match=f"m: {field} is"):
        read_prices(path, "USD")
    book = open_book(path)
    with pytest.raises(InvalidArgument, match=f"m: {field} is"):
        check_rejections(book, "prices.json", "acme", ["m", "n"])
    check_rejections(book, "prices.json", "acme", ["n"])
    check_rejections(book, "prices.json", "other", None)


@pytest.mark.parametrize(
    "change", [{"input_cost_per_token": "1e-6"}, {"litellm_provider": " acme "}]
)
def test_a_catalog_without_any_readable_price_is_refused(path, change):
    path.write_text(json.dumps({"m": CHAT | change}))
    with pytest.raises(BookUnreadable, match=r"can be read: m\b"):
        open_book(path)


@pytest.mark.parametrize(
    "field", ["output_cost_per_token", FIELDS["cache_write"], f"input_cost_per_token{BAND}"]
)
def test_a_zero_is_refused_for_a_route_and_left_out_of_a_card(path, field, capsys, caplog):
    path.write_text(json.dumps({"m": CHAT | {"output_cost_per_token": 4e-6, field: 0}}))
    with pytest.raises(ConfigurationError, match=f"m: {field} is"):
        read_prices(path, "USD")
    check_rejections(open_book(path), "prices.json", "acme", None)
    on_card(path)
    for warning in (capsys.readouterr().err, caplog.text):
        assert f"m: {field} is '0'" in warning
        assert ("--free-zeros" in warning) == (BAND not in field)


@pytest.mark.thorough
def test_litellms_own_file_is_refused_only_for_prices_that_need_a_repair(path):
    path.write_bytes(data.read(Bundled.LITELLM.value))
    book, refused = open_book(path, ImportPolicy(round_noise=True)), []
    for provider in book.providers:
        try:
            check_rejections(book, "prices.json", provider, None)
        except InvalidArgument as error:
            refused.append((provider, "--repair" in error.advice))
    # Its prices are yuan divided by 7.
    assert (len(book.providers), refused) == (128, [("bigmodel", True)])
    check_rejections(open_book(path, ImportPolicy(repair=True)), "prices.json", "bigmodel", None)
    assert (
        "gpt-4o"
        in price_lists._open_own_list(path, Seller("openai"), None).card("openai", 0).models
    )


@pytest.mark.parametrize(
    "entry",
    [
        CHAT | {"mode": "embedding", "output_cost_per_token": 0},
        CHAT | {"output_cost_per_second_720p": 1},
        CHAT | {"input_cost_per_token": 0},
        CHAT | {"currency": "EUR"},
        CHAT | {"discount": 0.9},
        {"input_cost_per_token": 1e-6},
    ],
)
def test_other_rejections_cause_a_warning(path, entry, capsys, caplog):
    path.write_text(json.dumps({"m": CHAT, "odd": entry}))
    assert on_route(path) == {"input": 1}
    assert "odd" in capsys.readouterr().err
    check_rejections(open_book(path), "prices.json", "acme", None)
    assert "odd" in capsys.readouterr().err
    on_card(path)
    assert "odd" in caplog.text


def test_limits_and_features_cause_no_warning(path, capsys):
    facts = {"max_input_tokens": 8e3, "output_vector_size": 384, "supports_prompt_caching": True}
    facts |= {"reasoning": True, "input": ["text"]}
    path.write_text(json.dumps({"m": CHAT | facts}))
    assert (on_route(path), capsys.readouterr().err) == ({"input": 1}, "")


def test_an_imported_catalog_is_refused_only_for_a_misspelt_price(path, caplog):
    path.write_text(json.dumps({"m": CHAT | {"output_cost_per_token": 0.1 / 1e6}}))
    assert [x.reason for x in open_book(path).report.items] == [Reason.INEXACT]
    price_lists._check_imported(open_book(path), "acme", None, warns=True)
    assert "output_cost_per_token" in caplog.text
    path.write_text(json.dumps({"m": CHAT | {"input_cost_per_token_above_200K_tokens": 2e-6}}))
    with pytest.raises(InvalidArgument, match="200K"):
        price_lists._check_imported(open_book(path, ImportPolicy(True)), "acme", None, warns=False)


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"output_cost_per_token": "4e-6"}, "output_cost_per_token is '4e-6'"),
        (
            {"cache_read_input_token_cost": 1e-7, f"input_cost_per_token{BAND}": 2e-6},
            "above 200,000 tokens, but none for cache_read",
        ),
    ],
)
def test_a_restarted_dev_only_warns(path, capsys, fields, problem):
    path.write_text(json.dumps({"m": CHAT | fields}))
    market = DevMarket(path.parent)
    with pytest.raises(ConfigurationError, match=problem):
        dev._load_model_prices("", path, market, with_samples=False)
    market.gateway.mkdir()
    (market.gateway / "gateway.toml").touch()
    sold, _ = dev._load_model_prices("", path, market, with_samples=False)
    assert sold["m"]["input"] == "1.00"
    assert problem in capsys.readouterr().err


@pytest.mark.parametrize(
    "table",
    [
        "model,input,input_above_32000\nm,1,2\n",
        "model,input,Input (>200K)\nm,1,2\n",
        "[m]\ninput = 1\ninput_above_32k = 2\n",
    ],
)
def test_a_table_with_a_band_is_referred_to_json(path, table):
    path.write_text(table)
    with pytest.raises(TallystickError, match=r"length band.*JSON"):
        read_prices(path, "USD")
