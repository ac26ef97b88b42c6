"""A fake model server that the hosts of a `Network` can reach."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web
from tests.apps.gateway.fake_model import FakeModel
from tests.operations.network import ROUTER_ADDRESS


@asynccontextmanager
async def model_server(model: FakeModel) -> AsyncIterator[FakeModel]:
    """Serves a model on port 8000 of the router, inside which the caller must be."""
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", model.handle)
    runner = web.AppRunner(app, shutdown_timeout=1)
    await runner.setup()
    await web.TCPSite(runner, ROUTER_ADDRESS, 8000).start()
    try:
        yield model
    finally:
        await runner.cleanup()
