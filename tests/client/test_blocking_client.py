"""The blocking client mirrors the async client."""

import asyncio
import inspect
import pydoc
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import create_autospec

import pytest
from tests.client.conftest import Market, populate
from tests.client.fake_node import FakeCluster

from tallystick import AsyncClient, BlockingHold, Client, errors
from tallystick.base import blocking_calls
from tallystick.base.blocking_calls import _iterate_blocking
from tallystick.base.method_groups import groups_of
from tallystick.holding.reservation import Hold
from tallystick_ledger.records import Transfer
from tallystick_ledger.state_rows import AccountRow, HoldStatus

pytestmark = pytest.mark.thorough


@pytest.fixture
def shop() -> Iterator[tuple[Market, Client]]:
    cluster = FakeCluster()
    blocking_calls.run(cluster.__aenter__())
    market = blocking_calls.run(populate(cluster))
    with Client(
        cluster.endpoints,
        cluster.genesis,
        tls=None,
        signer=market.payer,
        surroundings=market.surroundings,
    ) as client:
        yield market, client
    blocking_calls.run(market.client.close())
    blocking_calls.run(cluster.__aexit__())


def test_blocking_client_journals_holds_and_returns_capture_receipts(
    shop: tuple[Market, Client],
) -> None:
    market, client = shop
    noted: list[bytes] = []
    accounts = (market.payer_account, market.payee_account)
    with client.holds.reserve(
        *accounts, 9, payee=market.payee, note_id=noted.append, valid_for_s=5
    ) as hold:
        assert noted == [hold.id]
        hold.observe(4)
        receipt = hold.end()
        assert receipt is not None
    assert receipt is hold.capture_receipt
    assert client.accounts.balance(market.payee_account, signer=market.payee) == 4


def test_rows_can_be_listed_inside_another_event_loop(shop: tuple[Market, Client]) -> None:
    market, client = shop
    expected = list(client.rows(AccountRow))

    async def notebook_cell() -> list[AccountRow]:
        return list(client.rows(AccountRow))

    assert asyncio.run(notebook_cell()) == expected
    assert market.payer_account in {row.account for row in expected}


def test_every_public_method_has_a_blocking_equivalent() -> None:
    ours = {name for name in dir(AsyncClient) if not name.startswith("_")}
    assert ours == {name for name in dir(Client) if not name.startswith("_")}


GROUPS = [(getattr(Client, name), kind) for name, kind in groups_of(AsyncClient).items()]


def test_each_blocking_group_wraps_the_async_group_of_its_name(shop: tuple[Market, Client]) -> None:
    _, client = shop
    for name, kind in groups_of(AsyncClient).items():
        assert type(getattr(client, name)._async_object) is kind


@pytest.mark.parametrize(("blocking_type", "async_type"), GROUPS)
def test_every_group_method_has_a_blocking_equivalent(
    blocking_type: type, async_type: type
) -> None:
    ours = {name for name in vars(async_type) if name == "__call__" or not name.startswith("_")}
    twins = {name for name in vars(blocking_type) if name == "__call__" or not name.startswith("_")}
    assert ours == twins


@pytest.mark.parametrize(
    ("blocking_type", "async_type"), [(Client, AsyncClient), (BlockingHold, Hold), *GROUPS]
)
def test_blocking_and_async_methods_have_the_same_parameters(
    blocking_type: type, async_type: type
) -> None:
    """Includes the hand-written methods."""
    compared = 0
    for name, method in inspect.getmembers(async_type, inspect.isfunction):
        twin = getattr(blocking_type, name, None)
        if not name.startswith("_") and inspect.isfunction(twin):
            wanted = list(inspect.signature(method).parameters)
            assert list(inspect.signature(twin).parameters) == wanted, name
            assert not inspect.iscoroutinefunction(twin)
            compared += 1
    assert compared


def test_blocking_client_supports_core_payment_operations(shop: tuple[Market, Client]) -> None:
    market, client = shop
    receipt = client.payments.transfer(market.payer_account, market.payee_account, 40)
    assert client.accounts.balance(market.payee_account, signer=market.payee) == 40
    assert client.get_envelope(receipt.sequence).receipt == receipt
    with client.holds.reserve(
        market.payer_account, market.payee_account, 100, payee=market.payee
    ) as hold:
        hold.capture(30)
    (row,) = client.holds.get([hold.id])
    assert row is not None
    assert (row.status, row.captured) == (HoldStatus.RELEASED, 30)
    with pytest.raises(errors.InsufficientFunds):
        client.payments.transfer(market.payer_account, market.payee_account, 10**9)
    assert client.send(_transfer(market)).ok
    newest = next(client.history(market.payer_account))
    assert client.history.page(market.payer_account).records[0] == newest
    with client.stream() as stream:
        draft_envelope = client.draft()
        draft_envelope.add(_transfer(market))
        outcome = stream.send(draft_envelope.seal().envelope).result()
    assert outcome.ok


def test_concurrent_threads_can_pay_through_one_client(shop: tuple[Market, Client]) -> None:
    market, client = shop
    with ThreadPoolExecutor(16) as pool:
        calls = [
            pool.submit(client.payments.transfer, market.payer_account, market.payee_account, 1)
            for _ in range(200)
        ]
        for call in calls:
            call.result()
    assert client.accounts.balance(market.payee_account, signer=market.payee) == 200


def test_blocking_call_in_an_event_loop_recommends_async_client(
    shop: tuple[Market, Client],
) -> None:
    market, client = shop

    async def wrong() -> None:
        with pytest.raises(RuntimeError, match="AsyncClient"):
            client.accounts.balance(market.payee_account, signer=market.payee)

    async def blocking() -> None:
        with pytest.warns(RuntimeWarning, match="AsyncClient") as warned:
            assert (
                client.accounts.balance(market.payer_account)
                == client.accounts.balance(market.payer_account)
                > 0
            )
        assert len(warned) == 1

    blocking_calls.run(wrong())
    blocking_calls._warn_once_of_blocking.cache_clear()
    asyncio.run(blocking())


def test_help_shows_method_signatures_and_docstrings() -> None:
    shown = pydoc.plain(pydoc.render_doc(Client.payments.transfer))
    assert "\ntransfer(self, debit_account: " in shown
    assert ", deadline_s: float | None = None) -> tallystick.results.Receipt\n" in shown
    assert "InsufficientFunds: The balance is too low, even including held funds.\n" in shown
    assert "-> collections.abc.Iterator" in pydoc.plain(pydoc.render_doc(Client.history))


async def test_mocks_enforce_client_method_signatures() -> None:
    client = create_autospec(AsyncClient, instance=True)
    client.payments.transfer.return_value = 1
    assert await client.payments.transfer("mine", "theirs", 5) == 1
    await client.accounts.open("usd")
    await client.cards.end("card")
    with pytest.raises(TypeError):
        await client.payments.transfer("mine", "theirs")


def _transfer(market: Market) -> Transfer:

    return Transfer(market.payer_account, market.payee_account, 1)


def test_ctrl_c_during_an_iteration_stays_a_keyboard_interrupt() -> None:
    ended = threading.Event()

    async def items():
        try:
            await asyncio.sleep(0.05)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            await asyncio.Event().wait()
            yield
        finally:
            await asyncio.sleep(0.05)
            ended.set()

    with pytest.raises(KeyboardInterrupt):
        next(_iterate_blocking(items()))
    assert ended.wait(30)
