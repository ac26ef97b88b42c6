"""A seller's first week in Chromium, after `tallystick shop` in front of llama-server."""

import csv
import re
import time

import httpx
import pytest
from tests.apps.console.browsing import exact_steps, steps, text
from tests.browser.tour import chromium, click, log_in, new_page, submit
from tests.cluster.shop_guide import run, running_shop
from tests.real import identity_provider as idp
from tests.real.llama import wait_for

from tallystick_cluster.layout import free_addresses
from tallystick_gateway.limits import REFUSAL_CACHE_S

pytestmark = [pytest.mark.real, pytest.mark.timeout(900), pytest.mark.extended]
OIDC = """
[console.oidc]
issuer = "{issuer}"
client_id = "{client}"
teams.research = {{ leads = ["leads"] }}
"""
MEMBERS = [("Email", "Name", "Monthly")]
MEMBERS += [(f"m{n}@example.com", f"成员 {n}", "0.01" if n == 7 else "5") for n in range(20)]


def secret(page):
    return page.locator("pre").first.inner_text()


def tile(page, name):
    return text(page.locator(f"dt:text-is('{name}') + dd").first.inner_html())


def open_customer(seller, name):
    click(seller, "link", "Customers")
    click(seller, "link", name)


class ChatCaller:
    def __init__(self, origin):
        self.origin = origin

    def call(self, key, model="smol"):
        body = {"model": model, "max_tokens": 8, "messages": [{"role": "user", "content": "Hi"}]}
        url, headers = f"{self.origin}/v1/chat/completions", {"x-api-key": key}
        response = httpx.post(url, json=body, headers=headers, trust_env=False, timeout=120)
        if response.status_code == 402:  # the gateway repeats it for this long, even after a top-up
            time.sleep(REFUSAL_CACHE_S)
        return response

    def cost(self, key):
        response = self.call(key)
        assert response.status_code == 200, response.text
        return steps(response.headers["x-tallystick-cost"])


def stranger_signs_up(shop, seller, page):
    click(seller, "link", "Top-ups and codes")
    submit(seller, "Create codes", amount="10")
    code = secret(seller)
    click(seller, "link", "Sign-up")
    seller.get_by_label("Anybody with an invitation").check()
    submit(seller, "Save")
    submit(seller, "Create invitation")
    page.goto(secret(seller))
    submit(page, "Sign up", name="市场部", contact="desk@example.com")
    key = secret(page)
    assert shop.call(key).status_code == 402
    click(page, "link", "Continue")
    click(page, "link", "Top up")
    submit(page, "Redeem", code=code)
    cost = shop.cost(key)
    click(page, "link", "Overview")
    available = page.locator(".tiles > div", has_text="Available").inner_text()
    assert exact_steps(available) == 10 * 10**9 - cost
    return key


def lead_runs_a_team(shop, seller, lead, folder):
    click(seller, "link", "Customers")
    seller.get_by_text("Add a customer").click()
    submit(seller, "Add customer", name="research", monthly="100")
    open_customer(seller, "research")
    submit(seller, "Add credit", amount="50")

    lead.goto(f"{shop.origin}/console/login")
    click(lead, "link", "Log in with SSO")
    submit(lead, "Sign in", login="lee")
    click(lead, "link", "Team")
    with (file := folder / "members.csv").open("w", encoding="utf-16", newline="") as text:
        csv.writer(text, delimiter=";").writerows(MEMBERS)
    lead.get_by_label("CSV file").set_input_files(file)
    wait_for(lead.locator("[name=file]").input_value, "the file")
    submit(lead, "Import")
    assert lead.get_by_text("Members added: 20.").is_visible()
    assert "sk-tally-" not in lead.content()
    keys = {}
    lead.on("dialog", lambda dialog: dialog.accept())
    for number in (7, 8):
        click(lead, "link", "Team")
        click(lead, "link", f"成员 {number}")
        submit(lead, "Rotate")
        keys[f"m{number}@example.com"] = secret(lead)

    key, spent = keys["m7@example.com"], 0
    while (response := shop.call(key)).status_code == 200:
        spent += steps(response.headers["x-tallystick-cost"])
        assert spent <= 10**7
    assert (response.status_code, "monthly" in response.text, spent > 0) == (402, True, True)
    other = shop.cost(keys["m8@example.com"])

    click(lead, "link", "Team")
    click(lead, "link", "成员 7")
    assert steps(lead.locator(".heading data").first.get_attribute("title")) == spent
    submit(lead, "Save", monthly="1")
    total = spent + other + shop.cost(key)

    click(lead, "link", "Statement")
    usage = lead.locator(".sum", has_text="Total net usage")
    wait_for(lambda: lead.reload() and exact_steps(usage.inner_text()) == total, "the last charge")
    lead.evaluate("window.print = () => (window.isPrinted = true); 0")
    lead.get_by_role("button", name="Print").click()
    assert lead.evaluate("window.isPrinted")
    lead.emulate_media(media="print")
    assert (lead.locator("header").is_visible(), lead.get_by_text("成员 7").count()) == (False, 1)
    assert len(re.findall(rb"/Type /Page\b", lead.pdf(path=folder / "statement.pdf"))) == 1


def seller_helps_and_closes(shop, seller, leaked):
    open_customer(seller, "市场部")
    before = steps(tile(seller, "Available"))
    submit(seller, "New key")
    key = secret(seller)
    wait_for(lambda: shop.call(leaked, "none").status_code == 401, "the revocation")
    cost = shop.cost(key)
    open_customer(seller, "市场部")
    submit(seller, "Return unused credit", amount="4")
    assert steps(tile(seller, "Available")) == before - cost - 4 * 10**9
    name = seller.locator("dt:text-is('Name') + dd").inner_text()
    submit(seller, "Close customer", name=name)
    assert seller.get_by_text("Closed", exact=True).is_visible()
    wait_for(lambda: shop.call(key, "none").status_code == 401, "the closure")
    click(seller, "link", "Audit log")
    for action in ("key.rotated", "customer.closed"):
        assert "市场部" in seller.locator("tr", has_text=action).first.inner_text()


def seller_changes_prices_and_accepts_a_provider(seller, llama, folder):
    click(seller, "link", "Your models")
    click(seller, "link", "smol")
    submit(seller, "Save", output="250")
    click(seller, "link", "Providers")
    seller.get_by_label("Name", exact=True).fill("lab")
    with seller.expect_download() as download:
        seller.get_by_role("button", name="Download the invitation").click()
    download.value.save_as(folder / "lab/invitation.json")
    offer = "--upstream", llama.url, "--model", "other", "--price", "input=1,output=1"
    joined = run(folder / "lab", "gateway", "join", "invitation.json", *offer)
    assert joined.returncode == 0, joined.stderr
    seller.locator("[type=file]").set_input_files(folder / "lab/lab.provider.json")
    wait_for(seller.locator("textarea").input_value, "the file")
    submit(seller, "Show the offer")
    submit(seller, "Accept this offer")
    submit(seller, "Pause")
    assert seller.get_by_text("Paused", exact=True).is_visible()
    click(seller, "link", "Models and prices")
    assert "250" in seller.locator("tr", has_text="smol").inner_text()


def test_a_seller_a_stranger_and_a_team_need_no_terminal(llama, tmp_path, monkeypatch):
    (listen,), issuer = free_addresses(1), idp.new_issuer()
    shop = ChatCaller(f"http://{listen}")
    with running_shop(tmp_path, llama.url, "--listen", listen, "--price", "input=50,output=200"):
        pass
    with (tmp_path / "shop/gateway/gateway.toml").open("a") as settings:
        settings.write(OIDC.format(issuer=issuer, client=idp.CLIENT_ID))
    monkeypatch.setenv(idp.SECRET_VARIABLE, idp.SECRET)
    with (
        idp.identity_provider(issuer, idp.user("lee", "leads"), shop.origin),
        running_shop(tmp_path) as (_, link),
        chromium() as browser,
    ):
        seller = log_in(browser, link)
        seller.on("dialog", lambda dialog: dialog.accept())
        key = stranger_signs_up(shop, seller, new_page(browser))
        lead_runs_a_team(shop, seller, new_page(browser), tmp_path)
        seller_helps_and_closes(shop, seller, key)
        seller_changes_prices_and_accepts_a_provider(seller, llama, tmp_path)
