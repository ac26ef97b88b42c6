"""The checks before each page: host, origin, session, limits and role. Also repeated forms."""

import asyncio

import pytest
from starlette.responses import Response
from tests.apps.console.in_process import SELLER, web
from tests.apps.console.permissions import ALLOWED, EVERYBODY, role_of
from tests.apps.gateway.store.sample_teams import (
    NOW_S,
    id_of,
    keys,
    settings_of,
)

from tallystick_console import limits
from tallystick_console.auditor import server as auditor
from tallystick_console.errors import PageError
from tallystick_console.pages import ALL_PAGES
from tallystick_console.web import login_pages
from tallystick_console.web.site import Pages
from tallystick_gateway.api_keys import PREFIX
from tallystick_gateway.store.logins import Login, Role

__all__ = ["keys", "web"]  # fixtures


@pytest.fixture
def runs(web):
    """Replaces the pages with ones that count their runs, and fail with the form's `status`."""
    pages, runs = Pages(), []

    @pages.get("/home", *Role, menu="Home")
    @pages.post("/public")
    @pages.post("/own", Role.CUSTOMER, Role.SELLER, form_page=lambda *_: Response("form"))
    @pages.post("/file", Role.CUSTOMER, has_file=True)
    def page(_, visit):
        runs.append(visit.path)
        if visit.field("status"):
            raise PageError("Failed.", int(visit.field("status")))
        return Response(str(len(runs)))

    web.restart(pages=pages)
    return runs


def test_each_route_has_exactly_its_roles():
    found = {f"{x.method} {x.path}": x.roles for x in (*login_pages.PAGES, *ALL_PAGES)}
    assert found == {
        route: set() if names == EVERYBODY else {*map(role_of, names or ["seller"])}
        for route, names in ALLOWED.items()
    }
    assert all(page.roles == {Role.AUDITOR} for page in auditor.PAGES)
    assert [role for role in Role if auditor._identify(Login(role))] == [Role.AUDITOR]


async def test_a_page_runs_only_for_its_roles(web, runs):
    for who, status in ((None, 303), (Login(Role.OPERATOR), 404), ("ann", 200), (SELLER, 200)):
        browser = await web.visit(who)
        assert [await browser.post(path) for path in ("/own", "/public")] == [status, 200]
    assert await browser.get("/own") == 404
    assert runs.count("/own") == 2
    for path, status in (("/own", 409), ("/public", 403)):
        assert await browser.post(path, status=status) == status
        assert (browser.response.text == "form") == (path == "/own")


async def test_only_its_own_host_and_origin_reach_a_page(web, runs):
    own = {"sec-fetch-site": "same-origin"}
    strangers = "other.test", "localhost/x", "x@localhost", "localhost:0"
    for url, headers, status in (
        *((None, own | {"host": host}, 200) for host in ("localhost:81", "[::1]")),
        *((None, own | {"host": host}, 421) for host in strangers),
        (None, {"origin": "http://127.0.0.1"}, 200),
        (None, {"origin": "http://127.0.0.1:81"}, 403),
        (None, {"origin": "http://127.0.0.1", "sec-fetch-site": "same-site"}, 403),
        (None, {}, 403),
        ("https://shop.test/ai", {"host": "Shop.test", "origin": "https://shop.test"}, 200),
        ("https://shop.test/ai", own, 421),
    ):
        web.restart(url=url)
        response = await (await web.visit()).http.post("/public", headers=headers)
        assert response.status_code == status, headers
    assert len(runs) == 4


@pytest.mark.usefixtures("runs")
async def test_forms_are_limited_in_size_and_pages_are_neither_cached_nor_framed(web):
    ann = await web.visit("ann")
    for path, size, status in (("/own", 8_190, 200), ("/own", 8_191, 413), ("/file", 8_191, 200)):
        assert await ann.post(path, x="x" * size) == status
    for path in ("/home", "/static/missing", "/static/console.css"):
        headers = (await ann.http.get(path)).headers
        assert (headers["cache-control"] == "no-store") != path.endswith(".css")
        assert "frame-ancestors 'none'" in headers["content-security-policy"]


async def test_a_session_ends_with_a_logout_another_login_or_its_key(web, keys):
    bystander = await web.visit(SELLER)
    for path in ("/login", "/logout"):
        browser, copy = await web.visit("ann"), await web.visit()
        assert {"HttpOnly", "SameSite=lax"} < {*browser.response.headers["set-cookie"].split("; ")}
        copy.http.cookies = browser.http.cookies
        assert await web.login_of(copy) == Login(Role.CUSTOMER, keys.get("ann").hash)
        assert await browser.post(path, secret=f"{PREFIX}ben") == 303
        assert (await web.login_of(copy), bool(browser.http.cookies)) == (None, path == "/login")
    browsers = [await web.visit(name) for name in ("laptop", "ben")]
    keys.revoke("ann")
    keys.set_terms("ben", {"expires_at": NOW_S})
    assert [await web.login_of(x) for x in (*browsers, bystander)] == [None, None, SELLER]


async def test_a_providers_login_has_its_own_account_while_it_is_at_the_hub(web, keys):
    console, lab = web.console, Login(Role.PROVIDER, id_of("lab"))
    web.restart(
        redeem_signed=lambda *link: lab if link == ("http://127.0.0.1", "signed.x") else None
    )
    assert await (browser := await web.visit()).post("/login", secret="link#signed.x") == 303
    assert await web.login_of(browser) == lab
    viewer, acme = web.shown.viewer, bytes.fromhex(id_of("acme"))
    assert [each.name for each in console.visible_providers(viewer).values()] == ["lab"]
    assert console.customer_names(viewer, [acme]) == {acme: acme[:6].hex()}
    assert console.key_names(viewer, [acme], [acme]) == {}
    assert console.identify(Login(Role.PROVIDER)).account.hex() == id_of("hub")
    console.settings = settings_of(keys, commission="2")
    for login in (Login(Role.PROVIDER), Login(Role.PROVIDER, id_of("gone")), Login(Role.AUDITOR)):
        assert console.identify(login) is None


@pytest.mark.usefixtures("runs")
async def test_requests_are_limited_by_login_or_else_by_network(web, monkeypatch):
    monkeypatch.setattr(limits, "MAX_REQUESTS_PER_MINUTE", 1)
    web.restart()
    for who, address, status in (
        ("laptop", "a", 200),
        ("laptop", "b", 429),
        ("ann", "c", 200),
        ("ben", "d", 200),
        (None, "2001:db8::1", 200),
        (None, "2001:db8::2", 429),
        (None, "2001:db8:0:1::1", 200),
        (None, "::ffff:192.0.2.1", 200),
        (None, "::ffff:192.0.2.2", 200),
    ):
        assert await (await web.visit(who, address)).post("/own" if who else "/public") == status
    web.restart(is_forwarded=False)
    assert [await (await web.visit(None, x)).post("/public") for x in "ab"] == [200, 429]


@pytest.mark.usefixtures("runs")
async def test_only_failed_logins_count_against_their_address(web, monkeypatch):
    monkeypatch.setattr(limits, "MAX_FAILED_LOGINS_PER_MINUTE", 2)
    web.restart()
    stranger, ann, far = await web.visit(), await web.visit("ann"), await web.visit(None, "far")
    assert await stranger.post("/public", status=401) == 401
    found = [await x.post("/login", secret="wrong") for x in (stranger, ann, stranger, far)]
    assert found == [401, 401, 429, 401]
    assert await stranger.post("/login", secret=f"{PREFIX}ben") == 303


@pytest.mark.usefixtures("runs")
@pytest.mark.parametrize(("path", "most"), [("/public", 4), ("/login", 1)])
async def test_a_caller_runs_few_pages_at_once(web, path, most):
    browser, running, counts = await web.visit(), [], []

    async def run(work, *arguments):
        running.append(work)
        counts.append(len(running))
        await asyncio.sleep(0)
        running.pop()
        return work(*arguments)

    web.app._run = run
    await asyncio.gather(*(browser.post(path) for _ in range(6)))
    assert (len(counts), max(counts)) == (6, most)


async def test_a_repeated_form_runs_once_for_its_own_session(web, runs, monkeypatch):
    async def is_run(browser, path="/own", **form):
        runs.clear()
        await browser.post(path, **form)
        return bool(runs)

    ann, again, ben = [await web.visit(name) for name in ("ann", "ann", "ben")]
    for browser, form, repeats in (
        (ann, {"nonce": 1}, False),
        (ann, {"nonce": 1, "amount": 2}, False),
        (ann, {"nonce": 1, "path": "/file"}, False),
        (again, {"nonce": 1}, False),
        (ann, {"nonce": 1, "status": 400}, True),
        (ann, {"nonce": 1, "path": "/public"}, True),
        (ann, {}, True),
    ):
        assert [await is_run(browser, **form) for _ in range(2)] == [True, repeats], form
    link = web.logins.create_link("", SELLER)
    for _ in range(2):
        assert await (await web.visit()).post("/login", secret=link, nonce=1) == 303
    monkeypatch.setattr(limits, "MAX_REPLAYS_EACH", 1)
    assert [await is_run(x, nonce=2) for x in (ann, ben, ann)] == [True, True, False]
    monkeypatch.setattr(limits, "REPLAY_S", 0)
    assert [await is_run(ann, nonce=3) for _ in range(2)] == [True, True]


async def test_the_server_trusts_no_forwarding_header(web, monkeypatch):
    async def serve(server, _):  # instead of listening, and of handling signals
        server.config.load()
        web.app = server.config.loaded_app
        for address in ("192.0.2.1", "192.0.2.2"):
            response = await (await web.visit()).http.get(
                "/link", headers={"x-forwarded-for": address}
            )
            statuses.append(response.status_code)

    statuses = []
    monkeypatch.setattr("uvicorn.Server.serve", serve)
    monkeypatch.setattr("uvicorn.Config.configure_logging", lambda _: None)
    monkeypatch.setattr(limits, "MAX_REQUESTS_PER_MINUTE", 1)
    web.restart(is_forwarded=False)
    await web.app.serve(None)
    assert statuses == [200, 429]
