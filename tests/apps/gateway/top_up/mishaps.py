"""Interrupts a credit, or replaces the float that pays it."""

import asyncio

import pytest
from tests.apps.gateway.top_up.conftest import DAILY, USD, TopUpShop
from tests.apps.gateway.top_up.killed import STEPS

from tallystick import Client
from tallystick_gateway.problems.errors import CreditPending
from tallystick_gateway.top_up import open_float


async def interrupt(shop: TopUpShop, monkeypatch, step: str, account) -> None:
    """Leaves the payment `step` as a kill at that step does."""

    def fail(*_, **__):
        raise TimeoutError

    with monkeypatch.context() as patched:
        patched.setattr(*STEPS[step], fail)
        with pytest.raises(CreditPending):
            await shop.top_ups.credit("bank", step, account, USD)


async def replace_float(shop: TopUpShop, *, only_key: bool) -> None:
    def work():
        options = {"owner": shop.float_owner, "unit": "USD", "daily_limit": DAILY}
        existing = shop.settings.top_up if only_key else None
        with Client.from_profile(shop.settings.profile) as client:
            return open_float(client, shop.settings.directory, **options, existing=existing)

    shop.configure(top_up=await asyncio.to_thread(work))
