"""Lets one task at a time, among all workers and commands, change a customer's keys and limits."""

import asyncio
from asyncio import to_thread
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from tallystick_gateway import limits
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.store import customer_leases, members
from tallystick_gateway.store.database import Database


@asynccontextmanager
async def lease(database: Database, account: str) -> AsyncIterator[None]:
    """Waits for a customer's lease, and holds it."""
    holder = members.new_id()

    async def renew() -> None:
        while True:
            await asyncio.sleep(limits.CUSTOMER_LEASE_S / 4)
            with suppress(DatabaseUnavailable):
                await to_thread(customer_leases.extend, database, holder)

    while not await to_thread(customer_leases.acquire, database, account, holder):  # noqa: ASYNC110
        await asyncio.sleep(limits.CUSTOMER_LEASE_POLL_S)
    renewal = asyncio.create_task(renew())
    try:
        yield
    finally:
        renewal.cancel()
        with suppress(DatabaseUnavailable):  # it expires, and the caller may have secrets to return
            await to_thread(customer_leases.release, database, holder)
