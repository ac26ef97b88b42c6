"""The console of `tallystick dev` in Chromium."""

import re
import subprocess

import pytest
from openai import OpenAI
from tests.apps.console.browsing import exact_steps, steps
from tests.apps.gateway.processes import TALLYSTICK
from tests.browser.tour import chromium, click, every_page, log_in, new_page, submit, variants

from tallystick_cluster.testing import running
from tallystick_gateway import ApiKeys

pytestmark = [pytest.mark.browser, pytest.mark.timeout(900)]
# Finds amounts that are split across lines, and amounts and badges that stick out of their box.
MISPLACED = """() => {
    const right = each => each.getBoundingClientRect().right;
    const isSplit = each => {
        const text = document.createRange();
        text.selectNodeContents(each);
        const boxes = [...text.getClientRects()].filter(box => box.width);
        return boxes.some(box => box.top >= boxes[0].bottom - 1);
    };
    const isClipped = each => right(each) > right(each.closest(".scroll, .card, main")) + 1;
    const all = selector => [...document.querySelectorAll(selector)];
    const found = [...all("data").filter(isSplit), ...all("data, .badge").filter(isClipped)];
    return found.map(each => each.innerText);
}"""


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    with running(tmp_path_factory.mktemp("dev") / "ledger") as dev:
        yield dev


def misplaced(page):
    page.evaluate("new Promise(requestAnimationFrame)")  # tables adapt to a new width
    return page.evaluate(MISPLACED)


def with_key(browser, dev, key):
    page = new_page(browser)
    page.goto(dev.console_url)
    page.get_by_role("link", name="Log in").click()
    page.get_by_label("API key or login link").fill(key)
    page.keyboard.press("Enter")
    page.wait_for_url("**/account")
    return page


def available(page) -> int:
    click(page, "link", "Overview")
    return exact_steps(page.locator(".tiles > div", has_text="Available").inner_text())


def test_console_works_from_first_login_to_refund(browser, dev, tmp_path):
    page, errors = with_key(browser, dev, dev.api_key), []
    page.on("console", lambda message: errors.append(message.text))
    page.on("pageerror", errors.append)
    start = available(page)

    click(page, "link", "Top up")
    page.get_by_label("Redemption code").fill(f" {dev.redemption_code.lower()} ")
    click(page, "button", "Redeem")
    assert available(page) == start + 10 * 10**9

    click(page, "link", "API keys")
    page.get_by_label("Name").fill("测试 laptop")
    page.get_by_role("button", name="Create key").dblclick()
    key = page.locator("pre", has_text="sk-tally-").inner_text()
    response = OpenAI(base_url=dev.base_url, api_key=key).chat.completions.create(
        model=dev.model, messages=[{"role": "user", "content": "Hello!"}]
    )
    cost, number = steps(response.tallystick["cost"]), response.tallystick["receipt"]
    assert available(page) == start + 10 * 10**9 - cost

    while not page.locator(f"a[href$='/calls/{number}']").count():
        click(page, "link", "Calls")
    cells = page.locator("tbody tr").first.locator("td").all_inner_texts()
    assert (cells[2], steps(cells[-1])) == ("测试 laptop", cost)
    page.locator("tbody a").first.click()
    for name in ("Download receipt", "genesis.bin"):
        with page.expect_download() as download:
            page.get_by_role("link", name=name).click()
        download.value.save_as(tmp_path / download.value.suggested_filename)
    # As the page shows it, in a directory without a profile, and so without any node's address.
    verify = [TALLYSTICK, *page.locator("pre", has_text="verify").inner_text().split()[1:]]
    subprocess.run(verify, cwd=tmp_path, check=True)
    receipt = tmp_path / f"{number}.tlog-proof"
    receipt.write_text(re.sub(r"index \d+", "index 1", receipt.read_text()))
    assert subprocess.run(verify, cwd=tmp_path, check=False).returncode != 0

    page.get_by_label("Reason").select_option(label="Wrong token count")
    click(page, "button", "Open a dispute")
    seller = log_in(browser, dev.login_links["seller"])
    click(seller, "link", "Disputes")
    assert "Wrong token count" in seller.locator("tbody").inner_text()
    click(seller, "link", f"Call {number}")
    seller.get_by_role("button", name="Accept and refund").dblclick()
    seller.get_by_text("The refund is paid.").wait_for()

    click(seller, "link", "acme")
    # The widest row is an estimated call with nine decimals.
    seller.locator(".time a").first.evaluate(
        """each => each.insertAdjacentHTML("afterend", ' <span class="badge">Estimated</span>')"""
    )
    for width in (1_366, 1_000, 390):
        seller.set_viewport_size({"width": width, "height": 860})
        assert misplaced(seller) == []
    click(seller, "link", f"\N{SINGLE LEFT-POINTING ANGLE QUOTATION MARK} Call {number}")

    page.reload()
    assert page.get_by_text("Accepted").is_visible()
    assert available(page) == start + 10 * 10**9
    assert errors == []  # such as a violation of the content security policy


@pytest.mark.extended
@pytest.mark.parametrize("count", [4, 20])
def test_one_code_redeemed_from_many_browsers_at_once_credits_once(browser, dev, count):
    gateway = ["--dir", dev.directory / "gateway"]
    link = subprocess.check_output([TALLYSTICK, "console", "link", "seller", *gateway], text=True)
    seller = log_in(browser, link.strip())
    click(seller, "link", "Top-ups and codes")
    seller.get_by_label("Value of each").fill("7")
    click(seller, "button", "Create codes")
    code = seller.locator("pre").first.inner_text()
    add = [TALLYSTICK, "gateway", "add-customer", f"rival-{count}", "--daily", "1 USD", *gateway]
    added = subprocess.check_output(
        [*add, "-p", dev.directory], cwd=dev.directory.parent, text=True
    )
    keys = [dev.api_key, re.search("sk-tally-[0-9a-f]+", added)[0]] * (count // 2)
    pages = [new_page(browser) for _ in keys]
    for page, key in zip(pages, keys, strict=True):
        same_origin = {"sec-fetch-site": "same-origin"}
        page.request.post(f"{dev.console_url}login", form={"secret": key}, headers=same_origin)
        page.goto(f"{dev.console_url}top-up")
        page.get_by_label("Redemption code").fill(code)
    before = sum(exact_steps(each.locator(".tiles").inner_text()) for each in pages[:2])
    at_ms = pages[0].evaluate("Date.now()") + 5_000
    submit = "() => document.querySelector('main form').submit()"
    for page in pages:
        page.evaluate(f"at => void setTimeout({submit}, at - Date.now())", at_ms)
    outcomes = [page.locator(".alert").inner_text() for page in pages]
    assert sum("the money is in your account" in each for each in outcomes) == 1
    assert sum("You have already redeemed" in each for each in outcomes) == count // 2 - 1
    assert sum("has already been redeemed" in each for each in outcomes) == count // 2
    assert available(pages[0]) + available(pages[1]) == before + 7 * 10**9
    for page in pages:
        page.context.close()


@pytest.mark.extended
def test_pages_are_accessible_and_fit_a_phone_screen(browser, tmp_path):
    from axe_playwright_python.sync_playwright import Axe  # noqa: PLC0415 - `make test` lacks it

    axe, findings, names = Axe(), [], set()
    with running(tmp_path / "ledger", "--sample-traffic") as dev:
        for name, page in every_page(browser, dev):
            names.add(name)
            if name == "auditor-usage":  # each provider has its own IDs for the same meters
                assert page.locator("th").all_inner_texts()[2:] == ["input", "output"]
            for variant in variants(page):
                if page.evaluate("document.documentElement.scrollWidth > innerWidth"):
                    findings.append((name, variant, "overflow"))
                findings += [(name, variant, text) for text in misplaced(page)]
                if variant in {"zh-CN-phone", "en-desktop"}:  # dark and light
                    violations = axe.run(page).response["violations"]
                    findings += [
                        (name, variant, x["id"], x["nodes"][0]["html"]) for x in violations
                    ]
            for width in (700, 1_000):  # English text is the longer
                page.set_viewport_size({"width": width, "height": 860})
                findings += [(name, width, text) for text in misplaced(page)]
    assert findings == []
    assert names >= {"customer-call", "lead-member", "operator-health", "auditor-subsidies"}


@pytest.mark.extended
def test_a_customers_forms_open_on_demand_without_javascript(browser, dev):
    page = browser.new_context(java_script_enabled=False, locale="en-US").new_page()
    command = [TALLYSTICK, "console", "link", "seller", "--dir", dev.directory / "gateway"]
    link = re.search(r"http\S+", subprocess.check_output(command, text=True))[0]
    page.goto(f"{dev.console_url}login")
    submit(page, "Log in", secret=link)
    page.goto(f"{dev.console_url}customers")
    click(page, "link", "acme")
    assert not page.locator("main input:visible").count()
    page.locator("summary", has_text="Add credit").click()
    page.get_by_label("Amount, USD").first.fill("many")
    click(page, "button", "Add credit")
    assert page.locator("input[name=amount]:visible").input_value() == "many"
    assert page.locator("details[open]").count() == 1
    submit(page, "Add credit", amount="2")
    assert "2.00 USD" in page.get_by_role("group", name="Recent top-ups").inner_text()


def test_rotating_a_key_revokes_its_child_unless_the_box_is_unticked(browser, dev):
    keys = ApiKeys(dev.directory / "gateway")
    secret = keys.make("rotated", keys.payer(dev.api_key)[1])
    child = keys.make_child(keys.get("rotated"), "laptop")
    page = with_key(browser, dev, secret)
    page.on("dialog", lambda dialog: dialog.accept())
    click(page, "link", "API keys")
    page.get_by_label("also end the keys that were shown to it").uncheck()
    click(page, "button", "Rotate")
    assert keys.payer(secret) is None
    assert keys.payer(child)
    click(page, "button", "Rotate")
    assert keys.payer(child) is None
