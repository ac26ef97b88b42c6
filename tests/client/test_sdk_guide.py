"""docs/guides/sdk.md: the example bills even on disconnect, and the tables match the code."""

import asyncio
import importlib.util
import inspect
import re
import sys
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import ModuleType
from typing import Any
from urllib.parse import urlencode

import pytest
import pytest_asyncio
from tests.client.conftest import Market, populate
from tests.client.fake_ledger import START_NS
from tests.client.fake_node import OPERATOR, FakeCluster
from tests.client.resources.sellers import CardSeller, small_card
from tests.manual import section

from tallystick import AsyncClient, Customer, errors
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick.prices.errors import PriceError
from tallystick.profile import write_profile
from tallystick.texts.address_book import AccountEntry, UnitEntry, load_book

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def page(repository_root: Path) -> str:
    return (repository_root / "docs/guides/sdk.md").read_text(encoding="utf-8")


class Service:
    """Stands in for the reader's own module in the example."""

    def __init__(self, market: Market) -> None:
        self.module = ModuleType("my_service")
        self.spoken = asyncio.Event()  # set once the model has produced its first words
        self.goes_on = asyncio.Event()
        vars(self.module).update(
            MODEL="m-small",
            MAX=1_000,
            answer=self.answer,
            customer_of=lambda _: Customer(market.payer_account, market.payer),
            shop=market.payee,
        )

    async def answer(self, prompt: str) -> AsyncIterator[tuple[str, str]]:
        yield prompt, "input=5,output=1"
        self.spoken.set()
        await self.goes_on.wait()
        yield "!", "input=5,output=2"


@pytest_asyncio.fixture
async def served(
    page: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[Any, Service, Market]]:
    """Loads the page's example verbatim, on a ledger that runs on the current time."""
    async with FakeCluster(1) as cluster:
        market = await populate(cluster)
        shop = await CardSeller.open(market)
        await small_card(shop)
        ahead_ns = time.time_ns() - cluster.clock.now_ns
        assert cluster.clock.now_ns >= START_NS
        assert ahead_ns > 0
        monkeypatch.setattr(type(cluster.clock), "__call__", lambda _: time.time_ns())
        home = tmp_path / "my-cluster"
        home.mkdir()
        (home / "genesis.bin").write_bytes(cluster.genesis.encode())
        write_key_file(home / "operator.key", KeyFile(OPERATOR))
        endpoints = tuple(cluster.endpoints)
        write_profile(home / "tallystick.toml", endpoints=endpoints, ca=None, key="operator.key")
        book = load_book(home)
        book.units["TOKEN"] = UnitEntry(market.unit, 3)
        book.accounts["shop.usd"] = AccountEntry(market.payee_account, "TOKEN")
        book.save()
        service = Service(market)
        monkeypatch.setitem(sys.modules, "my_service", service.module)
        monkeypatch.chdir(tmp_path)
        program = re.findall(r"```python\n(.*?)```", page, re.DOTALL)[1]
        assert len([line for line in program.splitlines() if line]) <= 45
        (tmp_path / "paid_endpoint.py").write_text(program)
        spec = importlib.util.spec_from_file_location(
            "paid_endpoint", tmp_path / "paid_endpoint.py"
        )
        assert spec is not None
        assert spec.loader is not None
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
        yield module, service, market
        await market.client.close()


async def post(
    app: Callable[..., Any], token: str, hangs_up: asyncio.Event | None = None
) -> list[dict[str, Any]]:
    """Sends a request by ASGI; returns what was sent back."""
    query = urlencode({"token": token, "prompt": "hello"}).encode()
    scope = {
        "type": "http",
        "asgi": {"version": "3.0"},
        "http_version": "1.1",
        "scheme": "http",
        "method": "POST",
        "path": "/chat",
        "raw_path": b"/chat",
        "root_path": "",
        "query_string": query,
        "headers": [],
        "client": None,
        "server": None,
    }
    answers: list[dict[str, Any]] = []
    asked = iter([{"type": "http.request", "body": b"", "more_body": False}])

    async def receive() -> dict[str, Any]:
        message = next(asked, None)
        if message is None:
            await (hangs_up or asyncio.Event()).wait()
            return {"type": "http.disconnect"}
        return message

    async def send(message: dict[str, Any]) -> None:
        answers.append(message)

    await app(scope, receive, send)
    return answers


async def earned(market: Market) -> int:
    row = market.cluster.ledger.state.accounts[market.payee_account]
    return int(row.credits_posted)


async def test_example_endpoint_charges_for_response_usage(
    served: tuple[Any, Service, Market],
) -> None:
    example, service, market = served
    service.goes_on.set()
    async with example.lifespan(example.app):
        start, *parts = await post(example.app, "alice")
        assert start["status"] == 200
        assert b"".join(part["body"] for part in parts) == b"hello!"
    assert await earned(market) == 5 * 2 + 2 * 8


async def test_disconnected_customer_is_charged_before_shutdown(
    served: tuple[Any, Service, Market],
) -> None:
    example, service, market = served
    async with example.lifespan(example.app):
        await post(example.app, "alice", service.spoken)
    assert await earned(market) == 5 * 2 + 1 * 8


async def test_customer_without_funds_gets_402(
    served: tuple[Any, Service, Market],
) -> None:
    example, service, _ = served
    example.MAX = 10**9
    async with example.lifespan(example.app):
        start, body = await post(example.app, "alice")
    assert start["status"] == 402
    assert b"balance is too low" in body["body"]
    assert not service.spoken.is_set()


async def test_response_is_truncated_when_funds_run_out(
    served: tuple[Any, Service, Market],
) -> None:
    example, service, market = served
    example.MAX = 20
    service.goes_on.set()
    async with example.lifespan(example.app):
        start, *parts = await post(example.app, "alice")
    assert start["status"] == 200
    assert b"".join(part["body"] for part in parts) == b"hello"
    assert await earned(market) == 5 * 2 + 1 * 8


def test_guide_lists_all_error_classes() -> None:
    """Covers direct subclasses of the root error and of record rejections only."""
    listed = set(re.findall(r"^\| `(\w+)` \|", section("guides/sdk.md", "Errors"), re.MULTILINE))
    parents = (errors.TallystickError, errors.RecordRefused)
    kinds = {kind.__name__ for parent in parents for kind in parent.__subclasses__()}
    public = {name for name in kinds if hasattr(errors, name)} | {PriceError.__name__}
    in_reference = re.findall(r"`(\w+)`", section("reference/errors.md", "Ledger"))
    assert public <= listed.union(in_reference)
    assert all(hasattr(errors, name) for name in listed - {PriceError.__name__})


def test_documented_timeouts_match_the_defaults(page: str) -> None:
    defaults = inspect.signature(AsyncClient.__init__).parameters
    said = dict(re.findall(r"^\| `(\w+_s)` \| (\d+) \|", page, re.MULTILINE))
    assert set(said) == {"read_deadline_s", "attempt_timeout_s", "valid_for_s"}
    assert all(defaults[name].default == int(value) for name, value in said.items())
