"""Background jobs are restarted when they fail."""

import asyncio
from contextlib import AsyncExitStack, closing

import pytest

from tallystick_gateway import ApiKeys, background, limits
from tallystick_gateway.customers.key_cache import KeyCache
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.database import Database


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr(limits, "RESTART_TASK_S", 0)
    monkeypatch.setattr(limits, "RELOAD_EVERY_S", 0)


async def test_a_task_is_restarted_until_its_stack_closes(caplog):
    errors = [KeyError("a secret"), asyncio.CancelledError(), DatabaseUnavailable("Gone.")]
    running, forever = asyncio.Event(), asyncio.Future()

    async def job():
        if errors:
            raise errors.pop()
        running.set()
        await forever

    async with AsyncExitStack() as stack:
        background.start(stack, job)
        await running.wait()
    assert forever.cancelled()
    assert caplog.text.count("job failed, and is restarted") == 3
    assert ("Gone." in caplog.text, "a secret" in caplog.text) == (True, False)


def test_a_blocking_job_is_restarted_until_it_returns():
    divisors = [1, 1, 0, 0]
    background.supervise_blocking(lambda: 1 / divisors.pop())
    assert divisors == [1]


async def test_api_keys_are_rejected_after_database_polling_crashes(tmp_path, monkeypatch):
    keys = ApiKeys(tmp_path)
    with closing(AsyncDatabase(keys.database, is_shared=False)) as database:
        cache = KeyCache(keys, database)
        monkeypatch.setattr(Database, "connect", lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            await cache.poll()
        with pytest.raises(DatabaseUnavailable):
            await cache.find("")
