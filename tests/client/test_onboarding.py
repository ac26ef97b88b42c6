"""Sign-up creates exactly one account and saves its keys, even if it is interrupted."""

import asyncio
import json
import stat
import threading
import time
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import Mock

import pytest
import pytest_asyncio
from tests.client.conftest import Market
from tests.client.fake_node import OPERATOR, Manner
from tests.client.memory_network import in_memory

from tallystick import AsyncClient, Customer, errors
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick.profile import write_profile
from tallystick.texts.address_book import FILE_NAME, AccountEntry, AddressBook, UnitEntry, load_book
from tallystick.texts.id_resolution import NamedIds
from tallystick.texts.text_files import write_text
from tallystick_ledger.records import LimitWindow


@pytest_asyncio.fixture
async def operator(market: Market) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(
        market.cluster.endpoints,
        market.cluster.genesis,
        tls=None,
        signer=OPERATOR,
        surroundings=market.surroundings,
    ) as client:
        yield client


async def charge(market: Market, customer: Customer, amount: int) -> None:
    """Has the service spend the customer's money."""
    await market.client.payments.transfer(market.payer_account, customer.account, amount)
    spender = customer.spender
    await market.client.payments.transfer(
        customer.account, market.payee_account, amount, signer=spender
    )


def said(customer: Customer) -> tuple[bytes, bytes, bytes]:
    spender = customer.spender
    return customer.account, spender.principal, spender.public_key


async def test_onboarding_adds_the_customer_to_the_address_book(
    market: Market, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(type(market.cluster.clock), "__call__", lambda _: time.time_ns())
    book = AddressBook(tmp_path / FILE_NAME)
    book.units["TOKEN"] = UnitEntry(market.unit, 3)
    book.save()
    write_key_file(tmp_path / "operator.key", KeyFile(OPERATOR))
    cluster = market.cluster
    (tmp_path / "genesis.bin").write_bytes(cluster.genesis.encode())
    endpoints = tuple(cluster.endpoints)
    write_profile(tmp_path / "tallystick.toml", endpoints=endpoints, ca=None, key="operator.key")
    async with AsyncClient.from_profile(tmp_path) as operator:
        for _ in range(2):
            customer = await operator.principals.onboard(tmp_path / "one", "TOKEN", name="ann")
        noted = load_book(tmp_path)
        assert noted.principals["ann"] == customer.spender.principal
        assert noted.accounts["ann.token"] == AccountEntry(customer.account, "TOKEN")
        with pytest.raises(errors.InvalidArgument, match="ann"):
            await operator.principals.onboard(tmp_path / "two", "TOKEN", name="ann")
        with pytest.raises(errors.InvalidArgument, match="Invalid address book name"):
            await operator.principals.onboard(tmp_path / "three", "TOKEN", name="Ann Smith")
        assert not (tmp_path / "three").exists()
        assert load_book(tmp_path) == noted


async def test_concurrent_names_share_writes_and_keep_those_of_others(tmp_path, monkeypatch):
    ids, unit, threads = NamedIds(tmp_path), b"u" * 16, []
    assert not ids.book.accounts
    other = load_book(tmp_path)
    other.principals["taken"] = b"t" * 16
    other.save()

    def write(path, text):
        threads.append(threading.current_thread())
        write_text(path, text)

    monkeypatch.setattr("tallystick.texts.address_book.write_text", write)
    names = [*(f"c{number}" for number in range(200)), "c0", "taken"]
    calls = [
        ids.note_customer(name, Mock(principal=bytes([n]) * 16), bytes([n + 1]) * 16, unit)
        for n, name in enumerate(names)
    ]
    results = await asyncio.gather(*calls, return_exceptions=True)
    assert results[:200] == [None] * 200
    assert [type(each) for each in results[200:]] == [errors.InvalidArgument] * 2
    saved = load_book(tmp_path)
    assert saved.principals == {"taken": b"t" * 16} | {f"c{n}": bytes([n]) * 16 for n in range(200)}
    assert saved.accounts == {f"c{n}": AccountEntry(bytes([n + 1]) * 16) for n in range(200)}
    assert len(threads) < 100
    assert threading.current_thread() not in threads
    other.principals["later"] = b"l" * 16
    other.save()
    assert ids.principal("later") == b"l" * 16
    assert ids.account("c7") == bytes([8]) * 16


async def test_a_customer_can_pay_within_its_limit(
    market: Market, operator: AsyncClient, tmp_path: Path
) -> None:
    directory = tmp_path / "customers" / "alice"
    customer = await operator.principals.onboard(directory, market.unit, daily_limit=50)
    await charge(market, customer, 50)
    with pytest.raises(errors.LimitExceeded) as caught:
        await charge(market, customer, 1)
    assert caught.value.window is LimitWindow.DAY
    messages = sum(len(node.messages) for node in market.cluster.nodes)
    assert said(await operator.principals.onboard(str(directory), market.unit)) == said(customer)
    assert sum(len(node.messages) for node in market.cluster.nodes) == messages
    assert {path.name for path in directory.glob("[!.]*")} == {
        *("owner.key", "spend.key", "customer.json")
    }
    assert all(stat.S_IMODE(path.stat().st_mode) == 0o600 for path in directory.iterdir())
    (directory / "owner.key").unlink()  # stored elsewhere
    assert said(await operator.principals.onboard(directory, market.unit)) == said(customer)
    assert said(Customer.load(str(directory))) == said(customer)


def test_loading_a_missing_customer_creates_nothing(tmp_path: Path) -> None:
    """A typo in a path creates neither a customer nor a directory."""
    with pytest.raises(errors.ConfigurationError, match=r"No onboarded customer found in .*alcie"):
        Customer.load(tmp_path / "alcie")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("step", [0, 1])
@pytest.mark.parametrize("manner", [Manner.COMMIT_AND_HANG, Manner.HANG], ids=["done", "not done"])
@pytest.mark.parametrize("hours_later", [0, 1])
@in_memory
async def test_onboarding_resumes_after_a_crash_at_any_point(
    market: Market,
    operator: AsyncClient,
    tmp_path: Path,
    step: int,
    manner: Manner,
    hours_later: int,
) -> None:
    """The call ends without a response, as in a crash. The ledger may or may not have committed."""
    node, accounts = market.cluster.nodes[0], len(market.cluster.ledger.state.accounts)
    if step:
        node.gate = None
    node.manners.extend([manner] if not step else [])
    directory = tmp_path / "alice"
    if step:
        real = market.cluster.ledger.submit
        calls: list[int] = []

        def submit(message: bytes) -> object:
            calls.append(1)
            if len(calls) == 1:
                node.manners.append(manner)
            return real(message)

        market.cluster.ledger.submit = submit  # type: ignore[method-assign,assignment]
    with pytest.raises(errors.OutcomeUnknown):
        await operator.principals.onboard(directory, market.unit, deadline_s=0.5)
    assert (directory / "owner.key").exists()
    with pytest.raises(errors.ConfigurationError, match="No onboarded customer"):
        Customer.load(directory)
    node.manners.clear()
    market.cluster.clock.advance_s(3600 * hours_later)
    market.cluster.ledger.tick()
    customer = await operator.principals.onboard(directory, market.unit)
    await charge(market, customer, 5)
    assert len(market.cluster.ledger.state.accounts) == accounts + 1
    assert set(json.loads((directory / "customer.json").read_text())) == {"principal", "account"}
