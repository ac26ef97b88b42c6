"""A seller resells two vendors' models with only a key and a markup, and never at a loss.

With the variable SCREENSHOTS, it saves the pages in that folder.
"""

import os
from decimal import Decimal
from pathlib import Path

import httpx
import pytest
from tests.browser.tour import DESKTOP, PHONE, chromium, log_in, submit
from tests.cluster.shop_guide import running_shop
from tests.console.conftest import eventually
from tests.gateway.billing_vendors import CLAUDE, CODEX, GPT, Anthropic, OpenAi
from tests.gateway.fake_vendor import KEY, running_vendor

from tallystick.prices.data import LITELLM_DATE
from tallystick_cluster.layout import free_addresses
from tallystick_console.web.text import translations

pytestmark = [pytest.mark.browser, pytest.mark.timeout(900)]
PNG, LONG = "iVBORw0KGgo=", "word " * 40_000


def check_layout(page, name):
    for size in (PHONE, DESKTOP):
        page.set_viewport_size(size)
        assert page.evaluate("document.documentElement.scrollWidth") <= size["width"], name
        if folder := os.environ.get("SCREENSHOTS"):
            page.screenshot(path=Path(folder, f"{name}-{size['width']}.png"), full_page=True)


def resell(page, origin, language, vendor, models):
    _ = translations(language).gettext
    page.goto(f"{origin}/console/servers?lang={language}")
    submit(page, _("Add server"), address=vendor.url, api_key=KEY)
    for model in models:
        page.get_by_label(model).check()
    submit(page, _("Set prices"))
    assert LITELLM_DATE in page.locator("main").inner_text()
    submit(page, _("Show my prices"), markup="10")
    check_layout(page, f"resell-{language}")
    submit(page, _("Start selling"))
    assert not page.locator(".alert.bad").count()
    check_layout(page, f"resold-{language}")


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
    for content in ([image], "word " * 270_000):
        yield "chat/completions", {"model": GPT, "messages": [user(content)]}
    for ttl in ("30m", "12h", "12h"):
        body = {"model": GPT, "messages": [user(LONG + ttl), user("Hello!")]}
        yield "chat/completions", body | {"prompt_cache_options": {"ttl": ttl}}


def test_each_call_earns_the_vendors_bill_plus_the_markup(tmp_path):
    (listen,) = free_addresses(1)
    origin = f"http://{listen}"
    with (
        running_vendor(key="", models={"own": "completion"}) as own,
        running_vendor(Anthropic) as anthropic,
        running_vendor(OpenAi) as openai,
        running_shop(tmp_path, own.url, "--listen", listen) as (_, link),
        chromium() as browser,
        httpx.Client(base_url=f"{origin}/v1", trust_env=False, timeout=120) as customer,
    ):
        (tmp_path / "shop/keys").rename(tmp_path / "offline")
        seller = log_in(browser, link)
        seller.goto(f"{origin}/console/customers")
        seller.locator("details").first.evaluate("each => each.open = true")
        submit(seller, "Add customer", name="acme")
        customer.headers["x-api-key"] = seller.locator("pre").first.inner_text()
        submit(seller, "Add credit", amount="100")
        resell(seller, origin, "en", anthropic, [CLAUDE])
        resell(seller, origin, "zh-CN", openai, [GPT, CODEX])
        eventually(lambda: GPT in customer.get("models").text)
        assert customer.get(f"models/{GPT}").json()["context_length"] == 272_000

        for vendor, calls in ((anthropic, anthropic_calls()), (openai, openai_calls())):
            for path, body in calls:
                reply = customer.post(path, json=body)
                assert reply.is_success, reply.text
                earned = Decimal(reply.json()["tallystick"]["cost"].split()[0])
                assert earned == vendor.bill.pop() * Decimal("1.1")
        for word in ("word ", "a ", "字"):
            body = {"model": GPT, "messages": [user(word * 272_001)]}
            reply = customer.post("chat/completions", json=body)
            assert reply.json()["error"]["code"] == "context_length_exceeded"
        assert anthropic.bill == openai.bill == []
