"""Waits for a condition, or for a hold to expire."""

import asyncio
from collections.abc import Callable

import pytest
from tests.apps.gateway.conftest import Place

from tallystick_gateway import limits
from tallystick_gateway.billing.hold import Hold


async def until(is_so: Callable[[], bool]) -> None:
    """Waits for a condition, with a generous timeout."""
    async with asyncio.timeout(60):
        while not is_so():  # noqa: ASYNC110 - the ledger's state has no event
            await asyncio.sleep(0.01)


async def outlive_hold(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    """Skips to a new hold's renewal, waits for that attempt, and skips past the first expiry."""
    extend, attempted = Hold.extend, asyncio.Event()

    async def observed(*arguments) -> None:
        try:
            await extend(*arguments)
        finally:
            attempted.set()

    monkeypatch.setattr(Hold, "extend", observed)
    place.pass_time(limits.HOLD_LIFE_S // 2 + 1)
    await until(attempted.is_set)
    place.pass_time(limits.HOLD_LIFE_S // 2)
