"""What a call checks again, and what it carries over, when it falls back to another provider."""

from dataclasses import replace

from tests.apps.gateway.customers.conftest import seller
from tests.apps.gateway.routing.routed_calls import chat, hub, settings

from tallystick_gateway import Gateway
from tallystick_gateway.calls import pipeline
from tallystick_gateway.calls.settle import settle
from tallystick_gateway.customers.key_cache import KeyCache
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.store import key_changes

__all__ = ["hub", "seller"]  # fixtures


async def test_a_fallback_needs_valid_keys_and_reports_all_costs(place, hub, seller, monkeypatch):
    async def find_fresh(cache, key_hash):
        await cache.refresh()
        return await find(cache, key_hash)

    async def settle_and_interfere(*arguments):
        settled = await settle(*arguments)
        if revoked:
            keys.revoke(revoked)
        elif settled.used is None:  # the provider has captured this much by itself
            return settled._replace(charge=replace(settled.charge, amount=captured.pop()))
        return settled

    find, captured = KeyCache.find, [100, 2_000]
    monkeypatch.setattr(KeyCache, "find", find_fresh)
    monkeypatch.setattr(pipeline, "settle", settle_and_interfere)
    monkeypatch.setattr(pipeline.Relay, "_tally_failure", lambda *_: None)  # keeps the order
    keys, (team, _) = seller.service.keys, await seller.team()
    names = "front", "amy", "ben"
    secrets = dict(await seller.service.add(team, [NewMember(x, name=x) for x in names]))
    key_changes.set_acts_for(keys.database, keys.get("front"), "user")
    for lab in hub.labs.values():
        lab.model.status = 500
    async with Gateway(settings(place, own=True)) as gateway:
        for revoked, user, order, cost in (
            ("", "amy", ["lab-a", "lab-b"], "2.154 TOKEN"),
            ("amy", "amy", ["lab-a"], "0.00 TOKEN"),
            ("front", "ben", ["lab-b"], "0.00 TOKEN"),
        ):
            fields = {"user": user, "provider": {"order": order}}
            reply = await chat(place, gateway, secrets["front"], **fields)
            assert reply.status == (502 if revoked else 200)
            assert (reply.headers["x-tallystick-cost"], place.earned) == (cost, 54)
