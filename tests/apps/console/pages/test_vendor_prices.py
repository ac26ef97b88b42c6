"""The console compares a seller's prices with its vendors', and changes none by itself."""

import html
import re

import pytest
from tests.apps.console.browsing import text
from tests.apps.gateway.billing_vendors import CLAUDE, GPT, OpenAi
from tests.apps.gateway.fake_vendor import KEY, running_vendor
from tests.apps.gateway.monitoring.cures import cured

from tallystick.texts.text_files import write_text
from tallystick_gateway import Settings
from tallystick_gateway.monitoring import expiry_scan
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.selling.models import version_of

pytestmark = pytest.mark.extended
LISTED = [
    {"id": "gpt-4o", "lifecycle_status": "generally-available"},
    {"id": "euro", "pricing": {"unit": "EUR", "per_tokens": 10**6, "input": "9", "output": "9"}},
    {
        "id": "banded",
        "pricing": {"unit": "EUR", "per_tokens": 10**6, "input": "1", "input_above_256000": "3"},
    },
]


@pytest.fixture(scope="module", autouse=True)
def frequent_checks():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(expiry_scan, "EVERY_S", 0.2)
        yield


@pytest.fixture(scope="module")
def seller(shop):
    return shop.staff("seller")


@pytest.fixture(scope="module")
def vendor(seller):
    with running_vendor(OpenAi, lists={"models": {"data": LISTED}}) as server:
        seller.post("/servers", address=server.url, api_key=KEY)
        yield server


def send(seller, page, markup="", **typed):
    """Submits the price form with every box ticked, and with `typed` for its first model."""
    inputs = re.findall(r'<input[^>]* name="([^"]+)"[^>]* value="([^"]*)"', page.text)
    form = {name: html.unescape(value) for name, value in inputs if name != "nonce"}
    form |= {"markup": markup} | {f"{name}-0": value for name, value in typed.items()}
    return seller.post("/servers/sell", **form)


def saved(shop, model):
    return Settings.load(shop.settings.directory).routes.get(model)


def test_a_new_model_is_sold_below_cost_only_after_a_warning(shop, seller, vendor):
    form = seller.post("/servers/choose", server=vendor.url, model=CLAUDE)
    assert "Enter a markup" in send(seller, form).text
    for markup in ("-5", "1e3", "NaN", "1,500", "9" * 99):
        assert "Invalid markup" in send(seller, form, markup).text
    warned = send(seller, form, "10 %", cache_write_1h="5")
    assert "Cache write (1 hour) 5 < 6" in text(warned.text)
    assert send(seller, warned, "10", cache_write_1h="4").status_code == 409
    assert not saved(shop, CLAUDE)
    assert send(seller, warned, "10").status_code == 303
    with cured(shop.settings.directory, ProblemKind.BELOW_COST, CLAUDE) as problem:
        seller.post("/overview/dismiss", problem=problem.id)
    assert saved(shop, CLAUDE).prices["cache_write_1h"] == "5"

    assert send(seller, form, "10", name="mine", matches="").status_code == 400
    send(seller, form, name="mine", matches="", input="1", output="1")
    assert saved(shop, "mine").listed_as == ""


def test_a_model_that_the_catalog_lacks_gets_room_to_reason(shop, seller, vendor):
    form = seller.post("/servers/choose", server=vendor.url, model="gpt-99")
    assert send(seller, form, kind="chat", input="1", output="1").status_code == 303
    route = saved(shop, "gpt-99")
    assert (route.default_output, route.default_cap) == ("auto", 32_768)


def test_another_currency_gets_no_markup_and_no_warning(seller, vendor):
    form = seller.post("/servers/choose", server=vendor.url, model="euro")
    assert "neither calculated" in form.text
    assert send(seller, form, "10").status_code == 400
    assert send(seller, form, input="1", output="1").status_code == 303


def test_another_currency_gets_only_the_sellers_own_bands(shop, seller, vendor):
    form = seller.post("/servers/choose", server=vendor.url, model="banded")
    assert "input_above_256000" not in form.text
    base = {"kind": "chat", "input": "1", "output": "2"}
    band = {"band0_above": "128000", "band0_input": "3"}
    for undecided in ({"one_price": ""}, {"one_price": "yes", **band}):
        assert "confirm one price" in send(seller, form, **base, **undecided).text
    upper_limits = {"band0_above": "128K", "band0_input": "1.0", "one_price": ""}
    upper_limits |= {"band1_above": "256K", "band1_input": "3"}
    assert "changes no price" in send(seller, form, **base, **upper_limits).text
    assert not saved(shop, "banded")
    assert send(seller, form, **base, name="flat", one_price="yes").status_code == 303
    assert saved(shop, "flat").prices == {"input": "1", "output": "2"}
    assert send(seller, form, **base, **band, one_price="").status_code == 303
    prices = saved(shop, "banded").prices
    assert prices == {"input": "1", "output": "2", "input_above_128000": "3"}

    edit = {"model": "banded", "before": version_of(prices), **prices, "band0_output": "90"}
    assert seller.post("/own-prices", **edit, **band).status_code == 400
    unchanged = edit | {"band0_output": "2", "band0_above": "200K"}
    assert "changes no price" in seller.post("/own-prices", **unchanged).text
    page = seller.post("/own-prices", **edit, band0_above="200,000").text
    hidden = dict(re.findall(r'type="hidden" name="([^"]+)" value="([^"]*)"', page))
    seller.post("/own-prices", **hidden, confirmed="yes")
    assert saved(shop, "banded").prices == prices | {"output_above_200000": "90"}


def test_a_deployment_keeps_its_models_facts(shop, seller, vendor):
    form = seller.post("/servers/choose", server=vendor.url, model="gpt-4o")
    assert send(seller, form, "10").status_code == 400
    send(seller, form, "10", deployment="listed")
    form = seller.post("/servers/choose", server=vendor.url, model="typed")
    assert "has no entry" in send(seller, form, listed_as="azure/none").text
    send(seller, send(seller, form, listed_as="azure/gpt-4o"), "10")
    assert saved(shop, "gpt-4o").model == "listed"
    for route in (saved(shop, "gpt-4o"), saved(shop, "typed")):
        assert (route.listed_as, route.prices["output"]) == ("azure/gpt-4o", "11")
        assert (route.max_output, route.image_tokens) == (16_384, 16_384)


def test_an_existing_route_is_reported_and_the_cures_work(shop, seller, vendor):
    file = shop.settings.directory / "gateway.toml"
    route = f"""
        [routes.old]
        upstream = "{vendor.url}"
        model = "{GPT}"
        listed_as = "typo"
        max_output = 9
        prices = {{ input = "5", output = "20" }}
    """
    write_text(file, file.read_text() + route)
    with cured(file.parent, ProblemKind.NOT_IN_CATALOG, "typo"):
        write_text(file, file.read_text().replace('listed_as = "typo"', ""))
    with cured(file.parent, ProblemKind.BELOW_COST, "cache_write_12h 5 < 10"):
        assert "Cache write (12 hours) 5 < 10" in text(seller.page("/own-prices", model="old"))
        assert "Below cost" in seller.page("/own-prices")
        form = {"model": "old", "before": "input=5,output=20", "input": 5, "output": 20}
        assert "9 < 10" in text(seller.post("/own-prices", **form, cache_write_12h=9).text)
        assert saved(shop, "old").prices == {"input": "5", "output": "20"}
        seller.post("/own-prices", **form, cache_write_12h=10, confirmed="yes")
    with cured(file.parent, ProblemKind.LONG_PROMPTS_BELOW_COST, "272000"):
        page = seller.page("/own-prices", model="old")
        assert "Limit prompts to 272,000 tokens" in page
        assert "enter 16384 tokens per image" in page
        limits = {"max_output": 9, "image_tokens": 16_384, "offered": 272_000}
        seller.post("/own-prices/limits", model="old", **limits)
    assert saved(shop, "old").image_tokens == 16_384


@pytest.mark.parametrize(
    ("name", "markup", "typed", "inputs"),
    [
        ("marked-up", "10", {}, "1.32 2.64 3.3"),
        ("scaled", "", {"input": "2", "output": "9"}, "2 4 5"),
        ("mixed", "10", {"input": "2", "input_above_32000": "3"}, "2 3 5"),
        ("limited", "10", {"max_input": "32000"}, "1.32"),
    ],
)
def test_the_form_proposes_the_vendors_bands(shop, seller, vendor, name, markup, typed, inputs):
    form = seller.post("/servers/choose", server=vendor.url, model="qwen3-max")
    for invalid in ({"input": "1e9999999"}, {"input_above_32000": "NaN"}):
        assert send(seller, form, "10", **invalid).status_code == 400
    assert send(seller, form, "10", input_above_32000="2").status_code == 409
    assert send(seller, form, markup, name=name, **typed).status_code == 303
    prices = saved(shop, name).prices
    assert [price for x, price in prices.items() if "input" in x] == inputs.split()

    edited = prices | {"input_above_128000": "6"}
    seller.post("/own-prices", model=name, before=version_of(prices), confirmed="yes", **edited)
    assert saved(shop, name).prices == edited


def test_the_form_says_what_else_the_vendors_price_depends_on(seller, vendor):
    notices = {"deepseek-v4-pro": "on the hour", "qwen-plus": "whole output"}
    for model, notice in notices.items():
        page = seller.post("/servers/choose", server=vendor.url, model=model).text
        assert [each for each in notices.values() if each in page] == [notice]
        assert ("are unknown: Cache write" in text(page)) == (model != "qwen-plus")
