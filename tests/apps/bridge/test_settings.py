"""Invalid settings stop a relayer at startup, and the error names the line."""

from unittest.mock import AsyncMock, Mock

import pytest
from tests.apps.bridge.conftest import get
from tests.client.memory_ledger import also_in_memory, only_in_memory

from tallystick import ConfigurationError, LimitOf, Scope
from tallystick.resources.netting import Netting
from tallystick.texts.settings_files import validate_settings
from tallystick_bridge import Relayer, Settings
from tallystick_bridge.settings import RouteSettings
from tallystick_ledger.ids import issuance_account


async def refusal(scene, lines) -> str:
    with pytest.raises(ConfigurationError) as caught:
        async with Relayer(Settings.load(scene.company.write(lines))) as agent:
            await agent.ready()
    return caught.value.details


def test_old_names_of_amount_settings_still_work():
    accounts = {"from": "a@south", "to": "b@north", "spare": "c"}
    new = {"max_amount": "9 CNY", "min_amount": "1 CNY", "max_in_flight": "90 CNY"}
    old = {"most": "9 CNY", "least": "1 CNY", "most_under_way": "90 CNY"}
    route = validate_settings(RouteSettings, accounts | old, "bridge.toml")
    assert route == validate_settings(RouteSettings, accounts | new, "bridge.toml")
    assert {name: getattr(route, name) for name in new} == new
    with pytest.raises(ConfigurationError, match="most"):
        validate_settings(RouteSettings, accounts | new | {"most": "8 CNY"}, "bridge.toml")


@also_in_memory(pytest.mark.extended)
async def test_invalid_route_setting_is_named_in_the_error(scene):
    pool, payee = scene.pool.account.hex(), scene.payee.account.hex()
    for terms, words in [
        ({"max_amount": None}, "missing setting routes.south-north.max_amount"),
        ({"max_amount": "1000"}, "max_amount: '1000' is not an amount in CNY"),
        ({"max_amount": "1000 USD"}, "max_amount: '1000 USD' is not an amount in CNY"),
        ({"max_amount": "1.001 CNY"}, "CNY has 2 decimals"),
        ({"fee": 0.05}, "fee: must be quoted"),
        ({"fee_percent": "101"}, "fee_ppm must be from 0 to 1000000, got 1010000"),
        ({"min_amount": "2000 CNY"}, "greater than its maximum"),
        ({"max_in_flight": "1 CNY"}, "max_in_flight must be at least max_amount"),
        ({"rate": None}, "rate: a rate is required because the units differ"),
        ({"rate": "7 CNY = 1 USD"}, "is not an amount in USD"),
        ({"rate": "0 USD = 7 CNY"}, "neither side of the rate can be zero"),
        ({"margin_hours": 0.01}, "margin_hours"),
        ({"margin_hours": 168}, "must be below 168"),
        ({"to": "swift.cny"}, "must be ACCOUNT@LEDGER"),
        ({"to": f"{pool}@east"}, "'east', which is not defined under ledgers"),
        ({"to": f"{pool}@south"}, "both ends are on south"),
        ({"to": "nobody@north"}, "to: 'nobody' is not an account"),
        ({"to": f"{payee}@north"}, "to: the key's owner has no account"),
        ({"spare": pool}, "spare: must be a second account in CNY"),
        ({"payers": ["nobody"]}, "'nobody' is not a principal"),
        ({"fees": "1 USD"}, "unknown setting routes.south-north.fees; did you mean fee?"),
    ]:
        said = await refusal(scene, scene.company.lines(**terms))
        assert "routes.south-north" in said
        assert words in said


@also_in_memory(pytest.mark.extended)
async def test_shared_accounts_and_weak_keys_are_refused(scene):
    lines = scene.company.lines()
    lines["routes"]["again"] = lines["routes"]["south-north"]
    assert "routes.south-north already uses this account in the same role" in await refusal(
        scene, lines
    )
    lines = scene.company.lines()
    lines["ledgers"]["north"]["key"] = await scene.north.key(scene.pool.signer, Scope.METER)
    assert "needs a SPEND or OWNER key" in await refusal(scene, lines)
    lines["ledgers"]["north"] = lines["ledgers"]["south"]
    assert "refer to the same ledger" in await refusal(scene, lines)


@pytest.mark.cluster
@pytest.mark.extended
async def test_unknown_path_returns_404_and_busy_port_prevents_startup(scene):
    north = scene.north.client.ledger_id.hex()
    async with scene.agent() as agent:
        await agent.ready()
        for path in (
            "/",
            "/metrics",
            f"/offers/{north}",
            f"/members/{north}",
            f"/receipts/{north}/1/{'0' * 32}",
            f"/receipts/{north}/0/{'0' * 32}",
            f"/receipts/{north}/{10**17}/{'0' * 32}",
            f"/receipts/{north}/{10**30}/{'0' * 32}",
        ):
            assert await get(agent.url + path) == (404, "404: Not Found"), path
        lines = scene.company.lines() | {"listen": agent.url.removeprefix("http://")}
        assert "cannot listen" in await refusal(scene, lines)


@only_in_memory
async def test_a_route_needs_suitable_accounts_and_rules(scene, monkeypatch):
    north, owner = scene.north.client, scene.pool.signer
    unit = (await north.units.create("EUR", 2, owner.principal)).id
    euros = (await north.accounts.open(unit, signer=owner)).id
    for terms, words in (
        ({"spare": euros.hex()}, "second account in CNY"),
        ({"spare": scene.payee.account.hex()}, "owner has no account"),
        ({"to": f"{issuance_account(unit).hex()}@north"}, "ordinary account"),
    ):
        assert words in await refusal(scene, scene.company.lines(**terms))
    members = [Mock(account=scene.pool.account)]
    monkeypatch.setattr(Netting, "get", AsyncMock(return_value=Mock(members=members)))
    assert "netting system" in await refusal(scene, scene.company.lines())
    members.append(Mock(account=scene.company.spares[1]))
    monkeypatch.setattr(type(north), "status", AsyncMock(return_value=Mock(rules_version=2)))
    assert "rules version 2" in await refusal(scene, scene.company.lines())


@only_in_memory
async def test_an_offer_is_bounded_by_the_lowest_limit_on_the_routes_own_spending(scene):
    north, cny, owner = scene.north.client, scene.north.unit, scene.pool.signer
    eur = (await north.units.create("EUR", 2, owner.principal)).id
    lines = scene.company.lines()
    lines["ledgers"]["north"]["spend_key"] = await scene.north.key(owner, Scope.SPEND)
    scene.company.lines = lambda: lines
    async with scene.route() as route:
        for of, unit, amount, most in (
            (LimitOf.account(route.spare), cny, 1, 100_000),
            (LimitOf.principal(owner.principal), eur, 2, 100_000),
            (LimitOf.principal(owner.principal), cny, 900, 900),
            (LimitOf.key(route.target.ledger.spender.public_key), cny, 700, 700),
            (LimitOf.account(scene.pool.account), cny, 800, 700),
        ):
            await north.limits.set(of, unit, amount, signer=owner)
            await route.position(age_s=0)
            assert (await route.offer()).most == most
