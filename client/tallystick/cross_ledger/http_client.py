"""A minimal HTTP client for requests to untrusted relayers.

Responses are limited in size and time. Redirects, proxies, cookies and compression are not
supported. TLS uses the system's CAs, or `SSL_CERT_FILE`.
"""

import asyncio
import os
import ssl
from functools import cache
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

import h11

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
    tls = _tls_context() if parts.scheme == "https" else None
    port = parts.port or (443 if tls else 80)
    reader, writer = await asyncio.open_connection(parts.hostname, port, ssl=tls)
    try:
        connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=_HEAD_BYTES)
        headers = [("Host", parts.netloc), ("Connection", "close")]
        writer.write(connection.send(h11.Request(method="GET", target=parts.path, headers=headers)))
        connection.send(h11.EndOfMessage())
        return await _read_response(connection, reader, max_bytes)
    finally:
        writer.transport.abort()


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


@cache
def _tls_context() -> ssl.SSLContext:
    return ssl.create_default_context()
