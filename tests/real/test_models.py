"""A seller adds, prices and removes models in Chromium, while the shop's keys are offline.

With the variable SCREENSHOTS, it saves each page in that folder. LANGUAGE can then be zh-CN.
"""

import os
from pathlib import Path

import httpx
import pytest
from tests.apps.console.browsing import steps
from tests.apps.gateway.conftest import HELLO
from tests.apps.gateway.fake_vendor import KEY, running_vendor
from tests.browser.tour import DESKTOP, PHONE, chromium, click, log_in, submit
from tests.cluster.shop_guide import PRICE, invoke, running_shop
from tests.real.llama import wait_for

from tallystick_cluster.layout import free_addresses
from tallystick_console.web.text import translations

pytestmark = [pytest.mark.real, pytest.mark.timeout(900), pytest.mark.extended]
SCREENSHOTS = os.environ.get("SCREENSHOTS")
LANGUAGE = "zh-CN" if SCREENSHOTS and os.environ.get("LANGUAGE") == "zh-CN" else "en"
_ = translations(LANGUAGE).gettext


def check_layout(page, name):
    for size in (PHONE, DESKTOP):
        page.set_viewport_size(size)
        assert page.evaluate("document.documentElement.scrollWidth") <= size["width"], name
        if SCREENSHOTS:
            file = Path(SCREENSHOTS, f"{name}-{LANGUAGE}-{size['width']}.png")
            page.screenshot(path=file, full_page=True)
    assert KEY not in page.content()


def press(page, model, button, **fields):
    click(page, "link", _("Your models"))
    click(page, "link", model)
    for name, value in fields.items():
        page.locator(f"[name={name}]").fill(value)
    click(page, "button", _(button))


def sell(page, url, key, model, **fields):
    click(page, "link", _("Your models"))
    click(page, "link", _("Add models"))
    check_layout(page, "servers")
    submit(page, _("Add server"), address=url, api_key=key)
    page.get_by_label(model).check()
    check_layout(page, "server")
    submit(page, _("Set prices"))
    assert page.get_by_label(_("Output"), exact=True).is_visible() == ("output" in fields)
    check_layout(page, "new-models")
    submit(page, _("Start selling"), **{f"{name}-0": value for name, value in fields.items()})
    press(page, fields["name"], "Test call")
    assert url in page.locator(".alert.good").inner_text()


class Customer:
    def __init__(self, origin, seller):
        seller.goto(f"{origin}/console/customers")
        seller.locator("details").first.evaluate("each => each.open = true")
        submit(seller, "Add customer", name="acme")
        self.origin, self.key = origin, seller.locator("pre").first.inner_text()
        submit(seller, "Add credit", amount="10")

    def call(self, model):
        path, body = "chat/completions", {"messages": HELLO, "max_tokens": 4}
        if model == "mini":
            path, body = "embeddings", {"input": "Hello!"}
        options = {"headers": {"x-api-key": self.key}, "trust_env": False, "timeout": 120}
        return httpx.post(f"{self.origin}/v1/{path}", json=body | {"model": model}, **options)

    def wait_for_prices(self, model, input_price, output_price=0):
        def is_charged():
            if not (response := self.call(model)).is_success:
                return False
            usage = response.json()["usage"]
            cost = usage["prompt_tokens"] * input_price
            cost += usage.get("completion_tokens", 0) * output_price
            return steps(response.headers["x-tallystick-cost"]) == cost * 1_000 > 0

        wait_for(is_charged, f"the prices of {model}")

    def wait_for_removal(self, model):
        wait_for(lambda: self.call(model).status_code == 404, f"the removal of {model}")


def test_models_need_no_terminal_and_no_offline_key(llama, embedding_server, tmp_path):
    (listen,) = free_addresses(1)
    with (
        running_vendor(key="", models={"first": "completion"}) as first,
        running_vendor() as vendor,
    ):
        with (
            running_shop(tmp_path, first.url, *PRICE, "--listen", listen) as started,
            chromium() as browser,
        ):
            (tmp_path / "shop/keys").rename(tmp_path / "offline")
            seller = log_in(browser, started[1])
            seller.on("dialog", lambda dialog: dialog.accept())
            customer = Customer(f"http://{listen}", seller)
            seller.goto(f"http://{listen}/console/own-prices?lang={LANGUAGE}")
            sell(seller, llama.url, "", "smol", name="smol", input="1", output="2")
            sell(seller, embedding_server.url, "", "smol", name="mini", input="5")
            sell(seller, vendor.url, KEY, "large", name="large", input="3", output="15")
            check_layout(seller, "models")
            for model, *prices in (("smol", 1, 2), ("mini", 5), ("large", 3, 15)):
                customer.wait_for_prices(model, *prices)

            press(seller, "smol", "Save", output="20")
            check_layout(seller, "confirmation")
            submit(seller, _("Change the prices"))
            customer.wait_for_prices("smol", 1, 20)
            for model, button in (("first", "Remove"), ("mini", "Pause")):
                press(seller, model, button)
                customer.wait_for_removal(model)
            press(seller, "mini", "Resume")

        with running_shop(tmp_path):
            for model, *prices in (("smol", 1, 20), ("mini", 5), ("large", 3, 15)):
                customer.wait_for_prices(model, *prices)
            assert customer.call("first").status_code == 404
            number = customer.call("large").json()["tallystick"]["receipt"]
            receipt = invoke(tmp_path / "shop", "receipt", "gateway.USD", str(number))[1]
            assert "large: 7 input at 3.00 USD" in receipt, receipt
