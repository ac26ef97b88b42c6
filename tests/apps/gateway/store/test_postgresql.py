"""PostgreSQL's deadlines, poolers and failover."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

import psutil
import psycopg
import pytest
from sqlalchemy import func, select
from tests.apps.gateway import postgresql
from tests.apps.gateway.monitoring.cures import cured

from tallystick_gateway import ApiKeys, limits
from tallystick_gateway.customers.key_cache import KeyCache
from tallystick_gateway.customers.rate_limits import KeyRateLimits
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import STATE

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def server():
    with postgresql.running() as running:
        yield running


@pytest.fixture
def url(server):
    return server.create_database()


@pytest.fixture
def database(url, tmp_path, monkeypatch):
    with closing(Database(tmp_path, url)) as opened:
        monkeypatch.setattr(limits, "DATABASE_TIMEOUT_S", 1.5)
        yield opened


@pytest.fixture
def state(database):
    with closing(AsyncDatabase(database, is_shared=True)) as made:
        yield made


def revision(database):
    with database.connect() as connection:
        return connection.scalar(select(STATE.c.revision))


def test_one_timeout_replaces_all_silent_connections(database):
    with database.connect(is_bulk=True) as first, database.connect() as second:
        backends = [psutil.Process(x.scalar(func.pg_backend_pid())) for x in (first, second)]
    try:
        for each in backends:
            each.suspend()
        with pytest.raises(DatabaseUnavailable, match=r"no response within 1\.5 s"):
            revision(database)
        assert revision(database) == 0
    finally:
        for each in backends:
            each.resume()


def test_a_lost_replica_loses_its_lock(database):
    def wait():  # in the same thread, it would join the first change
        with database.change(is_bulk=True) as waiting:
            return waiting.revision

    with ThreadPoolExecutor() as pool, pytest.raises(DatabaseUnavailable), database.change():
        assert pool.submit(wait).result() == 1
    assert revision(database) == 1


async def test_a_locked_counter_fails_only_its_own_api_key(state, url, caplog):
    locked, other = (SimpleNamespace(family=x, rate_limit=9) for x in "ab")
    rates = KeyRateLimits(state)
    await rates.count_call(locked)
    with psycopg.connect(url) as session:
        session.execute("SELECT * FROM rate_counters FOR UPDATE")
        for _ in range(2):
            with pytest.raises(DatabaseUnavailable):
                await rates.count_call(locked)
        waiting = [asyncio.create_task(rates.count_call(locked)) for _ in range(6)]
        assert await asyncio.create_task(rates.count_call(other)) == 0
    await asyncio.gather(*waiting, return_exceptions=True)
    assert await rates.count_call(locked) == 0
    assert "A query failed" in caplog.text


async def test_a_read_only_connection_is_reported_and_replaced(database, state, caplog):
    cache = KeyCache(ApiKeys(database.directory, database=database), state)
    with database.connect() as connection:
        connection.exec_driver_sql("SET default_transaction_read_only = on")
    for expected in (True, False):
        await cache.refresh()
        assert state.is_read_only == expected
    assert "The database is read-only" in caplog.text


def test_a_read_only_database_is_a_problem(database, url):
    with psycopg.connect(url, autocommit=True) as session:
        setting = f'ALTER DATABASE "{session.info.dbname}" SET default_transaction_read_only = '
        session.execute(setting + "on")
        with cured(database.directory, ProblemKind.DATABASE_READ_ONLY, url=url):
            session.execute(setting + "off")


def test_the_second_host_is_used_if_the_first_is_down(url, tmp_path):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = url.replace("@", f"@127.0.0.1:{closed.getsockname()[1]},")
        with closing(Database(tmp_path, f"{url}?prepare_threshold=None")) as database:
            assert revision(database) == 0


def test_two_clients_share_one_session_through_pgbouncer(server, url, tmp_path):
    with server.pooled(url) as pooled:
        for _ in range(2):
            with closing(Database(tmp_path, pooled)) as database:
                assert {revision(database) for _ in range(10)} == {0}
        with psycopg.connect(pooled) as other:
            assert other.execute("SHOW statement_timeout").fetchone() == ("0",)
