"""A hub on a fake ledger with something on each page, for the tests that visit all of them."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest
from tests.apps.console.in_process import SELLER, Browser, Web
from tests.apps.gateway.customers.conftest import Seller
from tests.apps.gateway.customers.members import add
from tests.apps.gateway.fake_hub import Hub

from tallystick import AsyncClient, Client
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_gateway import Gateway
from tallystick_gateway.settings import FILE_NAME, as_toml
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.logins import Login, Role


@dataclass
class BusyHub:
    """The team acme has 10 TOKEN, a lead, and the member amy."""

    web: Web
    seller: Seller
    hub: Hub
    team: Customer
    secrets: dict[str, str]

    async def make_calls(self) -> list[int]:
        """Returns the numbers of three calls of 7 + 5 tokens, once the console has read them: the
        lead's two at the hub's own server for 0.054 each, and amy's at lab-a for 0.041.
        """
        seller = self.seller
        async with Gateway(seller.settings.model_copy(update={"top_up": None})) as gateway:
            replies = [
                await seller.chat(gateway, self.secrets[who], provider=provider)
                for who, provider in (("lead", "default"), ("lead", "default"), ("amy", "lab-a"))
            ]
        await asyncio.to_thread(self.web.console.follower.refresh)
        return [each.json["tallystick"]["receipt"] for each in replies]

    async def visit(self, who: str) -> Browser:
        lab = Login(Role.PROVIDER, self.hub.labs["lab-a"].file.account)
        staff = {"seller": SELLER, "operator": Login(Role.OPERATOR), "lab-a": lab}
        return await self.web.visit((staff | self.secrets)[who])

    def restart(self, *browsers: Browser) -> None:
        """Starts a console that has only the files of the last one, as another replica would."""
        old = self.web.console
        new = ConsoleContext(old.settings, self.seller.service.keys, old.ledger, old.async_ledger)
        follower = new.follower
        follower.refresh = lambda *_: follower.read(lambda _: follower.sync_all_accounts())
        self.web.console = new
        self.web.restart()
        for each in browsers:
            each.http._transport.app = self.web.app

    @asynccontextmanager
    async def outage(self):
        """All reads and writes of the console fail, without its usual wait for the nodes."""
        console, (node,) = self.web.console, self.seller.place.market.cluster.nodes
        working = console.ledger, console.async_ledger
        settings = console.settings
        options = {"key": settings.file(settings.key), "read_deadline_s": 0.02}
        await node.stop()
        ledger = await asyncio.to_thread(Client.from_profile, settings.profile, **options)
        try:
            async with AsyncClient.from_profile(settings.profile, **options) as async_ledger:
                console.ledger, console.async_ledger = ledger, async_ledger
                yield
        finally:
            await asyncio.to_thread(ledger.close)
            self.web.console.ledger, self.web.console.async_ledger = working
            await node.start()


@pytest.fixture
async def busy(ledger_web, seller, hub, monkeypatch):
    monkeypatch.setattr(limits, "APPLY_WAIT_S", 0)
    (seller.place.directory / FILE_NAME).write_text(as_toml(seller.settings))
    team, main = await seller.team()
    secrets = {"lead": main, "amy": await add(seller, team, "amy", monthly=2_000)}
    ledger_web.render_pages()
    return BusyHub(ledger_web, seller, hub, team, secrets)
