"""What a program leaves to the garbage collector is captured, released and closed."""

import asyncio
import gc
import sqlite3
import subprocess
import sys
import warnings
from contextlib import closing
from unittest.mock import patch

import pytest
from tests.apps.gateway.processes import ACME, MONEY, ledger, whose
from tests.client.conftest import populate
from tests.client.fake_node import FakeCluster
from tests.client.outcomes import outage

import tallystick as ts
from tallystick.base import blocking_calls
from tallystick.holding import blocking_hold
from tallystick.transport import finalization


@pytest.fixture
def _young_garbage():
    """Stops automatic collection, so that a quick `gc.collect(0)` finds the test's garbage."""
    gc.disable()
    yield
    gc.enable()


@pytest.fixture
def blocking():
    cluster = blocking_calls.run(FakeCluster(1).__aenter__())
    market = blocking_calls.run(populate(cluster))
    options = {"tls": None, "signer": market.payer, "surroundings": market.surroundings}
    with ts.Client(cluster.endpoints, cluster.genesis, **options) as client:
        yield market, client
    blocking_calls.run(market.client.close())
    blocking_calls.run(cluster.__aexit__())


def assert_captured_and_closed(market, amount):
    (row,) = market.cluster.ledger.state.holds
    assert (row.captured, row.is_open) == (amount, False)


@pytest.mark.usefixtures("_young_garbage")
@pytest.mark.parametrize("thread", ["the SDK's", "one that holds a lock of the SDK"])
def test_a_collected_block_captures_and_releases(blocking, thread):
    market, client = blocking

    def stream():
        accounts = market.payer_account, market.payee_account
        with client.holds.reserve(*accounts, 100, payee=market.payee) as hold:
            hold.observe(7)
            yield

    async def collect():
        gc.collect(0)

    cycle = [stream()]
    cycle += [next(cycle[0]), cycle]
    del cycle
    if thread == "the SDK's":
        blocking_calls.run(collect())
    else:
        with blocking_calls._LOCKS[0]:
            gc.collect(0)
    blocking_calls.run(client._connection.background_tasks.close(20))
    assert_captured_and_closed(market, 7)


@pytest.mark.usefixtures("_young_garbage")
async def test_a_collected_task_captures_and_releases(market):
    served = asyncio.Event()

    async def call():
        accounts = market.payer_account, market.payee_account
        async with market.client.holds.reserve(*accounts, 100, payee=market.payee) as hold:
            await hold.observe(7)
            served.set()
            await asyncio.Future()

    asyncio.create_task(call())  # noqa: RUF006 - it is meant to be lost
    await served.wait()
    await asyncio.to_thread(gc.collect, 0)
    await market.client._connection.background_tasks.close(20)
    assert_captured_and_closed(market, 7)


@pytest.mark.usefixtures("_young_garbage")
def test_a_collected_generator_can_report_its_usage_and_close_its_client(blocking):
    market, client = blocking

    def stream():
        accounts = market.payer_account, market.payee_account
        with client, client.holds.reserve(*accounts, 100, payee=market.payee) as hold:
            try:
                yield
            finally:
                hold.observe(7)

    async def collect():
        gc.collect(0)
        await asyncio.sleep(0)
        await blocking_calls._CLEANUPS.close(20)

    cycle = [stream()]
    cycle += [next(cycle[0]), cycle]
    del cycle
    blocking_calls.run(collect())
    assert_captured_and_closed(market, 7)


def test_a_child_ends_an_inherited_hold_that_it_enters(blocking):
    market, client = blocking
    hold = client.holds.reserve(market.payer_account, market.payee_account, 9, payee=market.payee)
    hold._async_object._process_id = 0  # as after a fork
    with hold:
        pass
    assert_captured_and_closed(market, 0)


def test_a_blocking_call_needs_no_lock_that_the_collector_may_have_interrupted(blocking):
    with blocking_calls._LOCKS[0]:
        assert blocking[1].status()


def test_callbacks_run_in_their_callers_thread(blocking):
    market, client = blocking
    accounts = {"payer_account": market.payer_account, "payee_account": market.payee_account}
    hold = client.holds.reserve(*accounts.values(), 9).id

    def ask_payer(hold, amount):
        database.execute("SELECT 1")  # which no other thread may do
        client.holds.extend(hold, amount)

    with closing(sqlite3.connect(":memory:")) as database:
        options = {"sizing": ts.RollingP95(ts.PastCaptures()), "signer": market.payee}
        with client.holds.serve(hold, 80, ask_payer=ask_payer, **options) as served:
            served.observe(30)
    assert_captured_and_closed(market, 30)


def test_the_blocking_client_accepts_a_hold(blocking):
    market, client = blocking
    accounts = {"payer_account": market.payer_account, "payee_account": market.payee_account}
    hold = client.holds.reserve(*accounts.values(), 9).id
    offer = accounts | {"terms": None, "min_amount": 9, "duration_s": 9, "signer": market.payee}
    with client.holds.accept(hold, **offer) as held:
        with pytest.raises(ts.HoldNotAccepted, match="used"):
            client.holds.accept(hold, **offer)
        held.observe(7)
    assert_captured_and_closed(market, 7)


@pytest.mark.usefixtures("_young_garbage")
@pytest.mark.parametrize("last_user", ["client", "group", "hold", "stream"])
async def test_sockets_are_closed_after_their_last_user(market, last_user):
    client, accounts = market.new_client(), (market.payer_account, market.payee_account)
    async with client.holds.reserve(*accounts, 100, payee=market.payee) as hold:
        await hold.observe(7)
    users = {"client": client, "group": client.payments, "hold": hold, "stream": client.stream()}
    pool, kept = client._connection.pool, [users[last_user]]
    del client, hold, users
    with warnings.catch_warnings(record=True, action="always") as seen:
        gc.collect(0)
        assert not [each for each in seen if "Tallystick" in str(each.message)]
        kept.clear()
        gc.collect(1)
    assert any(x.category is ResourceWarning and "Tallystick" in str(x.message) for x in seen)
    await asyncio.sleep(0)
    await asyncio.gather(*finalization._CLOSING)
    assert not pool.has_connections


PROGRAM = """
import gc, os, sys, time, warnings
import psutil, tallystick as ts
from tests.apps.gateway.processes import ACME, SHOP, whose
from pathlib import Path

home = Path(sys.argv[1])
acme, shop = ts.Signer(ACME, whose(home, "acme")), ts.Signer(SHOP, whose(home, "shop"))
client = ts.Client.from_profile(home, key=acme)
revenue = client.accounts.open("USD", signer=shop).id

def stream(client):
    with client.holds.reserve("acme.usd", revenue, 100, payee=shop) as hold:
        for amount in (1, 2):
            hold.observe(amount)
            hold.extend(1)
            try:
                yield
            except GeneratorExit:
                return

before = psutil.Process().num_fds()
for _ in range(20):
    list(stream(ts.Client.from_profile(home, key=acme)))
while psutil.Process().num_fds() > before + 3:
    gc.collect()
    time.sleep(0.05)

unfinished = stream(client)
next(unfinished)
if not os.fork():
    warnings.simplefilter("error", ResourceWarning)
    del client, unfinished
    gc.collect()
    sys.exit()
os.wait()
next(unfinished)
"""


@pytest.mark.cluster
@pytest.mark.extended
def test_a_program_drops_clients_forks_and_exits_inside_a_block(tmp_path, repository_root):
    with ledger(tmp_path, 1):
        command = sys.executable, "-c", PROGRAM, tmp_path
        ran = subprocess.run(
            command, cwd=repository_root, capture_output=True, timeout=50, check=False
        )
        assert (ran.returncode, ran.stderr) == (0, b"")
        acme = ts.Signer(ACME, whose(tmp_path, "acme"))
        with ts.Client.from_profile(tmp_path, key=acme) as client:
            assert client.accounts.balance("acme.usd") == MONEY - 21 * 2


def test_a_failed_blocking_block_is_not_retryable(blocking):
    market, client = blocking
    for own in (None, outage()):
        hold = client.holds.reserve(market.payer_account, market.payee_account, 9)
        with patch.object(ts.BlockingHold, "end", side_effect=outage()):
            if own:
                hold.__exit__(type(own), own, None)
            else:
                with pytest.raises(ts.ConnectionFailed) as caught, hold:
                    pass
        assert not (own or caught.value).retryable


def test_only_the_process_that_used_a_hold_ends_it_at_exit(blocking, monkeypatch):
    market, client = blocking
    monkeypatch.setattr(blocking_hold, "_ENTERED", {})
    accounts = market.payer_account, market.payee_account
    with client.holds.reserve(*accounts, 9, payee=market.payee) as hold:
        hold._async_object._process_id = 0  # as after a fork
        blocking_hold._end_entered_holds()
    hold.observe(7)
    blocking_hold._end_entered_holds()
    assert_captured_and_closed(market, 7)
