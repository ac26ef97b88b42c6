"""One worker's view of the expired holds that still count against customers' budgets."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from tallystick import AccountId
from tallystick_gateway.billing.expired_holds import ExpiredHold
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.store import expired_holds
from tallystick_gateway.store.async_database import AsyncDatabase


class ExpiredHolds:
    def __init__(self, database: AsyncDatabase, now_ns: Callable[[], int]) -> None:
        self._database = database
        self._now_ns = now_ns
        self._by_payer: dict[AccountId, list[ExpiredHold]] = {}
        self._read_until = 0  # the number of the last audit log entry that was read
        self._reading = asyncio.Lock()

    async def note(self, expired: ExpiredHold) -> None:
        """Stores a hold for all workers, or raises DatabaseUnavailable."""
        await self._database.run(partial(expired_holds.add, self._database.blocking, expired))

    async def of(self, account: AccountId) -> Sequence[ExpiredHold]:
        """Returns the holds that still count for a payer, as far as the database can be read."""
        with suppress(DatabaseUnavailable):
            await self._refresh()
        return self._current(account)

    async def by_payer(self) -> Mapping[AccountId, Sequence[ExpiredHold]]:
        """Returns the holds that still count, and forgets the others."""
        await self._refresh()
        self._by_payer = {x: holds for x in self._by_payer if (holds := self._current(x))}
        return dict(self._by_payer)

    def _current(self, account: AccountId) -> list[ExpiredHold]:
        now_ns = self._now_ns()
        return [each for each in self._by_payer.get(account, ()) if now_ns < each.until_ns]

    async def _refresh(self) -> None:
        async with self._reading:
            read = partial(expired_holds.added, self._database.blocking, self._read_until)
            added, self._read_until = await self._database.run(read)
            now_ns = self._now_ns()
            for each in (each for each in added if now_ns < each.until_ns):
                self._by_payer.setdefault(each.payer, []).append(each)
