"""Outgoing HTTP connections use the environment's proxy and its private CA."""

import asyncio
import os
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from unittest.mock import Mock

import aiohttp
import pytest
from tests.proto.private_network import clear_network_settings, proxy_to, serving, tls_front

from tallystick.cross_ledger import http_client
from tallystick_console.errors import IdentityProviderError
from tallystick_console.web.oidc import IdentityProvider
from tallystick_gateway import background, log_proxy
from tallystick_gateway.monitoring.webhook import WebhookSender
from tallystick_gateway.settings.oidc import Oidc
from tallystick_gateway.settings.webhook import SECRET_VARIABLE, Webhook
from tallystick_proto.transport.http_settings import http_settings


@pytest.fixture(autouse=True)
def _patient_and_direct(monkeypatch):
    clear_network_settings(monkeypatch)
    monkeypatch.setattr("tallystick_console.limits.OIDC_TIMEOUT_S", 60)
    monkeypatch.setattr("tallystick_gateway.limits.WEBHOOK_TIMEOUT_S", 60)
    monkeypatch.setattr("tallystick_gateway.limits.CONNECT_S", 60)


@pytest.fixture
def server():
    """Yields a server's URL, and the paths that were requested."""
    paths = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            paths.append(self.path)
            self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\n{}")

    with serving(Handler) as address:
        yield f"http://{address}", paths


async def relayer(url):
    with suppress(http_client.BadResponseError):
        await http_client.get(f"{url}/offers", 100, 60)


async def identity_provider(url):
    provider = IdentityProvider(Oidc(issuer=url, client_id="console", secret_variable=""))
    with suppress(IdentityProviderError):
        await asyncio.to_thread(provider.authorization_url, "https://shop.test", "flow")


async def webhook(url):
    with pytest.MonkeyPatch.context() as patch, suppress(aiohttp.ClientError):
        patch.setenv(SECRET_VARIABLE, "whsec_" + "A" * 44)
        patch.setattr(background, "repeat", lambda work, _: work())
        patch.setattr(WebhookSender, "_send_pending", lambda _, session: session.get(url))
        await WebhookSender(Mock(), Webhook(url=url)).run()


async def logging_proxy(url):
    async with (
        log_proxy.running(f"{url}/v1", "127.0.0.1", 0, Path(os.devnull)) as port,
        aiohttp.request("GET", f"http://127.0.0.1:{port}/v1/models") as response,
    ):
        await response.read()


@pytest.mark.parametrize("connect", [relayer, identity_provider, webhook, logging_proxy])
async def test_a_client_uses_the_proxy_and_the_private_ca(connect, server, tmp_path, monkeypatch):
    plain_url, paths = server
    with tls_front(plain_url, tmp_path / "ca.pem") as url, proxy_to(url) as (proxy, targets):
        await connect(url)
        assert not paths
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        monkeypatch.setenv("HTTPS_PROXY", proxy)
        await connect(url)
        assert (len(paths), targets) == (1, [url.removeprefix("https://")])
        monkeypatch.setenv("no_proxy", "127.0.0.0/8")
        await connect(url)
        assert (len(paths), len(targets)) == (2, 1)


async def test_logins_still_trust_the_bundle_of_requests(server, tmp_path, monkeypatch):
    plain_url, paths = server
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(tmp_path / "ca.pem"))
    with tls_front(plain_url, tmp_path / "ca.pem") as url:
        await identity_provider(url)
    assert paths


async def test_a_proxy_gets_the_whole_url_of_a_plain_request(server, monkeypatch):
    url, paths = server
    monkeypatch.setenv("http_proxy", url)
    await relayer(url)
    assert paths == [f"{url}/offers"]


@pytest.mark.parametrize(
    ("url", "proxy"),
    [
        ("http://models.test/v1", "http://proxy.test:3128"),
        ("https://models.test/v1", None),
        ("http://localhost:8000", None),
        ("http://[::1]:8000", None),
        ("http://user:secret@inside.test:8000", None),
    ],
)
def test_the_proxy_depends_on_scheme_and_host(url, proxy, monkeypatch):
    monkeypatch.setenv("http_proxy", "proxy.test:3128")
    monkeypatch.setenv("no_proxy", "inside.test")
    assert http_settings(url).proxy == proxy
