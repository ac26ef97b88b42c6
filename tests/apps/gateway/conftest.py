"""A gateway between a fake model server and a ledger that follows the specification."""

import json
import time
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import aiohttp
import pytest
import pytest_asyncio
from tests.apps.gateway import fake_model
from tests.apps.gateway.fake_model import FakeModel
from tests.apps.gateway.prepared_database import copy_empty_database
from tests.client.conftest import Market, populate
from tests.client.fake_node import OPERATOR, FakeCluster
from tests.client.resources.sellers import CardSeller, small_card

from tallystick import CaptureSource, CardId, NameKind
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick.profile import write_profile
from tallystick.texts.address_book import UnitEntry, load_book
from tallystick_gateway import ApiKeys, Gateway, Payer, Settings, limits
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.records import Capture, Record, decode, head_fields

_R = TypeVar("_R", bound=Record)
# Per million tokens, in a unit with three decimals: 2 and 8 minor units per token.
INPUT, OUTPUT = 2, 8
PRICES = {"input": "2000", "output": "8000"}
MODEL = {"model": "m-small"}
HELLO = [{"role": "user", "content": "Hello!"}]


@dataclass
class Reply:
    """A whole HTTP response."""

    status: int
    headers: Mapping[str, str]
    text: str

    @property
    def json(self) -> Any:
        return json.loads(self.text)

    @property
    def events(self) -> list[Any]:
        lines = (line[6:] for line in self.text.split("\n") if line.startswith("data: "))
        return [json.loads(line) for line in lines if line != "[DONE]"]

    @property
    def error(self) -> tuple[int, str]:
        return self.status, self.json["error"]["code"]


@dataclass
class Place:
    """A ledger with a customer, the gateway's directory, and a model server."""

    market: Market
    model: FakeModel
    directory: Path
    api_key: str
    shop: CardSeller
    card: CardId | None = None  # the shop's card for m-small, with the same prices
    ahead_ns: int = 0  # offset of the ledger's clock

    def settings(self, route: dict[str, Any] | None = None, **more: Any) -> Settings:
        priced = {"upstream": self.model.url, "max_output": 100, "running_usage": True}
        lines = {
            "directory": self.directory,
            "profile": self.directory.parent,
            "unit": "TOKEN",
            "account": self.market.payee_account.hex(),
            "price_key": "meter.key",
            "listen": "127.0.0.1:0",
            "routes": {"m-small": priced | {"prices": PRICES} | (route or {})},
        }
        return Settings.model_validate(lines | more)

    def client(self, gateway: Gateway, **more: Any) -> Any:
        import openai  # noqa: PLC0415 - it takes seconds, and other folders import this module

        return openai.AsyncOpenAI(
            base_url=gateway.url, api_key=self.api_key, **({"max_retries": 0} | more)
        )

    async def post(self, gateway: Gateway, path: str, body: Any, **headers: str) -> Reply:
        """Sends a raw HTTP request for m-small. A body of None sends a GET."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(MODEL | body)
        url = gateway.url.removesuffix("/v1") + path if path[0] == "/" else f"{gateway.url}/{path}"
        headers = {"Authorization": f"Bearer {self.api_key}"} | headers
        async with (
            aiohttp.ClientSession() as session,
            session.request(
                "GET" if body is None else "POST", url, data=data, headers=headers
            ) as got,
        ):
            return Reply(got.status, got.headers, await got.text())

    async def chat(self, gateway: Gateway, **fields: Any) -> Reply:
        return await self.post(gateway, "chat/completions", {"messages": HELLO} | fields)

    def pass_time(self, seconds: int) -> None:
        """Advances the ledger's clock and the gateway's timers.

        Give the gateway the cluster's clock too, or its read tokens expire after half a minute.
        """
        self.ahead_ns += seconds * 10**9
        self.market.cluster.loop_clock.advance_s(seconds)

    def key_for(self, payer: Payer, name: str) -> str:
        return ApiKeys(self.directory).make(name, payer)

    def sent(self, kind: type[_R]) -> list[_R]:
        """Returns all records of a kind that the ledger received, including rejected ones."""
        return [
            decode(head.data)
            for entry in self.market.cluster.ledger.log
            for head in Envelope.parse(entry.envelope).heads()
            if head_fields(head.data)[0] == kind.KIND
        ]

    @property
    def charged(self) -> list[tuple[int, int, CaptureSource]]:
        """Returns each charge's prompt and output tokens, and the source of the counts."""
        meters = [self.shop.name(NameKind.METER, text) for text in ("input", "output")]
        found = []
        for record in self.sent(Capture):
            counts = dict(record.usage.lines)
            found.append((*(counts.get(each, 0) for each in meters), record.source))
        return found

    @property
    def earned(self) -> int:
        """Returns the total paid to the gateway's account."""
        row = self.market.cluster.ledger.state.accounts[self.market.payee_account]
        return int(row.credits_posted)

    @property
    def held(self) -> int:
        """Returns the customer's amount on hold."""
        row = self.market.cluster.ledger.state.accounts[self.market.payer_account]
        return int(row.debits_pending)


@pytest_asyncio.fixture
async def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Place]:
    monkeypatch.setattr(limits, "MAX_LAG_S", 60)  # a stall must not turn other errors into 429
    async with FakeCluster(1) as cluster, fake_model.running() as model:
        market = await populate(cluster)
        shop = await CardSeller.open(market)
        card = await small_card(shop)
        (tmp_path / "genesis.bin").write_bytes(cluster.genesis.encode())
        write_key_file(tmp_path / "operator.key", KeyFile(OPERATOR))
        endpoints = tuple(cluster.endpoints)
        write_profile(
            tmp_path / "tallystick.toml", endpoints=endpoints, ca=None, key="operator.key"
        )
        book = load_book(tmp_path)
        book.units["TOKEN"] = UnitEntry(market.unit, 3)
        book.save()
        directory = tmp_path / "gateway"
        directory.mkdir()
        copy_empty_database(directory)
        payee = market.payee
        write_key_file(directory / "meter.key", KeyFile(payee.key, payee.principal, "shop"))
        payer = Payer(market.payer_account, market.payer.principal, market.payer)
        made = Place(market, model, directory, "", shop, card)
        clock = type(cluster.clock)
        monkeypatch.setattr(clock, "__call__", lambda _: time.time_ns() + made.ahead_ns)
        made.api_key = made.key_for(payer, "ann")
        yield made
        await market.client.close()


@pytest.fixture
def long_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests without an outage. gRPC's deadlines use real time, which a stall does not stop."""
    for name in ("PROBE_DEADLINE_S", "RESERVE_DEADLINE_S", "RECEIPT_WAIT_S", "DATABASE_TIMEOUT_S"):
        monkeypatch.setattr(limits, name, 60)
