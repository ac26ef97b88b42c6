"""Forwards `/console` and `/console/*` to the console's process, and streams its responses."""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final
from urllib.parse import urlsplit

import aiohttp
from starlette.datastructures import Headers
from starlette.responses import PlainTextResponse, RedirectResponse
from starlette.types import Scope, Send
from yarl import URL

from tallystick_gateway import limits
from tallystick_gateway.asgi.exchange import Disconnected, Exchange
from tallystick_gateway.isolation.fairness import CallSlots
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.settings import Console
from tallystick_gateway.store.logins import CONSOLE_PATH

_LOG: Final = logging.getLogger("tallystick.gateway")
CLIENT_HEADER: Final = "x-tallystick-client"
BODY_TIMEOUT_S: Final = 5.0  # forms and Stripe's events have a few kB
_HOP_BY_HOP: Final = frozenset(
    {"connection", "expect", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"}
)
_NOT_IN_REQUESTS: Final = _HOP_BY_HOP | {"content-length", CLIENT_HEADER}
_NOT_IN_RESPONSES: Final = {each.encode() for each in (*_HOP_BY_HOP, "date", "server")}
_DOWN: Final = "The console is unavailable. Try again in a moment."
_ERROR_HEADERS: Final = {"cache-control": "no-store", "x-content-type-options": "nosniff"}


def is_for_console(scope: Scope) -> bool:
    path = scope["path"]
    is_home = path == "/" and scope["method"] in {"GET", "HEAD"}
    return is_home or bool(path == CONSOLE_PATH or path.startswith(f"{CONSOLE_PATH}/"))


class ConsoleProxy:
    def __init__(self, socket_path: str, settings: Console | None) -> None:
        settings = settings or Console()
        self._home = f"{urlsplit(settings.url or '').path}{CONSOLE_PATH}/"
        self._proxies = settings.trusted_proxies
        self.slots = CallSlots(limits.MAX_CONSOLE_REQUESTS, limits.MAX_CONSOLE_REQUESTS_EACH)
        self._session = aiohttp.ClientSession(
            # A POST would fail on a kept connection that the console has just closed.
            connector=aiohttp.UnixConnector(socket_path, force_close=True, limit=0),
            timeout=aiohttp.ClientTimeout(
                connect=limits.CONNECT_S, sock_read=limits.CONSOLE_TIMEOUT_S
            ),
            auto_decompress=False,
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=("accept", "accept-encoding", "content-type", "user-agent"),
        )

    async def close(self) -> None:
        await self._session.close()

    async def handle(self, exchange: Exchange, _: str = "") -> None:
        """Serves a request for which `is_for_console` is true."""
        send = exchange.responder.send
        scope, client = exchange.scope, client_address(exchange, self._proxies)
        if scope["path"] == "/":
            await RedirectResponse(self._home)(scope, exchange.receive, send)
            return
        try:
            with suppress(Disconnected):
                # First, so that a client that sends no body takes no slot.
                body = await exchange.body(limits.MAX_CONSOLE_BODY_BYTES, BODY_TIMEOUT_S)
                with self.slots.slot(network_of(client)), exchange.keep_open(is_call=False):
                    async with await self._request(exchange, client, body) as response:
                        await _relay(exchange, response, send)
        except ApiError as error:
            page = PlainTextResponse(error.message, error.status, _ERROR_HEADERS | error.headers)
            await page(scope, exchange.receive, send)

    async def _request(
        self, exchange: Exchange, client: str, body: bytes
    ) -> aiohttp.ClientResponse:
        scope = exchange.scope
        path, query = (scope[x].decode("latin-1") for x in ("raw_path", "query_string"))
        url = URL.build(scheme="http", host="console", path=path, query_string=query, encoded=True)
        headers = [each for each in Headers(scope=scope).items() if each[0] not in _NOT_IN_REQUESTS]
        try:
            async with asyncio.timeout(limits.CONSOLE_TIMEOUT_S):
                return await self._session.request(
                    scope["method"],
                    url,
                    headers=[*headers, (CLIENT_HEADER, client)],
                    data=body or None,
                    allow_redirects=False,
                )
        except (aiohttp.ClientError, OSError) as error:
            _LOG.warning("503: the console's process did not respond (%s).", type(error).__name__)
            raise ApiError(503, "console_down", _DOWN, headers={"retry-after": "5"}) from None
        except ValueError:
            raise ApiError(400, "invalid_value", "Invalid URL or header.") from None


async def _relay(exchange: Exchange, response: aiohttp.ClientResponse, send: Send) -> None:
    """Sends a response on. If it breaks off, so does the connection: a partial download must not
    look complete.
    """
    headers = [each for each in response.raw_headers if each[0].lower() not in _NOT_IN_RESPONSES]
    await send({"type": "http.response.start", "status": response.status, "headers": headers})
    with exchange.on_disconnect(response.close), suppress(aiohttp.ClientError, OSError):
        while data := await response.content.readany():
            await send({"type": "http.response.body", "body": data, "more_body": True})
        await send({"type": "http.response.body"})


def client_address(
    exchange: Exchange, proxies: Sequence[IPv4Network | IPv6Network] | None = None
) -> str:
    """Returns the client's IP address. A proxy is trusted only for the entry of `X-Forwarded-For`
    that it added itself. Without a list of `proxies`, only the peer can be one, unless its address
    is public.
    """
    client = _parse_address((exchange.scope.get("client") or [""])[0])
    hops = ",".join(Headers(scope=exchange.scope).getlist("x-forwarded-for")).split(",")
    if proxies is None:
        return str((client and not client.is_global and _parse_address(hops[-1])) or client or "")
    for hop in map(_parse_address, reversed(hops)):
        if not (client and hop and any(client in network for network in proxies)):
            break
        client = hop
    return str(client or "")


def network_of(address: str) -> str:
    """Returns an IPv4 address, or an IPv6 address's /64 network, all of which one client has."""
    return str(ip_network(f"{address}/64", strict=False)) if ":" in address else address


def _parse_address(text: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(text.strip().partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
