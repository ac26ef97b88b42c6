"""A closed connection must be freed at once, with its request's URL and headers."""

import asyncio
import gc
import socket
import struct
from urllib.parse import urlsplit

import pytest

from tallystick_gateway import Gateway
from tallystick_gateway.asgi.connection_limits import Connection

pytestmark = pytest.mark.thorough


def count_connections():
    return sum(type(each) is Connection for each in gc.get_objects())


async def request_and_close(gateway, *, is_reset):
    address = urlsplit(gateway.url)
    reader, writer = await asyncio.open_connection(address.hostname, address.port)
    writer.write(b"GET /v1/unknown HTTP/1.1\r\nhost: x\r\n\r\n")
    assert b" 404 " in await reader.readuntil(b"}}")
    if is_reset:
        linger = struct.pack("ii", 1, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    writer.close()
    await asyncio.sleep(0.2)


async def test_a_connection_that_the_client_resets_is_not_kept_until_its_idle_timeout(place):
    async with Gateway(place.settings()) as gateway:
        gc.collect()
        before = count_connections()
        await request_and_close(gateway, is_reset=True)
        gc.collect()
        assert count_connections() == before


async def test_a_connection_that_the_client_closes_is_freed_without_the_cycle_collector(place):
    async with Gateway(place.settings()) as gateway:
        gc.collect()
        gc.disable()
        try:
            before = count_connections()
            await request_and_close(gateway, is_reset=False)
            assert count_connections() == before
        finally:
            gc.enable()
