"""A webhook receiver that checks signatures."""

import asyncio
import base64
from dataclasses import dataclass, field

import pytest_asyncio
import standardwebhooks
from aiohttp import web

from tallystick_cluster.layout import free_addresses
from tallystick_gateway.settings.webhook import SECRET_VARIABLE

SECRET = "whsec_" + base64.b64encode(bytes(range(32))).decode()


@dataclass
class Receiver:
    """`attempts` are all requests, and `taken` those that it has acknowledged."""

    address: str
    status: int = 200
    attempts: list[dict] = field(default_factory=list)
    taken: list[dict] = field(default_factory=list)
    is_answering: asyncio.Event = field(default_factory=asyncio.Event)

    async def listen(self, stack) -> None:
        async def receive(request):
            event = standardwebhooks.Webhook(SECRET).verify(await request.read(), request.headers)
            assert event["data"]["id"] == request.headers["webhook-id"]
            self.attempts.append(event)
            await self.is_answering.wait()
            if self.status == 200:
                self.taken.append(event)
            return web.Response(status=self.status, headers={"location": "/elsewhere"})

        runner = web.ServerRunner(web.Server(receive, handler_cancellation=True))
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, *self.address.split(":")).start()

    def of(self, kind: str) -> list[dict]:
        return [x["data"]["details"] for x in self.taken if x["type"] == f"alert.{kind}"]


@pytest_asyncio.fixture
async def receiver(monkeypatch):
    monkeypatch.setenv(SECRET_VARIABLE, SECRET)
    return Receiver(*free_addresses(1))
