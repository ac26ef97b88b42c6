"""Starts Chromium and both consoles, and opens every page."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from tests.apps.gateway.processes import TALLYSTICK

from tallystick_cluster.testing import DevLedger
from tallystick_console.pages import ALL_PAGES

DESKTOP, PHONE = {"width": 1280, "height": 860}, {"width": 390, "height": 844}
# Chromium must not contact its maker's services, or resolve any name.
_FLAGS = (
    "--disable-background-networking",
    "--disable-component-update",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
    "--no-proxy-server",
)


@contextmanager
def chromium() -> Iterator[Any]:
    from playwright.sync_api import sync_playwright  # noqa: PLC0415 - `make test` does not have it

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=_FLAGS)
        yield browser
        browser.close()


@contextmanager
def auditors_link(dev: DevLedger) -> Iterator[str]:
    command = [TALLYSTICK, "console", "audit", "-k", "operator.audit", "-p", dev.directory]
    command += ["--listen", "127.0.0.1:0", "--dir", dev.directory / "audit"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline().split()[-1]
        finally:
            process.terminate()


def new_page(browser: Any) -> Any:
    """Returns the page of a new browser profile."""
    page = browser.new_context(viewport=DESKTOP, locale="en-US").new_page()
    page.set_default_timeout(120_000)
    return page


def click(page: Any, role: str, name: str) -> None:
    """Follows a link or a button. For a seller's tab in another group, opens that group first."""
    group = next((each.group for each in ALL_PAGES if each.menu == name), None)
    if role == "link" and group and not page.get_by_role(role, name=name, exact=True).count():
        with page.expect_navigation():
            page.locator(".groups").get_by_role("link", name=group).click()
    with page.expect_navigation():
        page.get_by_role(role, name=name, exact=True).first.click()


def submit(page: Any, button: str, within: Any = None, **fields: str) -> None:
    """Fills in and sends the first form with this button, which must succeed."""
    named = page.get_by_role("button", name=button, exact=True, include_hidden=True)
    form = (within or page).locator("form", has=named).first
    if not form.is_visible():  # it opens on demand
        page.locator("details", has=named).last.locator("summary").first.click()
    for name, value in fields.items():
        form.locator(f"[name={name}]").fill(value)
    with page.expect_navigation():
        form.locator(named).click()
    assert not (errors := page.get_by_role("alert").all_inner_texts()), errors


def log_in(browser: Any, link: str) -> Any:
    """Returns the page of a new browser profile that has followed a login link."""
    page = new_page(browser)
    page.goto(link)
    with page.expect_navigation():
        page.keyboard.press("Enter")  # the button has the focus
    return page


def check_layout(page, name):
    """Checks that a page fits both widths, and saves it in the folder SCREENSHOTS, if set."""
    for size in (PHONE, DESKTOP):
        page.set_viewport_size(size)
        assert page.evaluate("document.documentElement.scrollWidth") <= size["width"], name
        if folder := os.environ.get("SCREENSHOTS"):
            page.screenshot(path=Path(folder, f"{name}-{size['width']}.png"), full_page=True)


def every_page(browser: Any, dev: DevLedger) -> Iterator[tuple[str, Any]]:
    """Yields each page that a role's menu has, and those that have no menu entry, by name."""
    page = browser.new_context(viewport=DESKTOP).new_page()
    for path in ("prices", "login", "link#" + "0" * 64, "missing"):
        page.goto(dev.console_url + path)
        yield f"public-{path.partition('#')[0]}", page
    month_ago = datetime.now(UTC).date() - timedelta(30)  # a new month may have no calls yet
    with auditors_link(dev) as audit:
        for role, link in (*dev.login_links.items(), ("auditor", audit)):
            page = log_in(browser, link)
            for url in (each for each in _menu(page) if not each.endswith("/prices")):
                name = url.rpartition("/")[2]
                period = f"&from={month_ago}" if name == "calls" else ""
                for _ in range(100):
                    will_reload = "refresh" in page.goto(f"{url}?lang=en{period}").headers
                    if not (will_reload or page.get_by_text("Catching up").count()):
                        break
                yield f"{role}-{name}", page
                if page.get_by_role("link", name="By month").count():
                    click(page, "link", "By month")
                    yield f"{role}-{name}-month", page
                if name == "own-prices":
                    page.locator("tbody a").first.click()
                    page.wait_for_url("**model=*")
                    yield "seller-model", page
                if (role, name) in {("customer", "calls"), ("seller", "disputes")}:
                    page.locator("tbody a").first.click()
                    page.wait_for_url("**/calls/*")
                    yield f"{role}-call", page
            if role == "seller":
                yield from _pages_of_a_team(browser, dev, page)
            page.context.close()


def _menu(page: Any) -> list[str]:
    def links(selector: str) -> list[str]:
        return page.eval_on_selector_all(selector, "all => all.map(each => each.href)")

    urls = links("header nav a")
    for group in links(".groups a"):
        page.goto(group)
        urls += links("header nav a")
    return [*dict.fromkeys(urls)]


def _pages_of_a_team(browser: Any, dev: DevLedger, seller: Any) -> Iterator[tuple[str, Any]]:
    seller.goto(f"{dev.console_url}invitations")
    seller.get_by_label("Anybody with an invitation").check()
    submit(seller, "Save")
    submit(seller, "Create invitation", note="市场部")
    lead = new_page(browser)
    lead.goto(f"{dev.console_url}sign-up")
    yield "public-sign-up", lead
    lead.goto(seller.locator("pre").first.inner_text())
    submit(lead, "Sign up", name="市场部", contact="desk@example.com")
    click(seller, "link", "Customers")
    click(seller, "link", "市场部")
    submit(seller, "Add credit", amount="50")
    submit(seller, "Save limit", monthly="40")
    lead.goto(f"{dev.console_url}team")
    members = "email,name,monthly\na@example.com,成员 A,0.002\nb@example.com,Member B,5"
    submit(lead, "Import", table=members)
    for key in re.findall("sk-tally-[0-9a-f]+", lead.locator("pre").first.inner_text()):
        for model in (*[dev.model] * 20, "missing"):
            body = {"model": model, "messages": [{"role": "user", "content": "Hello!"}]}
            url, headers = f"{dev.base_url}/chat/completions", {"x-api-key": key}
            lead.request.post(url, data=body, headers=headers)
    seller.reload()
    yield "seller-customer", seller
    click(seller, "link", "API keys")
    yield "seller-keys", seller
    for path in ("team", "account", "keys", "requests", "statement"):
        lead.goto(dev.console_url + path)
        yield f"lead-{path}", lead
    click(lead, "link", "Team")
    click(lead, "link", "成员 A")
    yield "lead-member", lead
    lead.context.close()


def variants(page: Any) -> Iterator[str]:
    """Shows a page in both languages, both color schemes and both widths, and names each."""
    for language, scheme, size in (
        ("zh-CN", "dark", PHONE),
        ("zh-CN", "dark", DESKTOP),
        ("en", "light", PHONE),
        ("en", "light", DESKTOP),
    ):
        if page.get_attribute("html", "lang") != language:
            with page.expect_navigation():
                page.click(f"a[hreflang={language}]")
        page.set_viewport_size(size)
        page.emulate_media(color_scheme=scheme)
        yield f"{language}-{'phone' if size is PHONE else 'desktop'}"
