"""A request that meets a stale connection is sent once more, and is charged once."""

import pytest
from aiohttp import web

from tallystick_gateway import Gateway, limits

pytestmark = pytest.mark.thorough


@pytest.mark.extended
@pytest.mark.parametrize(
    ("closed", "start", "window_s", "statuses", "connections"),
    [
        ({2}, b"", 60, [200, 200], [0, 0, 2]),
        ({2, 3}, b"", 60, [200, 502], [0, 0, 2]),  # only once
        ({1}, b"", 60, [502, 200], [0, 1]),  # a new connection
        ({2}, b"", 0, [200, 502], [0, 0]),  # too late
        ({2}, b"HTTP/1.1 200 OK\r\nServer: x\r\n", 60, [200, 502], [0, 0]),
    ],
)
async def test_only_a_stale_connection_is_retried(
    place, monkeypatch, closed, start, window_s, statuses, connections
):
    monkeypatch.setattr(limits, "STALE_CONNECTION_S", window_s)
    for name in ("UPSTREAM_IDLE_S", "TEST_AFTER_S"):
        monkeypatch.setattr(limits, name, 600)
    transports = []

    async def handle(request):
        if request.method == "GET":  # the list of models leaves no connection behind
            (response := await place.model.handle(request)).force_close()
            return response
        await request.read()
        transports.append(request.transport)
        if len(transports) not in closed:
            return await place.model.handle(request)
        request.transport.write(start)
        request.transport.close()
        return web.Response()

    await (runner := web.ServerRunner(web.Server(handle))).setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    route = {"upstream": f"http://127.0.0.1:{runner.addresses[0][1]}/v1", "running_usage": False}
    async with Gateway(place.settings(route)) as gateway:
        assert [(await place.chat(gateway)).status for _ in statuses] == statuses
    await runner.cleanup()
    assert [*map(transports.index, transports)] == connections
    assert (len(place.charged), place.held) == (statuses.count(200), 0)
