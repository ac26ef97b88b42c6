"""A hold is renewed while its `with` block is open, and captures usage periodically."""

import asyncio
import gc
import weakref
from collections.abc import Callable

import pytest
from tests.client.conftest import Market

from tallystick import BlockingHold
from tallystick.base.blocking_calls import background_loop
from tallystick.holding._state import hold_state
from tallystick.holding.reservation import Hold, Reservation
from tallystick_ledger.state_rows import HoldRow, HoldStatus


@pytest.fixture
def reserve(market: Market) -> Callable[..., Reservation]:
    def make(**options: object) -> Reservation:
        options = {"payee": market.payee, "expires_in_s": 60} | options
        return market.client.holds.reserve(
            market.payer_account, market.payee_account, 100, **options
        )

    return make


async def row_of(market: Market, hold: Hold) -> HoldRow:
    (row,) = await market.client.holds.get([hold.id])
    assert row is not None
    return row


async def pass_time(market: Market, hold: Hold, seconds: float) -> None:
    """Advances time and fires the hold's timer."""
    market.cluster.clock.advance_s(seconds)
    renewer = hold_state(market.client._connection).renewer
    if hold in renewer._due_at_s:
        renewer._due_at_s[hold] = 0
    renewer._sweep(asyncio.get_running_loop().time())
    if tasks := market.client._connection.background_tasks._tasks:
        await asyncio.wait(tasks)


async def test_hold_is_renewed_through_minutes_without_usage(
    market: Market, reserve: Callable[..., Reservation]
) -> None:
    async with reserve() as hold:
        await pass_time(market, hold, 20)
        assert (await row_of(market, hold)).expires_at_ns == hold.expires_at_ns
        assert hold.left_s() == pytest.approx(40)  # nothing was due yet
        for seconds in (9.999, *[31] * 9):  # a timer can be a little early
            await pass_time(market, hold, seconds)
            assert hold.left_s() == pytest.approx(60)
        await hold.observe(30)
    row = await row_of(market, hold)
    assert (row.status, row.captured) == (HoldStatus.CAPTURED, 30)


async def test_observed_usage_is_captured_periodically(
    market: Market, reserve: Callable[..., Reservation]
) -> None:
    """A crashed process then loses only the last 30 seconds, not the whole response."""
    async with reserve() as hold:
        for used in (10, 25, 40):
            await hold.observe(used)
            await pass_time(market, hold, 31)
            row = await row_of(market, hold)
            assert (row.status, row.captured) == (HoldStatus.OPEN, used)
        await pass_time(market, hold, 31)  # no new usage, so nothing is written
        assert (await row_of(market, hold)).captured == 40


async def test_hold_without_context_manager_is_captured_before_expiry(
    market: Market, reserve: Callable[..., Reservation]
) -> None:
    hold = await reserve()
    await hold.observe(24)
    await pass_time(market, hold, 31)
    assert (await row_of(market, hold)).captured == 0
    await pass_time(market, hold, 19)
    row = await row_of(market, hold)
    assert (row.status, row.captured) == (HoldStatus.OPEN, 24)
    await hold.observe(32)
    await hold.end()
    assert (await row_of(market, hold)).captured == 32


async def test_payer_renews_hold_until_the_payee_ends_it(
    market: Market, reserve: Callable[..., Reservation]
) -> None:
    async with reserve(payee=None) as hold:
        await pass_time(market, hold, 31)
        assert hold.left_s() == pytest.approx(60)
        await market.client.holds.capture(hold.id, 5, final=True, signer=market.payee)
        await pass_time(market, hold, 31)  # rejected, which is harmless
        renewer = hold_state(market.client._connection).renewer
        assert not renewer._holds[hold].is_renewed
    assert not renewer._due_at_s


async def test_closing_the_client_releases_open_holds(
    market: Market, reserve: Callable[..., Reservation]
) -> None:
    async with reserve() as hold:
        await market.client.close()
        assert not hold.is_open
    async with market.new_client() as other:
        (row,) = await other.holds.get([hold.id])
    assert row is not None
    assert row.status is HoldStatus.RELEASED


def test_blocking_hold_starts_renewal_on_enter() -> None:
    class Twin:
        kept = is_open = False

        def keep_open(self) -> None:
            self.kept = True

    twin = Twin()
    BlockingHold(twin).__enter__()  # type: ignore[arg-type]
    asyncio.run_coroutine_threadsafe(asyncio.sleep(0), background_loop()).result()
    assert twin.kept


@pytest.mark.parametrize("is_renewed", [False, True])
async def test_closed_hold_is_freed_without_the_garbage_collector(
    reserve: Callable[..., Reservation], is_renewed: bool
) -> None:
    gc.disable()
    try:
        hold = await reserve()
        if is_renewed:
            hold.keep_open()
        await hold.capture(30, final=True)
        await hold.end()
        reference = weakref.ref(hold)
        del hold
        await asyncio.sleep(0)  # the current callback still refers to the task that placed it
        assert reference() is None
    finally:
        gc.enable()
