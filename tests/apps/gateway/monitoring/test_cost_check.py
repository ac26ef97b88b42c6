"""A gateway without a console compares its rate card with the prices in its server's list."""

import pytest
from tests.apps.gateway.billing_vendors import OpenAi
from tests.apps.gateway.fake_vendor import KEY, running_vendor
from tests.apps.gateway.monitoring.cures import cured

from tallystick_gateway import Gateway, limits
from tallystick_gateway.monitoring import expiry_scan, watchdog
from tallystick_gateway.problems.seller_problems import ProblemKind


@pytest.mark.thorough
async def test_a_rate_card_is_reported_until_the_vendor_lowers_its_price(place, monkeypatch):
    monkeypatch.setattr(watchdog, "START_AFTER_S", 0)
    monkeypatch.setattr(expiry_scan, "EVERY_S", 0.05)
    monkeypatch.setattr(limits, "MODEL_FACTS_CACHE_S", 0)
    monkeypatch.setenv("VENDOR_KEY", KEY)
    pricing = {"unit": "TOKEN", "per_tokens": 10**6, "input": "999999999"}
    with running_vendor(OpenAi, lists={"models": [{"id": "gpt-4o", "pricing": pricing}]}) as vendor:
        route = {"upstream": vendor.url, "secret_variable": "VENDOR_KEY", "model": "gpt-4o"}
        async with (
            Gateway(place.settings(route | {"prices": None})),
            cured(place.directory, ProblemKind.BELOW_COST, "< 999999999"),
        ):
            pricing["input"] = "0"
