"""What a provider gives a hub by joining, what the hub accepts, and how that ends."""

from functools import partial
from types import SimpleNamespace

import pytest
from tests.apps.gateway.hub.guide_hub import USD, guide

from tallystick import ConfigurationError, InvalidArgument, KeyStatus, Scope
from tallystick_gateway import ApiKeys, limits
from tallystick_gateway.billing.payer import ProviderState
from tallystick_gateway.hub import joining
from tallystick_gateway.hub.acceptance import pause_provider
from tallystick_gateway.hub.joining import active_keys, join_hub, leave_hub, renew_commission
from tallystick_gateway.hub.monitor import ProviderMonitor
from tallystick_gateway.hub.registry import ProviderRegistry
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.providers import ProviderStore

__all__ = ["guide"]  # a fixture


async def powers(guide, lab):
    """Returns the scopes of the hub's keys, and its refund limits and mandates in USD."""
    client, owner = guide.client, lab.owner
    keys = [x for x in await client.keys(signer=owner) if x.key != owner.public_key]
    return (
        {x.scope for x in keys if x.status is KeyStatus.ACTIVE},
        [x.amount / USD for x in await client.limits(signer=owner)],
        [x.cap / USD for x in await client.mandates(signer=owner) if not x.ended_at_ns],
    )


async def hold_for(guide, lab, amount):
    customer, account = guide.owners["sales"]
    return await guide.client.holds.reserve(account, lab.file.account_id, amount, signer=customer)


async def test_a_hub_has_only_the_powers_that_a_provider_last_gave_it(guide, monkeypatch):
    monkeypatch.setattr(limits, "PROVIDER_CHECK_S", 0)
    a, b = guide.hub.labs.values()
    same = {"name": "lab-a", "hub": guide.hub.principal, "routes": a.file.routes, "unit": "USD"}
    join = partial(join_hub, **same, commission="2", owner=a.owner, account=a.file.account_id)
    for terms, expected in (
        ({"daily_refunds": "3", "max_commission": "50"}, ({Scope.METER}, [3], [50])),
        ({"shares_price_key": True}, ({Scope.METER, Scope.PRICE}, [3], [50])),
        ({"commission": "0"}, ({Scope.METER}, [3], [])),
        ({}, ({Scope.METER}, [3], [50])),
    ):
        a.file = await guide.blocking(partial(join, previous=a.file, **terms))
        assert await powers(guide, a) == expected
    await guide.blocking(partial(renew_commission, file=a.file, owner=a.owner))
    assert await powers(guide, a) == expected
    await hold_for(guide, a, 7)
    with pytest.raises(InvalidArgument):
        await guide.blocking(partial(leave_hub, file=a.file, owner=b.owner))
    await guide.blocking(partial(leave_hub, file=a.file, owner=a.owner))
    keys, _, mandates = await powers(guide, a)
    assert (keys, mandates, await guide.spent()) == (set(), [], 0)
    assert await powers(guide, b) == ({Scope.METER}, [10], [1_000])


async def test_a_provider_that_has_just_sold_leaves_after_the_next_collection(guide, monkeypatch):
    def leave(client, lab):
        def sleep(seconds):
            if lab.file.signer(lab.file.meter_key).public_key in active_keys(client, lab.owner):
                waits.append(seconds)

        monkeypatch.setattr(joining, "time", SimpleNamespace(sleep=sleep))
        leave_hub(client, lab.file, owner=lab.owner)

    (a, b), waits = guide.hub.labs.values(), []
    hold = await hold_for(guide, a, 700)
    await guide.client.holds.capture(hold.id, 700, signer=a.owner)
    await guide.blocking(partial(leave, lab=b))
    assert not waits
    await guide.blocking(partial(leave, lab=a))
    assert sum(waits) > limits.COMMISSION_EVERY_S


async def test_an_older_sale_does_not_delay_a_provider(guide, monkeypatch):
    monkeypatch.setattr(joining, "time", SimpleNamespace(sleep=lambda _: None))
    lab, waits = guide.hub.labs["lab-a"], []
    hold = await hold_for(guide, lab, 700)
    await guide.client.holds.capture(hold.id, 700, signer=lab.owner)
    monkeypatch.setattr(limits, "CLOCK_MARGIN_S", -60)  # as if a minute had passed
    await guide.blocking(partial(leave_hub, file=lab.file, owner=lab.owner, on_wait=waits.append))
    assert not waits


async def test_an_interrupt_of_the_wait_revokes_the_hubs_powers_at_once(guide, monkeypatch):
    def interrupt(_):
        raise KeyboardInterrupt

    monkeypatch.setattr(joining, "time", SimpleNamespace(sleep=lambda _: None))
    lab = guide.hub.labs["lab-a"]
    hold = await hold_for(guide, lab, 700)
    await guide.client.holds.capture(hold.id, 700, signer=lab.owner)
    await guide.blocking(partial(leave_hub, file=lab.file, owner=lab.owner, on_wait=interrupt))
    keys, _, mandates = await powers(guide, lab)
    assert (keys, mandates) == (set(), [])


async def test_a_hub_accepts_only_a_valid_file_and_only_on_request(guide):
    (a, b), store = guide.hub.labs.values(), ProviderStore(ApiKeys(guide.place.directory).database)
    tokens = await guide.client.accounts.open("TOKEN", signer=a.owner)
    for change, problem in (
        ({"fee_card": None}, "commission"),
        ({"meter_key": a.owner.key.seed.hex()}, "METER key"),
        ({"meter_key": b.file.meter_key}, "METER key"),
        ({"price_key": a.file.meter_key}, "PRICE key"),
        ({"account": b.file.account}, "does not belong"),
        ({"account": tokens.id.hex()}, "not denominated"),
    ):
        with pytest.raises(ConfigurationError, match=problem):
            await guide.admin.add_provider(a.file.model_copy(update=change))
    await guide.publish(a, {"input": 9_000, "output": 3_000})
    for is_dry_run, prices in ((True, [1, 4]), (False, [9, 3])):
        await guide.admin.accept_provider("lab-a", is_dry_run=is_dry_run)
        terms = store.all()[0].terms
        assert [x / USD for x in terms["prices"]["m-small"]["0"].values()] == prices
        assert not terms["hidden_reasoning"]


async def test_a_provider_stops_selling_for_arrears_a_pause_or_misconduct(guide):
    client, (a, b) = guide.client, guide.hub.labs.values()
    database = AsyncDatabase(ApiKeys(guide.place.directory).database, is_shared=False)
    guide.hub.stack.callback(database.close)
    store = ProviderStore(database.blocking)
    registry = await ProviderRegistry.open(client, guide.settings)
    monitor = ProviderMonitor(client, database, registry, None, Metrics(), 30, guide.settings)
    _, *labs = registry.update(store.all())

    def selling():
        return [each.name for each in registry.update(store.all())[1:] if each.is_selling]

    async def sell(amount):
        """Returns all commission that was collected, and who still sells."""
        hold = await hold_for(guide, a, amount)
        await client.holds.capture(hold.id, amount, final=True, signer=a.owner)
        await monitor._collect(labs[0])
        return await client.accounts.balance(guide.settings.account), selling()

    assert await sell(1_000) == (20, ["lab-a", "lab-b"])
    await client.mandates.end((await client.mandates(signer=a.owner))[0].mandate, signer=a.owner)
    assert [await sell(1_500), await sell(50)] == [(20, ["lab-a", "lab-b"]), (20, ["lab-b"])]
    await guide.blocking(partial(renew_commission, file=a.file, owner=a.owner))
    pause_provider(database.blocking, "lab-b", is_paused=True)
    assert await sell(50) == (52, ["lab-a"])
    labs[0].payee.state |= ProviderState.OVERCHARGED
    await monitor.start()
    assert [each.is_removed for each in store.all()] == [True, False]
    await client.keys.revoke(labs[1].payee.signer.public_key, signer=b.owner)
    await monitor.start()
    assert [each.is_removed for each in store.all()] == [True, True]
