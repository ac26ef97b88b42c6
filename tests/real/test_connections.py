"""llama-server closes its connection after a stream, although it announces keep-alive."""

import pytest

from tallystick_gateway import Route
from tallystick_gateway.apis import APIS
from tallystick_gateway.upstreams.client import Attempt, Upstreams

pytestmark = [pytest.mark.real, pytest.mark.extended]


async def test_the_connection_of_a_stream_is_not_reused(llama):
    routes = {"smol": Route(upstream=llama.url, max_output=1)}
    async with Upstreams() as upstreams:
        for stream in (False, True, True, False):
            body = {"model": "smol", "prompt": "Hello", "stream": stream}
            response = await upstreams.call(APIS["completions"].parse(body, routes), Attempt())
            assert await response.read()
            assert (response.headers.get("Connection") == "close") == stream
    assert len(llama.take_tasks(4)) == 4
