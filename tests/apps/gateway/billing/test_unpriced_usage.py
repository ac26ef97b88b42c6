"""A served call whose usage has no price must be stored as uncharged."""

import pytest

from tallystick import Meter, Unpriced, UnpricedReason
from tallystick_gateway import ApiKeys, Gateway, limits
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.store import uncharged_calls

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize("has_outage", [False, True])
async def test_an_unpriced_call_without_a_stream_is_stored_as_uncharged_after_a_restart(
    place, monkeypatch, has_outage
):
    bill, place.model.tokens = Pricing.bill, 5

    def bill_with_gap(pricing, usage, at_ns):
        if dict(usage).get(Meter.OUTPUT) == 5:  # the hold is for 100 tokens
            raise Unpriced("shop", "m-small", "output", UnpricedReason.NO_LINE)
        return bill(pricing, usage, at_ns)

    def fail(*_):
        raise DatabaseUnavailable("Gone.")

    monkeypatch.setattr(Pricing, "bill", bill_with_gap)
    with monkeypatch.context() as outage:
        if has_outage:
            outage.setattr(uncharged_calls, "add", fail)
            outage.setattr(limits, "CLOSE_WAIT_S", 0.1)
        async with Gateway(place.settings()) as gateway:
            reply = await place.chat(gateway)
    assert (reply.status, place.earned) == (200, 0)
    async with Gateway(place.settings()):
        pass  # the shutdown waits for the recovery
    stored = uncharged_calls.latest(ApiKeys(place.directory).database, 9)
    assert [each.hold for each in stored] == [reply.headers["x-tallystick-hold"]]
