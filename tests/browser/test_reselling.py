"""A seller resells vendors' models with only a key and a markup, and learns of any loss.

With the variable SCREENSHOTS, it saves the pages in that folder.
"""

from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import httpx
import pytest
from tests.apps.console.conftest import eventually, skip_notice
from tests.apps.gateway.billing_vendors import (
    CLAUDE,
    CODEX,
    GPT,
    LONG_OUTPUT,
    ROUTED,
    SEARCHING,
    Anthropic,
    OpenAi,
    OpenRouter,
)
from tests.apps.gateway.fake_vendor import KEY, running_vendor
from tests.apps.gateway.monitoring.cures import cured
from tests.browser.tour import check_layout, chromium, click, log_in, submit
from tests.cluster.shop_guide import PRICE, running_shop
from tests.earlier_clock import earlier_clock

from tallystick.prices.data import LITELLM_DATE
from tallystick_cluster.layout import free_addresses
from tallystick_console.web.text import translations
from tallystick_gateway.problems.seller_problems import ProblemKind

pytestmark = [pytest.mark.browser, pytest.mark.timeout(900), pytest.mark.extended]
PNG, LONG = "iVBORw0KGgo=", "word " * 40_000


def resell(page, origin, language, vendor, models, *notes):
    _ = translations(language).gettext
    page.goto(f"{origin}/console/servers?lang={language}")
    submit(page, _("Add server"), address=vendor.url, api_key=KEY)
    for model in models:
        page.get_by_label(model).check()
    submit(page, _("Set prices"))
    assert all(each in page.locator("main").inner_text() for each in notes)
    submit(page, _("Show my prices"), markup="10")
    check_layout(page, f"resell-{type(vendor).__name__}")
    submit(page, _("Start selling"))
    assert not page.locator(".alert.bad").count()
    check_layout(page, f"resold-{type(vendor).__name__}")


def user(content):
    return {"role": "user", "content": content}


def anthropic_calls():
    image = {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": PNG}}
    base = {"model": CLAUDE, "max_tokens": 100, "messages": [user("Hello!")]}
    yield "messages", base | {"messages": [user([image])]}
    for ttl in ("5m", "1h", "1h"):  # the last call reads the cache
        block = {"type": "text", "text": LONG, "cache_control": {"type": "ephemeral", "ttl": ttl}}
        yield "messages", base | {"system": [block]}


def openai_calls():
    image = {"type": "image_url", "image_url": {"url": f"data:image/png;base64,{PNG}"}}
    yield "responses", {"model": CODEX, "input": "Hello!"}
    for content in ([image], "word " * 270_000, "word " * 280_000):
        yield "chat/completions", {"model": GPT, "messages": [user(content)]}
    for ttl in ("30m", "12h", "12h"):
        body = {"model": GPT, "messages": [user(LONG + ttl), user("Hello!")]}
        yield "chat/completions", body | {"prompt_cache_options": {"ttl": ttl}}


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    return tmp_path_factory.mktemp("reselling")


@pytest.fixture(scope="module")
def origin():
    return f"http://{free_addresses(1)[0]}"


@pytest.fixture(scope="module")
def clock():
    with earlier_clock(600) as behind_ns:
        yield behind_ns


@pytest.fixture(scope="module")
def seller(home, origin, clock):  # noqa: ARG001 - the shop must start under it
    with (
        running_vendor(key="", models={"own": "completion"}) as own,
        running_shop(home, own.url, *PRICE, "--listen", origin.removeprefix("http://")) as (
            _,
            link,
        ),
        chromium() as browser,
    ):
        (home / "shop/keys").rename(home / "offline")
        yield log_in(browser, link)


def new_customer(seller, origin, name, credit):
    seller.goto(f"{origin}/console/customers?lang=en")
    seller.locator("details").first.evaluate("each => each.open = true")
    submit(seller, "Add customer", name=name)
    headers = {"x-api-key": seller.locator("pre").first.inner_text()}
    submit(seller, "Add credit", amount=credit)
    return httpx.Client(base_url=f"{origin}/v1", headers=headers, trust_env=False, timeout=120)


def check_in_both_languages(page, origin, path, *texts):
    for language in ("zh-CN", "en"):
        page.goto(f"{origin}/console/{path}?lang={language}")
        assert all(each in page.locator("main").inner_text() for each in texts)
        check_layout(page, f"{path}-{language}")


def test_a_routers_real_costs_are_listed_and_ordinary_calls_hold_little(seller, origin, home):
    def call(model):
        reply = customer.post("chat/completions", json={"model": model, "messages": [user("Hi!")]})
        assert reply.is_success, reply.text
        return reply.json()["usage"]["cost"]

    def open_model(model):
        seller.goto(f"{origin}/console/own-prices")
        click(seller, "link", model)

    with running_vendor(OpenRouter) as router, new_customer(seller, origin, "ann", "5") as customer:
        notes = "its cheapest", "per search", "about 0.123 USD"
        resell(seller, origin, "en", router, [ROUTED, SEARCHING, LONG_OUTPUT], *notes)
        eventually(lambda: LONG_OUTPUT in customer.get("models").text)
        with ThreadPoolExecutor(6) as pool:
            assert [*pool.map(call, [LONG_OUTPUT] * 6)] == [0.009922] * 6
        assert {*map(call, [ROUTED] * 4 + [SEARCHING] * 4)} == {0.000352}
        with (
            cured(home / "shop/gateway", ProblemKind.CALLS_BELOW_COST, "earned 73 percent"),
            cured(home / "shop/gateway", ProblemKind.CALLS_BELOW_COST, "earned 7 percent"),
        ):
            check_in_both_languages(seller, origin, "overview", ROUTED, SEARCHING)
            assert f"{LONG_OUTPUT} is sold" not in seller.locator("main").inner_text()
            with seller.expect_navigation():
                seller.locator("li", has_text=ROUTED).get_by_text("Mark as done").click()
            open_model(SEARCHING)
            seller.get_by_text("More prices").click()
            submit(seller, "Save", request="5500")
            submit(seller, "Change the prices")

        open_model(LONG_OUTPUT)
        submit(seller, "Save token limits", default_output="")
        check_in_both_languages(seller, origin, "own-prices", LONG_OUTPUT)
        assert "Large holds" in seller.locator("tr", has_text=LONG_OUTPUT).inner_text()
        open_model(LONG_OUTPUT)
        assert "4.23 USD" in seller.locator("main").inner_text()
        check_layout(seller, "model")
        submit(seller, "Set the default to auto")
        assert "about 0.136 USD" in seller.locator("main").inner_text()


def test_each_call_earns_the_vendors_bill_plus_the_markup(seller, origin, clock):
    with (
        running_vendor(Anthropic) as anthropic,
        running_vendor(OpenAi) as openai,
        new_customer(seller, origin, "acme", "100") as customer,
    ):
        resell(seller, origin, "en", anthropic, [CLAUDE], LITELLM_DATE)
        resell(seller, origin, "zh-CN", openai, [GPT, CODEX], LITELLM_DATE)
        skip_notice(clock, customer, GPT)

        for vendor, calls in ((anthropic, anthropic_calls()), (openai, openai_calls())):
            for path, body in calls:
                reply = customer.post(path, json=body)
                assert reply.is_success, reply.text
                earned = Decimal(reply.json()["tallystick"]["cost"].split()[0])
                assert earned == vendor.bill.pop() * Decimal("1.1")
        assert anthropic.bill == openai.bill == []
        eventually(lambda: "272,000" in httpx.get(f"{origin}/console/prices", trust_env=False).text)
        check_in_both_languages(seller, origin, "prices", "272,000")
