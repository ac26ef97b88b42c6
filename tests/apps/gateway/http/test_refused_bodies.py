"""The body of a refused request is dropped exactly, so that its connection stays usable."""

import asyncio
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from tallystick_gateway import Gateway

pytestmark = pytest.mark.thorough

HEALTH = b"GET /health HTTP/1.1\r\nHost: h\r\n\r\n"


@pytest.mark.asyncio
async def test_the_request_after_a_refused_body_is_served(place):
    body = b"GET /smuggled HTTP/1.1\r\n\r\n" * 200_000
    head = b"POST /v1/chat/completions HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n" % len(
        body
    )

    async def status_after(data):
        writer.write(data)
        await reader.readuntil(b"HTTP/1.1 ")
        return int(await reader.readexactly(3))

    async with Gateway(place.settings(x402=True)) as gateway:
        reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(gateway.url).port)
        with closing(writer):
            for early in (0, 1_000):
                assert await status_after(head + body[:early]) == 413
                assert await status_after(body[early:] + HEALTH) == 200
