"""Makes a hub check for expiries quickly, and follows its advice."""

import asyncio

import pytest
from tests.apps.gateway.monitoring.cures import words_of
from tests.campaign.operator_actions import run

from tallystick_gateway import limits
from tallystick_gateway.monitoring import expiry_scan, watchdog


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch):
    monkeypatch.setattr(watchdog, "START_AFTER_S", 0)
    monkeypatch.setattr(expiry_scan, "EVERY_S", 0.2)
    monkeypatch.setattr(expiry_scan, "KEY_PAUSE_S", 0)
    monkeypatch.setattr(expiry_scan, "_PAGE_KEYS", 1)
    monkeypatch.setattr(limits, "COMMISSION_EVERY_S", 0.2)
    monkeypatch.setattr(limits, "REFUSAL_CACHE_S", 0)


async def apply(place, problem, **placeholders):
    """Runs a problem's command as the seller."""
    await asyncio.to_thread(run, *words_of(problem, **placeholders), "--dir", place.hub.directory)
