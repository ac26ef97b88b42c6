"""Reads customers' balances for the seller, and keeps track of who is running low.

Only a customer's own SPEND key can read its balance, so each takes one request. A background sweep
therefore reads again only the balances that are low, are falling fast, or were read long ago.
"""

import asyncio
import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tallystick import AccessDenied, AccountId, AccountRow, AsyncClient, TallystickError
from tallystick.statements import reports
from tallystick.statements.reports import Dimension, Selection
from tallystick_console import limits
from tallystick_console.reports.projection_sync import ProjectionSync
from tallystick_gateway.customers.lookup import Lookup
from tallystick_gateway.problems.errors import log_bug
from tallystick_proto.clock import MonotonicEvent

_WEEK_DAYS: Final = 7
_WEEK_NS: Final = _WEEK_DAYS * 86_400 * 10**9
_SWEEP_BATCH: Final = 10
_FALLING_FAST: Final = 10  # more than this fraction of the balance was spent since it was read


@dataclass(frozen=True, slots=True)
class BalanceReading:
    """A balance with its holds, and the week's spending at that time. None if it is unreadable."""

    funds: int | None
    spent: int
    read_at: float

    @property
    def days_left(self) -> float:
        if self.funds is None or self.spent <= 0:
            return float("inf")
        return max(0, self.funds) * _WEEK_DAYS / self.spent


class Balances:
    """`has_swept` is whether all of the week's customers have been checked once. Set
    `is_wanted` to start the next sweep early.
    """

    def __init__(self, lookup: Lookup, client: AsyncClient, follower: ProjectionSync) -> None:
        """Call it on the event loop of `client`, and the other methods from threads."""
        self.has_swept = False
        self.is_wanted = MonotonicEvent()
        self._lookup = lookup
        self._client = client
        self._follower = follower
        self._loop = asyncio.get_running_loop()
        self._spent: dict[bytes, int] = {}
        self._readings: dict[bytes, BalanceReading] = {}

    def read(self, accounts: Collection[bytes]) -> dict[bytes, AccountRow]:
        """Returns the accounts for which the gateway has a SPEND key that still works."""
        rows, payers = {}, self._lookup.readers(accounts)

        async def read_one(account: AccountId) -> None:
            for payer in (each for each in payers if each.account == account):
                with suppress(AccessDenied):  # the customer has revoked this key
                    if row := await self._client.accounts.get(account, signer=payer.signer):
                        rows[bytes(account)] = row
                        return

        async def read_all() -> None:
            await asyncio.gather(*map(read_one, {each.account for each in payers}))

        asyncio.run_coroutine_threadsafe(read_all(), self._loop).result()
        for account in (each for each in accounts if each in self._spent):
            row = rows.get(account)
            funds = row.available + row.debits_pending if row else None
            self._readings[account] = BalanceReading(
                funds, self._spent.get(account, 0), time.monotonic()
            )
        return rows

    def low(self) -> dict[bytes, BalanceReading]:
        """Returns the customers that are running low, those with the fewest days left first."""
        found = [x for x in [*self._readings.items()] if x[1].days_left < limits.LOW_DAYS]
        closed = self._lookup.closed_among(account for account, _ in found)
        found = [each for each in found if each[0] not in closed]
        return dict(sorted(found, key=lambda each: (each[1].days_left, -each[1].spent)))

    def run(self) -> None:
        """Sweeps until the process ends."""
        while True:
            try:
                self._check_all_balances()
            except TallystickError:
                pass  # the follower logs an unreachable ledger
            except Exception as error:  # noqa: BLE001 - the next sweep must still come
                log_bug(error)
            time.sleep(limits.LOW_CHECK_PAUSE_S)
            self.is_wanted.wait(limits.LOW_CHECK_EVERY_S)
            self.is_wanted.clear()

    def _check_all_balances(self) -> None:
        follower = self._follower
        follower.refresh(limits.LOW_CHECK_EVERY_S)
        week = Selection([*follower.signers()], self._client.now_ns() - _WEEK_NS)
        # By paying account, because what grants pay does not lower a customer's balance.
        amounts = follower.read(
            lambda projection: reports.net_amounts(projection, week, Dimension.COUNTERPARTY),
            is_export=True,
        )
        self._spent = {account: amount for (_, account), amount in amounts.items()}
        self._readings = {x: y for x, y in [*self._readings.items()] if x in self._spent}
        due = sorted(filter(self._is_due, self._spent), key=lambda each: -self._spent[each])
        for start in range(0, len(due), _SWEEP_BATCH):
            self.read(due[start : start + _SWEEP_BATCH])
            time.sleep(_SWEEP_BATCH * limits.LOW_READ_PAUSE_S)
        self.has_swept = True

    def _is_due(self, account: bytes) -> bool:
        last = self._readings.get(account)
        if last is None or time.monotonic() > last.read_at + limits.LOW_RECHECK_S:
            return True
        change = abs(self._spent[account] - last.spent)
        is_falling = last.funds is not None and change * _FALLING_FAST > last.funds
        return is_falling or last.days_left < limits.LOW_DAYS
