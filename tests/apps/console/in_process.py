"""A console in the test's process, without sockets. Pages hand over their values, and are
rendered only on request.
"""

import asyncio
from dataclasses import replace
from datetime import UTC
from functools import partial
from types import SimpleNamespace

import httpx
import pytest
from starlette.responses import Response
from tests.apps.gateway.store.sample_teams import (
    settings_of,
)

from tallystick import Client
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages import ALL_PAGES
from tallystick_console.pages.account import explain_closing
from tallystick_console.web.app import ConsoleApp
from tallystick_console.web.site import PageRequest, Site
from tallystick_gateway.api_keys import PREFIX
from tallystick_gateway.customers.sign_up import open_kinds
from tallystick_gateway.store.logins import Login, Logins, Role

SELLER = Login(Role.SELLER)
_RENDER = PageRequest.render


class Browser:
    """`get` and `post` return the status, and keep the `response`."""

    def __init__(self, app, url, headers):
        transport = httpx.ASGITransport(app)
        self.http = httpx.AsyncClient(transport=transport, base_url=url, headers=headers)

    async def get(self, path, **query) -> int:
        self.response = await self.http.get(path, params=query or None)
        return self.response.status_code

    async def post(self, path, **form) -> int:
        headers = {"sec-fetch-site": "same-origin"}
        self.response = await self.http.post(path, data=form, headers=headers)
        return self.response.status_code


class Web:
    """`shown` has the last page's values and its `viewer`."""

    def __init__(self, console, monkeypatch):
        def render(visit, template, /, **values):
            self.shown = SimpleNamespace(viewer=visit.viewer, **values)
            return _RENDER(visit, template, **values) if self.site.values else Response(visit.error)

        monkeypatch.setattr(PageRequest, "render", render)
        for name in ("REPLAY_S", "STALE_AFTER_S", "EXPORT_WAIT_S"):
            monkeypatch.setattr(limits, name, 3_600)
        self.console, self.logins = console, Logins(console.database)
        self.site = Site(
            "",
            UTC,
            None,
            self.logins,
            console.identify,
            ALL_PAGES,
            is_forwarded=True,
            explain_end=partial(explain_closing, console),
        )
        self.restart()

    def restart(self, **changes):
        self.site = replace(self.site, **changes)
        self.app = ConsoleApp(self.site, self.console)

    def render_pages(self):
        console = self.console
        kinds = partial(open_kinds, console.database, console.settings)
        values = {"unit": console.settings.unit, "exponent": console.exponent}
        self.restart(values=values | {"oidc": None, "sign_up_kinds": kinds})

    async def visit(self, who=None, address="") -> Browser:
        """`who` is a login, an API key, or the name of a sample key."""
        browser = Browser(self.app, "http://127.0.0.1/console", {"x-tallystick-client": address})
        if isinstance(who, Login):
            assert await browser.post("/login", secret=self.logins.create_link("", who)) == 303
        elif who:
            assert await browser.post("/login", secret=PREFIX + who.removeprefix(PREFIX)) == 303
        return browser

    async def login_of(self, browser) -> Login | None:
        assert await browser.get("/link") == 200
        return self.shown.viewer and self.shown.viewer.login


@pytest.fixture
async def web(keys, monkeypatch):
    """Has the sample teams, and no ledger."""
    ledger = SimpleNamespace(
        ledger_id=b"", genesis=None, signer=None, now_ns=None, read_amount=lambda _: 100
    )
    console = ConsoleContext(settings_of(keys), keys, ledger, ledger)
    console.follower.refresh = console.follower.read = lambda *_: {}
    return Web(console, monkeypatch)


@pytest.fixture
async def ledger_web(seller, monkeypatch):
    """Has the fake ledger of `seller`, and a float."""
    await seller.open_float()
    settings, service = seller.settings, seller.service
    service.database.bind(settings.account)
    key = settings.file(settings.key)
    ledger = await asyncio.to_thread(Client.from_profile, settings.profile, key=key)
    console = ConsoleContext(settings, service.keys, ledger, service.client)
    follower = console.follower
    follower.refresh = lambda *_: follower.read(lambda _: follower.sync_all_accounts())
    yield Web(console, monkeypatch)
    await asyncio.to_thread(ledger.close)
