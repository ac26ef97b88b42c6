"""Lets a call wait for funds that are on hold for the same customer's other calls.

A refused RESERVE is a record in the ledger's log, so polling would fill the log. Instead, a refused
call waits until one of this gateway's holds on the account has ended, and then retries once. Calls
retry in the order of their arrival, and new calls queue behind those that wait.

A call that exceeds its own SPEND key's limit waits in that key's queue instead, so that one member
of a team does not hold up the others.

Nobody waits for money that other payees hold, because the gateway is not notified of its release.
Nor is it notified by its other workers, so with several of them a call also retries after a pause.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass
from functools import partial
from heapq import heappop, heappush
from itertools import count
from typing import Final, TypeVar

from tallystick import (
    AccountId,
    CapExceeded,
    CardNotFound,
    CardRefused,
    FundsHeld,
    LimitExceeded,
    LimitTarget,
    QuoteRefused,
    RecordRefused,
)
from tallystick_gateway import limits
from tallystick_gateway.problems.errors import FundsBusy

_T = TypeVar("_T")
MANDATE_EXCEEDED: Final = "MANDATE_EXCEEDED"
# These may concern one model only, so they are not cached for the customer.
_ABOUT_PRICES: Final = (CardNotFound, CardRefused, QuoteRefused, CapExceeded)


class _AccountQueue:
    """The queue of calls that are waiting for one paying account's funds.

    `active` counts open holds and RESERVEs in flight, and `ended` the holds that have ended.
    `calls` counts the calls that want a hold. `refusal` is the latest for lack of money.
    """

    def __init__(self) -> None:
        self.active = 0
        self.ended = 0
        self.calls = 0
        self.refusal: RecordRefused | None = None
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []

    @property
    def waiting(self) -> int:
        return sum(not turn.done() for _, turn in self._waiting)

    async def wait(self, position: int, deadline: float, *, wake_first: bool) -> None:
        """Waits for this call's turn to retry its hold. Calls with a lower `position` go first.

        Raises:
            TimeoutError: The deadline, in loop time, came first.
        """
        turn = asyncio.get_running_loop().create_future()
        heappush(self._waiting, (position, turn))
        if wake_first:
            self.wake_next()
        try:
            async with asyncio.timeout_at(deadline):
                await turn
        except (TimeoutError, asyncio.CancelledError):
            if turn.done() and not turn.cancelled():
                self.wake_next()  # the turn came at the last moment: pass it on
            raise

    def wake_next(self) -> None:
        while self._waiting:
            _, turn = heappop(self._waiting)
            if not turn.done():
                turn.set_result(None)
                return


@dataclass(frozen=True, slots=True)
class _CachedRefusal:
    """A cached rejection of a hold, with its event loop time. `ended` is how many of the holds
    of `queue` had closed by that time.
    """

    error: RecordRefused
    amount: int
    queue: _AccountQueue
    ended: int
    refused_at: float


class WaitQueue:
    def __init__(self, *, is_shared: bool = False) -> None:
        """Creates the wait queue. `is_shared` is whether other workers create holds."""
        self._accounts: dict[bytes, _AccountQueue] = {}  # by account or by SPEND key
        self._refusals: OrderedDict[Hashable, _CachedRefusal] = OrderedDict()
        self._positions = count()
        self._is_shared = is_shared

    @property
    def waiting(self) -> int:
        return sum(each.waiting for each in [*self._accounts.values()])

    def has_calls(self, account: AccountId) -> bool:
        return account in self._accounts

    async def reserve(
        self,
        account: AccountId,
        reserve: Callable[[], Awaitable[_T]],
        timeout_s: float,
        *,
        spender: Hashable,
        amount: int,
        key: bytes | None = None,
        budget_level: int = 0,
    ) -> _T:
        """Creates a hold, waiting first if the funds are tied up in this gateway's other holds.

        `reserve` sends the RESERVE, again after each wait. `spender` identifies whose limits apply.
        Call `hold_ended` with the paying `account` and SPEND `key` when the hold has ended.
        See `Payer` for `budget_level`.

        Raises:
            FundsBusy: The money was not released in time.
            TallystickError: What `reserve` raises.
        """
        turn = next(self._positions), asyncio.get_running_loop().time() + timeout_s
        shared = partial(
            self._reserve_in, account, reserve, turn, spender, amount, budget_level, is_key=False
        )
        names = [each for each in (account, key) if each]
        for name in names:
            self._accounts.setdefault(name, _AccountQueue()).calls += 1
        try:
            if key is None:
                return await shared()
            return await self._reserve_in(
                key, shared, turn, (spender, key), amount, budget_level, is_key=True
            )
        finally:
            for name in names:
                self._accounts[name].calls -= 1
                self._forget_if_idle(name)

    async def _reserve_in(
        self,
        name: bytes,
        reserve: Callable[[], Awaitable[_T]],
        turn: tuple[int, float],
        spender: Hashable,
        amount: int,
        budget_level: int,
        *,
        is_key: bool,
    ) -> _T:
        queue = self._accounts[name]
        loop, (position, deadline) = asyncio.get_running_loop(), turn
        cached = self._cached_refusal(spender, amount, queue)
        if cached is not None and not (queue.active and self._may_pass(cached)):
            raise cached.with_traceback(None)
        queue.refusal = queue.refusal or cached
        must_wait, wake_first = cached is not None or queue.waiting > 0, False
        while True:
            if must_wait:
                try:
                    await queue.wait(position, deadline, wake_first=wake_first)
                except TimeoutError:
                    raise FundsBusy from queue.refusal
            queue.active += 1
            ended = queue.ended
            try:
                result = await reserve()
            except BaseException as error:
                queue.active -= 1
                is_about_key = _is_about_key(error, budget_level)
                is_ours = is_about_key == is_key and not isinstance(error, _ABOUT_PRICES)
                if isinstance(error, RecordRefused) and is_ours:
                    queue.refusal = error
                    self._cache(spender, _CachedRefusal(error, amount, queue, ended, loop.time()))
                    is_held = isinstance(error, FundsHeld) or getattr(error, "by_holds", False)
                    if self._is_shared and is_held and not queue.active:
                        queue.active += 1  # stands for the other workers' holds
                        loop.call_later(limits.REFUSAL_CACHE_S, self.hold_ended, name)
                    if self._may_pass(error) and (queue.active or queue.ended != ended):
                        must_wait, wake_first = True, queue.ended != ended
                        continue
                queue.wake_next()
                raise
            queue.wake_next()  # there may be money for more
            return result

    def hold_added(self, account: AccountId) -> None:
        """Registers a hold that the customer created. Call `hold_ended` when the hold closes."""
        self._accounts.setdefault(account, _AccountQueue()).active += 1

    def hold_ended(self, account: bytes, key: bytes | None = None) -> None:
        """Records that a hold has closed, and lets the account's next waiting call retry."""
        for name in filter(None, (account, key)):
            queue = self._accounts[name]
            queue.active -= 1
            queue.ended += 1
            queue.wake_next()
            self._forget_if_idle(name)

    def _forget_if_idle(self, name: bytes) -> None:
        if not (self._accounts[name].active or self._accounts[name].calls):
            del self._accounts[name]

    def _cache(self, spender: Hashable, refusal: _CachedRefusal) -> None:
        refusals, expired_at = self._refusals, refusal.refused_at - limits.REFUSAL_CACHE_S
        refusals[spender] = refusal
        refusals.move_to_end(spender)
        while (
            len(refusals) > limits.MAX_CACHE_ENTRIES
            or next(iter(refusals.values())).refused_at < expired_at
        ):
            refusals.popitem(last=False)

    def _cached_refusal(
        self, spender: Hashable, amount: int, queue: _AccountQueue
    ) -> RecordRefused | None:
        last = self._refusals.get(spender)
        if last is None or amount < last.amount:
            return None
        if last.queue.ended != last.ended or (queue is not last.queue and queue.ended):
            return None  # a hold has ended since
        age_s = asyncio.get_running_loop().time() - last.refused_at
        return last.error if age_s < limits.REFUSAL_CACHE_S else None

    def _may_pass(self, error: RecordRefused) -> bool:
        """Whether a rejected hold might succeed once other holds have closed."""
        if isinstance(error, LimitExceeded):
            return error.by_holds
        return isinstance(error, FundsHeld) or error.code == MANDATE_EXCEEDED


def _is_about_key(error: BaseException, budget_level: int) -> bool:
    return (
        isinstance(error, LimitExceeded)
        and error.scope is LimitTarget.KEY
        and error.above <= budget_level
    )
