"""A minimal HTTP client for requests to untrusted relayers.

Responses are limited in size and time. Redirects, cookies and compression are not supported.
"""

import asyncio
import os
import ssl
import urllib.request  # noqa: F401 - `http_settings` must not import it on the event loop
from base64 import b64encode
from http import HTTPStatus
from typing import Final
from urllib.parse import SplitResult, unquote_to_bytes, urlsplit

import h11

from tallystick_proto.transport.http_settings import http_settings

_HEAD_BYTES: Final = 16 << 10
_READ_BYTES: Final = 4 << 10
_RETRYABLE_STATUSES: Final = frozenset({429, 500, 502, 503, 504})


class BadResponseError(Exception):
    """A relayer gave no usable response.

    The message is written to follow the relayer's name in a sentence.
    """

    def __init__(self, reason: str, *, may_pass: bool = False) -> None:
        super().__init__(reason)
        self.may_pass = may_pass


async def get(url: str, max_bytes: int, within_s: float) -> str:
    """Fetches the text at a URL that `require_url` has validated.

    Raises:
        BadResponseError: No valid response arrived within the size and time limits.
    """
    try:
        async with asyncio.timeout(within_s):
            return (await _get(url, max_bytes)).decode()
    except TimeoutError:
        raise BadResponseError(f"did not respond within {within_s:.3g} s", may_pass=True) from None
    except ssl.SSLError as error:
        raise BadResponseError(f"cannot be reached with TLS ({error.reason})") from error
    except OSError as error:
        cause = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror
        raise BadResponseError(
            f"cannot be reached ({cause or 'no connection'})", may_pass=True
        ) from error
    except EOFError as error:
        raise BadResponseError("sent an incomplete response", may_pass=True) from error
    except (ValueError, h11.ProtocolError) as error:
        raise BadResponseError("did not send a valid HTTP text response") from error


async def _get(url: str, max_bytes: int) -> bytes:
    parts = urlsplit(url)
    settings = http_settings(url)
    first_hop = urlsplit(settings.proxy or url)
    tls = http_settings(settings.proxy).tls if settings.proxy else settings.tls
    reader, writer = await asyncio.open_connection(first_hop.hostname, _port(first_hop), ssl=tls)
    try:
        target = parts.path
        headers = [("Host", parts.netloc), ("Connection", "close")]
        if settings.proxy and settings.tls:
            await _open_tunnel(reader, writer, first_hop, parts)
            await writer.start_tls(settings.tls, server_hostname=parts.hostname)
        elif settings.proxy:
            target = url
            headers += _proxy_headers(first_hop)
        connection = _send(writer, h11.Request(method="GET", target=target, headers=headers))
        return await _read_response(connection, reader, max_bytes)
    finally:
        writer.transport.abort()


def _port(url: SplitResult) -> int:
    return url.port or (443 if url.scheme == "https" else 80)


def _send(writer: asyncio.StreamWriter, request: h11.Request) -> h11.Connection:
    connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=_HEAD_BYTES)
    writer.write(connection.send(request))
    connection.send(h11.EndOfMessage())
    return connection


def _proxy_headers(proxy: SplitResult) -> list[tuple[str, str]]:
    if proxy.username is None:
        return []
    credentials = unquote_to_bytes(f"{proxy.username}:{proxy.password or ''}")
    return [("Proxy-Authorization", f"Basic {b64encode(credentials).decode()}")]


async def _open_tunnel(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, proxy: SplitResult, url: SplitResult
) -> None:
    address = url.netloc if url.port else f"{url.netloc}:{_port(url)}"
    headers = [("Host", address), *_proxy_headers(proxy)]
    connection = _send(writer, h11.Request(method="CONNECT", target=address, headers=headers))
    response = await _next_event(connection, reader)
    if not isinstance(response, h11.Response) or response.status_code != HTTPStatus.OK:
        raise BadResponseError("cannot be reached through the proxy in https_proxy", may_pass=True)


async def _read_response(
    connection: h11.Connection, reader: asyncio.StreamReader, max_bytes: int
) -> bytes:
    """Returns the body of a 200 response of at most `max_bytes` bytes.

    Raises:
        BadResponseError: The status is not 200, or the body is larger than `max_bytes`.
        EOFError: The server closed the connection before the end of the response.
        h11.ProtocolError: The response is not valid HTTP/1.1.
    """
    body, announced_bytes = bytearray(), 0
    while not isinstance(event := await _next_event(connection, reader), h11.EndOfMessage):
        if isinstance(event, h11.Data):
            body += event.data
        elif isinstance(event, h11.Response | h11.InformationalResponse):
            if (status := event.status_code) != HTTPStatus.OK:
                reason = f"responded with HTTP status {status}"
                raise BadResponseError(reason, may_pass=status in _RETRYABLE_STATUSES)
            announced_bytes = int(dict(event.headers).get(b"content-length", 0))
        if max(len(body), announced_bytes) > max_bytes:
            raise BadResponseError(f"responded with more than {max_bytes:,} bytes")
    return bytes(body)


async def _next_event(connection: h11.Connection, reader: asyncio.StreamReader) -> object:
    is_closed = False
    try:
        while (event := connection.next_event()) is h11.NEED_DATA:
            data = await reader.read(_READ_BYTES)
            is_closed = not data
            connection.receive_data(data)
    except h11.RemoteProtocolError as error:
        if is_closed:
            raise EOFError from error
        raise
    return event
