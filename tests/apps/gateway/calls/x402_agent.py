"""An agent that pays with the real `x402` package."""

from collections.abc import AsyncIterator
from dataclasses import dataclass

import openai
import pytest_asyncio
from tests.apps.gateway.agents import Change, payment_for
from tests.apps.gateway.conftest import Place
from x402 import x402Client
from x402.http.clients.httpx import x402HttpxClient

from tallystick import AccountId, AsyncClient, Client, Signer, SigningKey, X402Scheme
from tallystick.texts.address_book import AccountEntry, load_book
from tallystick_gateway import Gateway

ACCOUNT = "agent.token"


@dataclass
class Agent:
    """A funded payer that is unknown to the gateway."""

    place: Place
    signer: Signer
    account: AccountId

    def scheme(self) -> X402Scheme:
        home = self.place.directory.parent
        return X402Scheme(Client.from_profile(home, key=self.signer), ACCOUNT)

    def wallet(self) -> x402Client:
        return x402Client().register("tally:*", self.scheme())

    def models(self, gateway: Gateway) -> openai.AsyncOpenAI:
        http = x402HttpxClient(self.wallet())
        return openai.AsyncOpenAI(
            base_url=gateway.url, api_key="x402", http_client=http, max_retries=0
        )

    async def pay(self, gateway: Gateway, change: Change = lambda offer: offer) -> str:
        """Returns a payment for the call without sending it."""
        return await payment_for(gateway.url, self.wallet(), change)

    async def balance(self) -> int:
        row = self.place.market.cluster.ledger.state.accounts[self.account]
        return int(row.available)


@pytest_asyncio.fixture
async def agent(place: Place) -> AsyncIterator[Agent]:
    home, market = place.directory.parent, place.market
    async with AsyncClient.from_profile(home) as client:
        key = SigningKey(b"\x71" * 32)
        signer = Signer(key, (await client.principals.register(key)).id)
        account = (await client.accounts.open(market.unit, signer=signer)).id
    await market.client.units.issue(market.unit, account, 100_000)
    book = load_book(home)
    book.accounts[ACCOUNT] = AccountEntry(account, "TOKEN")
    book.save()
    yield Agent(place, signer, account)
