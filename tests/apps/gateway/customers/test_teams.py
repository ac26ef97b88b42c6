"""Members' budgets, which the ledger enforces, and what must not reset them."""

import asyncio
import csv
import json
import subprocess

import pytest
from tests.apps.gateway.customers.members import ANN, add, spend_all
from tests.apps.gateway.processes import TALLYSTICK

from tallystick import KeyFile, KeyStatus, Reserve, write_key_file
from tallystick_gateway import Gateway, Restrictions, limits
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.customers.teams import describe_key
from tallystick_gateway.problems.errors import NameTaken, Rejected
from tallystick_gateway.store import key_rows, members

pytestmark = pytest.mark.asyncio


@pytest.mark.thorough
async def test_nothing_resets_what_a_member_has_spent(seller):
    service, (team, _) = seller.service, await seller.team(limit={"monthly": 5_000})
    key = await add(seller, team, "Ann@Example.com", monthly=500)
    async with Gateway(seller.settings) as gateway:
        await spend_all(seller, gateway, key)
        used, first = await seller.used(team, ANN), await service.key_of(team, ANN)
        assert 0 < used == seller.place.earned == await seller.used(team) <= 500

        async def readd() -> str:
            await service.remove(team, ANN)
            return await add(seller, team, monthly=500)

        async def revoke() -> str:
            service.keys.make_copy("copy", first.name, Restrictions())
            for name in (first.name, "copy"):
                await service.revoke(name)
            rows = await service.client.keys(signer=await service.owner(team))
            assert {x.key.hex(): x.status for x in rows}[first.spend_key] is KeyStatus.REVOKED
            return await add(seller, team, monthly=500)

        for renew in (lambda: seller.rotate(team, ANN), readd, revoke, readd):
            key = await renew()
            assert (await seller.chat(gateway, key)).error == (402, "limit_reached")
        for amount in (None, 1, 1_000):
            await service.set_budget(team, ANN, {"monthly": amount})
        assert await seller.used(team, ANN) == used
        assert (await service.key_of(team, ANN)).tag == first.tag
        assert (await seller.chat(gateway, key, max_tokens=4)).status == 200


async def test_members_get_the_default_budget_and_the_teams_restrictions(seller):
    service = seller.service
    team, _ = await seller.team(restrictions=Restrictions(models=("a", "b"), rate_limit=9))
    await service.set_default_budget(team, {"daily": 7})
    await service.set_default_budget(team, {"total": 70})  # leaves the daily budget alone
    team = await service.customer("acme")
    await service.add(
        team, [NewMember("x"), NewMember("y", restrictions=Restrictions(models=["b"]))]
    )
    with pytest.raises(Rejected, match="may not call the model c"):
        await service.add(team, [NewMember("z", restrictions=Restrictions(models=["c"]))])
    first = (await seller.members(team))["x"]
    assert (first.budget["daily"].amount, first.key.rate_limit) == (7, 9)
    service.keys.restrict("acme", Restrictions(models=("a", "c")))
    service.keys.set_discount("acme", 100)
    keys = {key.member: key for key in await service.all_keys(team)}
    assert [(keys[x].models, keys[x].discount) for x in "xy"] == [
        (("a", "c"), 100),
        (("none",), 100),
    ]


async def test_crash_before_the_keys_are_stored_adds_nobody_and_wastes_no_key(seller, monkeypatch):
    service, (team, _) = seller.service, await seller.team()
    new = [NewMember(f"m{x}", {"total": 5}) for x in range(3)]
    with monkeypatch.context() as patch:
        patch.setattr(key_rows, "insert", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            await service.add(team, new)
    assert [*await seller.members(team)] == ["*"]
    assert len(await service.add(team, new)) == 3
    assert len(await service.client.keys(signer=await service.owner(team))) == 3 + 3


@pytest.mark.thorough
async def test_concurrent_first_logins_create_one_key(seller):
    team, _ = await seller.team()
    results = await asyncio.gather(*(add(seller, team) for _ in range(4)), return_exceptions=True)
    assert sorted(isinstance(each, NameTaken) for each in results) == [False, True, True, True]
    async with Gateway(seller.settings) as gateway:
        (key,) = (each for each in results if isinstance(each, str))
        assert (await seller.chat(gateway, key)).status == 200


@pytest.mark.extended
async def test_full_team_forgets_only_members_whose_spending_no_longer_counts(seller, monkeypatch):
    monkeypatch.setattr(limits, "MAX_TEAM_MEMBERS", 2)
    service, (team, _) = seller.service, await seller.team()
    key, _ = await add(seller, team, monthly=500), await add(seller, team, "idle", monthly=500)
    async with Gateway(seller.settings) as gateway:
        assert (await seller.chat(gateway, key)).status == 200
    for each in (ANN, "idle"):
        await service.remove(team, each)
    await add(seller, team, "new")
    with pytest.raises(Rejected, match="at most 2 members"):
        await add(seller, team, "one too many")
    kept = members.with_spend_keys(service.database, team.account)
    assert {each.identity for each in kept} == {"*", ANN, "new"}


@pytest.mark.extended
async def test_balance_and_refusal_name_the_limit_that_binds(seller):
    team, _ = await seller.team(limit={"monthly": 600})
    small, large = await add(seller, team, daily=300), await add(seller, team, "bob", total=9_000)
    await seller.service.set_budget(team, "bob", {"daily": 1})
    await seller.service.set_budget(team, "bob", {"daily": None})
    async with Gateway(seller.settings) as gateway:
        for key, binding, others, words in (
            (small, ("key", "day"), ("team", "month"), "this API key's daily limit"),
            (large, ("team", "month"), ("key", "total"), "the team's monthly limit"),
        ):
            body = (
                await seller.place.post(gateway, "balance", None, Authorization=f"Bearer {key}")
            ).json
            assert {(x["of"], x["window"]) for x in body["limits"]} == {binding, others}
            assert (body["binding_limit"]["of"], body["binding_limit"]["window"]) == binding
            assert words in (await spend_all(seller, gateway, key)).json["error"]["message"]


@pytest.mark.thorough
async def test_member_that_waits_for_its_own_budget_does_not_hold_up_the_team(seller):
    team, _ = await seller.team()
    ann, bob = await add(seller, team, daily=1_500), await add(seller, team, "bob")
    seller.place.model.stops_at = 1
    async with Gateway(seller.settings) as gateway:
        calls = [asyncio.create_task(seller.chat(gateway, ann, max_tokens=100)) for _ in range(2)]
        while len(seller.place.sent(Reserve)) < 2:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        calls.append(asyncio.create_task(seller.chat(gateway, bob)))
        async with asyncio.timeout(limits.WAIT_FOR_HOLDS_S / 2):
            while len(seller.place.model.asked) < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        seller.place.model.goes_on.set()
        assert [each.status for each in await asyncio.gather(*calls)] == [200] * 3


@pytest.mark.extended
async def test_bill_and_export_report_by_key(seller, tmp_path):
    team, main = await seller.team()
    key = await add(seller, team)
    async with Gateway(seller.settings) as gateway:
        for each in (main, key, key):
            assert (await seller.chat(gateway, each)).status == 200
    keys = {"api_keys": [*map(describe_key, seller.service.keys.all())]}
    keys["customers"] = [team.describe()]
    (tmp_path / "keys.json").write_text(json.dumps(keys))
    owner = await seller.service.owner(team)
    write_key_file(tmp_path / "team.key", KeyFile(owner.key, owner.principal))

    async def run(line: str):
        command = [TALLYSTICK, *line.split(), "--key-names", "keys.json", "--json"]
        return json.loads(await asyncio.to_thread(subprocess.check_output, command, cwd=tmp_path))

    cost = seller.place.earned // 3
    for signer, side in (("gateway/meter.key", "sale"), ("team.key", "purchase")):
        customer = "acme" if side == "sale" else ""
        rows = (await run(f"bill {customer} -k {signer}"))["keys"]
        found = [(x["side"], x["key"], int(x["total_steps"])) for x in rows]
        assert found == [(side, "acme", cost), (side, ANN, 2 * cost)]
    await run(f"export --format keys --out out --account {team.account} -k team.key")
    rows = csv.DictReader((tmp_path / "out/keys.csv").read_text().splitlines())
    assert [x["charges"] for x in rows] == ["1", "2"]
