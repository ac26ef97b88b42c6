"""Starts Chromium and both consoles, and opens every page."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.gateway.processes import TALLYSTICK

from tallystick_cluster.testing import DevLedger

DESKTOP, PHONE = {"width": 1280, "height": 860}, {"width": 390, "height": 844}
# Chromium must not contact its maker's services, or resolve any name.
_FLAGS = (
    "--disable-background-networking",
    "--disable-component-update",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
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


def log_in(browser: Any, link: str, **options: object) -> Any:
    """Returns the page of a new browser profile that has followed a login link."""
    page = browser.new_context(**{"viewport": DESKTOP, "locale": "en-US"} | options).new_page()
    page.set_default_timeout(120_000)
    page.goto(link)
    with page.expect_navigation():
        page.keyboard.press("Enter")  # the button has the focus
    return page


def every_page(browser: Any, dev: DevLedger) -> Iterator[tuple[str, Any]]:
    """Yields each page that a role's menu has, and those that have no menu entry, by name."""
    page = browser.new_context(viewport=DESKTOP).new_page()
    for path in ("prices", "login", "link#" + "0" * 64, "missing"):
        page.goto(dev.console_url + path)
        yield f"public-{path.partition('#')[0]}", page
    with auditors_link(dev) as audit:
        for role, link in (*dev.login_links.items(), ("auditor", audit)):
            page = log_in(browser, link)
            urls = page.eval_on_selector_all("header nav a", "all => all.map(each => each.href)")
            for url in (each for each in urls if not each.endswith("/prices")):
                name = url.rpartition("/")[2]
                for _ in range(100):
                    page.goto(f"{url}?lang=en")
                    if not page.get_by_text("Catching up").count():
                        break
                yield f"{role}-{name}", page
                if (role, name) in {("customer", "calls"), ("seller", "disputes")}:
                    page.locator("tbody a").first.click()
                    page.wait_for_url("**/calls/*")
                    yield f"{role}-call", page
            page.context.close()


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
