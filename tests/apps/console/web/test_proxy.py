"""The console behind a proxy: under a path of the real nginx, and its clients' addresses."""

import hmac
import html
import re
import shutil
import socket
import subprocess
import time
from ipaddress import ip_network
from unittest.mock import AsyncMock, Mock
from urllib.parse import urljoin

import httpx
import pytest
from starlette.requests import Request
from starlette.responses import Response
from tests.apps.console.conftest import eventually

from tallystick import ConnectionFailed
from tallystick_cluster.layout import free_addresses
from tallystick_console.errors import PageError
from tallystick_console.web import app, login_pages
from tallystick_console.web.site import PageRequest, Site
from tallystick_gateway import Gateway
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.http.console_proxy import ConsoleProxy, client_address
from tallystick_gateway.settings import Console, Stripe

NGINX = """
daemon off; master_process off; pid pid; events {}
http {
    access_log off; client_body_temp_path t; proxy_temp_path t;
    fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
    server {
        listen %s;
        location /Team/ai/ {
            proxy_pass %s/;
            proxy_set_header Host $http_host;
            proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
            proxy_buffering off;
        }
    }
}
"""


@pytest.fixture
def proxied(request, monkeypatch, tmp_path):
    (address,) = free_addresses(1)
    url = f"http://{address}/Team/ai"
    link = {"id": "plink_1", "url": "https://pay.example/a", "label": "1 USD"}
    stripe = Stripe(currency="usd", links=[link])

    def gateway(settings):
        top_up = settings.top_up.model_copy(update={"stripe": stripe})
        console = Console(url=f"{url}/", trusted_proxies=["127.0.0.1"])
        return Gateway(settings.model_copy(update={"console": console, "top_up": top_up}))

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", httpx.URL(url).port)) == 0

    monkeypatch.setenv(stripe.secret_variable, "whsec_test")
    monkeypatch.setattr("tests.apps.console.conftest.Gateway", gateway)
    shop = request.getfixturevalue("shop")
    (tmp_path / "conf").write_text(NGINX % (address, shop.origin))
    shop.origin, program = url, shutil.which("nginx") or "/usr/sbin/nginx"
    with subprocess.Popen([program, "-p", tmp_path, "-e", "stderr", "-c", "conf"]) as nginx:
        try:
            eventually(is_listening)
            yield shop
        finally:
            nginx.terminate()


@pytest.mark.extended
def test_links_forms_cookies_and_the_webhook_work_under_a_path(proxied):
    key, url = proxied.customer("ann"), proxied.origin
    proxied.call(key)
    for visitor in (proxied.staff("seller"), proxied.staff("operator"), ann := proxied.visit(key)):
        seen, targets = set(), [f"{url}/", f"{url}/console?lang=en", proxied.link("seller")]
        while targets:
            page = visitor.http.get(targets.pop(), follow_redirects=True).raise_for_status()
            for kind, target in re.findall(r'(href|src|action)="(/[^"]*)"', page.text):
                assert target.startswith("/Team/ai/console/")
                if kind != "action" and (path := target.partition("?")[0]) not in seen:
                    seen.add(path)
                    targets.append(urljoin(url, html.unescape(target)))
        assert "/Team/ai/console/static/console.css" in seen
        assert [each.path for each in visitor.http.cookies.jar] == ["/Team/ai/console"] * 2
    assert f"{url}/v1" in ann.page("/prices")
    assert '/console/prices" aria-current' in ann.page("/prices")
    origin = {"origin": url.removesuffix("/Team/ai")}
    assert ann.http.post("/logout", headers=origin).headers["location"] == "/Team/ai/console/login"
    event = '{"id": "evt_1", "type": "ping", "livemode": true, "data": {"object": {}}}'
    now = int(time.time())
    signature = hmac.digest(b"whsec_test", f"{now}.{event}".encode(), "sha256").hex()
    signed = {"stripe-signature": f"t={now},v1={signature}"}
    assert ann.http.post("/stripe", content=event, headers=signed).status_code == 200


def visit_of(url):
    scope = {"type": "http", "headers": [], "query_string": b"lang=zh", "path": "/console/calls"}
    return PageRequest(Site("", None, url, None, None, ()), Request(scope))


@pytest.mark.parametrize(
    ("prefix", "name", "path"),
    [("", "__Host-tallystick", "/"), ("/ai", "__Secure-tallystick-ai", "/ai/console")],
)
def test_an_https_cookie_is_not_sent_to_other_services_of_the_host(prefix, name, path):
    login_pages.set_cookie(visit_of(f"https://a.example{prefix}"), response := Response(), "s")
    assert {f"{name}=s", f"Path={path}", "Secure"} < {*response.headers["set-cookie"].split("; ")}


@pytest.mark.parametrize("error", [ConnectionFailed("the cause"), PageError("", 503, "the cause")])
def test_a_server_error_is_logged_with_its_reason(error, caplog):
    assert app._to_page_error(visit_of(None), error).status == 503
    assert re.search("503.*/calls.*the cause", caplog.text)


@pytest.mark.parametrize(
    ("peer", "trusted", "expected"),
    [
        ("100.64.0.9", None, "3.3.3.3"),
        ("4.4.4.4", None, "4.4.4.4"),
        ("10.0.0.1", [], "10.0.0.1"),
        ("10.0.0.1", ["3.3.3.0/24", "::/0"], "10.0.0.1"),
        ("4.4.4.4", ["4.4.4.4"], "3.3.3.3"),
        ("4.4.4.4", ["4.4.4.4", "3.3.3.0/24"], "2.2.2.2"),
    ],
)
def test_the_client_is_the_last_address_that_is_not_a_trusted_proxy(peer, trusted, expected):
    scope = {"client": (peer, 1), "headers": [(b"x-forwarded-for", b"1.1.1.1, 2.2.2.2, 3.3.3.3")]}
    proxies = trusted and [*map(ip_network, trusted)]
    assert client_address(Exchange(scope, None, None), proxies) == expected


async def test_a_client_cannot_choose_the_address_that_the_console_sees(tmp_path):
    proxy = ConsoleProxy(str(tmp_path / "socket"), None)
    await proxy.close()
    proxy._session = Mock(request=AsyncMock(side_effect=lambda *_, headers, **__: headers))
    scope = {"method": "GET", "raw_path": b"/console", "query_string": b""}
    exchange = Exchange(scope | {"headers": [(b"x-tallystick-client", b"chosen")]}, None, None)
    assert await proxy._request(exchange, "real", b"") == [("x-tallystick-client", "real")]
