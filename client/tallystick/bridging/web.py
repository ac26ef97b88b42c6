"""One HTTP request to a server that nobody trusts.

The answer is bounded in size and time. There are no redirects, proxies, cookies or compression.
TLS goes by the authorities of the system, or by `SSL_CERT_FILE`.
"""

import asyncio
import os
import re
import ssl
from functools import cache
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

_STATUS: Final = re.compile(rb"HTTP/1\.[01] ([0-9]{3})[ \r]")
_LENGTH: Final = re.compile(rb"\r\ncontent-length:[ \t]*([0-9]{1,18})[ \t]*\r\n")
_CHUNKED: Final = re.compile(rb"\r\ntransfer-encoding:[ \t]*chunked")
_HEAD_BYTES: Final = 16 << 10
_NOT_NOW: Final = frozenset({429, 500, 502, 503, 504})


class BadAnswerError(Exception):
    """An agent gave no usable answer. The text continues a sentence that begins with its name."""

    def __init__(self, reason: str, *, may_pass: bool = False) -> None:
        super().__init__(reason)
        self.may_pass = may_pass


async def get(url: str, max_bytes: int, within_s: float) -> str:
    """Returns the text at a URL that `require_url` has checked.

    Raises:
        BadAnswerError: There is none within these bounds.
    """
    try:
        async with asyncio.timeout(within_s):
            return (await _get(url, max_bytes)).decode()
    except TimeoutError:
        raise BadAnswerError(f"does not answer within {within_s:.3g} s", may_pass=True) from None
    except ssl.SSLError as error:
        raise BadAnswerError(f"cannot be reached with TLS ({error.reason})") from error
    except OSError as error:
        cause = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror
        raise BadAnswerError(
            f"cannot be reached ({cause or 'no connection'})", may_pass=True
        ) from error
    except EOFError as error:
        raise BadAnswerError("breaks its answer off", may_pass=True) from error
    except (ValueError, asyncio.LimitOverrunError) as error:
        raise BadAnswerError("does not answer with text over HTTP") from error


async def _get(url: str, max_bytes: int) -> bytes:
    parts = urlsplit(url)
    tls = _tls() if parts.scheme == "https" else None
    port = parts.port or (443 if tls else 80)
    reader, writer = await asyncio.open_connection(parts.hostname, port, ssl=tls, limit=_HEAD_BYTES)
    try:
        request = f"GET {parts.path} HTTP/1.1\r\nHost: {parts.netloc}\r\nConnection: close\r\n\r\n"
        writer.write(request.encode())
        head = await reader.readuntil(b"\r\n\r\n")
        found = _STATUS.match(head)
        if found is None:
            raise ValueError("no status line")
        if (status := int(found[1])) != HTTPStatus.OK:
            raise BadAnswerError(f"answers with HTTP status {status}", may_pass=status in _NOT_NOW)
        return await _body(reader, head.lower(), max_bytes)
    finally:
        writer.transport.abort()


async def _body(reader: asyncio.StreamReader, head: bytes, max_bytes: int) -> bytes:
    body = bytearray()

    def fitting(count: int) -> int:
        if not 0 <= count <= max_bytes - len(body):
            raise BadAnswerError(f"answers with more than {max_bytes:,} bytes")
        return count

    if _CHUNKED.search(head):
        while count := int((await reader.readuntil(b"\r\n")).partition(b";")[0], 16):
            body += (await reader.readexactly(fitting(count) + 2))[:-2]
    elif length := _LENGTH.search(head):
        body += await reader.readexactly(fitting(int(length[1])))
    else:
        while part := await reader.read(_HEAD_BYTES):
            fitting(len(part))
            body += part
    return bytes(body)


@cache
def _tls() -> ssl.SSLContext:
    return ssl.create_default_context()
