"""The name of a revoked key never gives more than that key had."""

import pytest
import pytest_asyncio
from tests.apps.gateway.customers.members import ANN

from tallystick_gateway import Restrictions
from tallystick_gateway.customers import key_warnings
from tallystick_gateway.customers.rules import Actor, NewMember
from tallystick_gateway.problems.errors import AlreadyTaken, NameTaken
from tallystick_gateway.store.members import MAIN

pytestmark = pytest.mark.asyncio
INHERITED = {"daily": 0, "monthly": 300, "total": 900}


@pytest_asyncio.fixture
async def team(seller):
    """Has the member `bot` with the copy `ci`, which the seller and a lead have restricted."""
    service, (team, _) = seller.service, await seller.team()
    models = Restrictions(models=["a", "b"])
    await service.add(team, [NewMember(ANN, {"daily": 0, "monthly": 500}, "bot", "", models)])
    lead = Actor(service.keys.get("acme"), is_lead=True)
    await service.change(team, ANN, {}, Restrictions(expires_at=2**32), lead)
    service.keys.make_copy("ci", "bot", Restrictions(models=["a"], rate_limit=7))
    await service.set_default_budget(team, {"daily": 50, "monthly": 300, "total": 900})
    return team


async def create_again(seller, team, name, **fields):
    await seller.service.revoke(name)
    await seller.service.add(team, [NewMember("", name=name, **fields)])
    return seller.service.keys.get(name)


async def budget_of(seller, team, identity):
    return {period: x.amount for period, x in (await seller.members(team))[identity].budget.items()}


@pytest.mark.extended
@pytest.mark.parametrize(
    ("given", "models", "budget"),
    [
        ({}, ("a",), INHERITED),
        ({"restrictions": Restrictions(models=[])}, (), INHERITED),
        ({"budget": {"daily": None, "total": 8_000}}, ("a",), {"monthly": 500, "total": 8_000}),
    ],
)
async def test_a_copy_keeps_what_the_request_does_not_mention(seller, team, given, models, budget):
    original = (await seller.members(team))[ANN]
    for fields in (given, {}):
        key = await create_again(seller, team, "ci", **fields)
        assert (key.member, key.models, key.rate_limit, key.expires_at) == ("ci", models, 7, 2**32)
        assert await budget_of(seller, team, "ci") == budget
    assert (await seller.members(team))[ANN] == original


async def test_a_copy_keeps_the_limits_of_a_removed_member(seller, team):
    await seller.service.remove(team, ANN)
    seller.service.keys.restrict("acme", Restrictions(models=["b"]))
    assert (await create_again(seller, team, "ci")).models == ("none",)
    assert await budget_of(seller, team, "ci") == INHERITED


@pytest.mark.extended
async def test_a_former_member_with_the_copys_name_widens_nothing(seller, team):
    await seller.service.add(team, [NewMember("ci", {"daily": 99, "monthly": 5})])
    await seller.service.revoke((await seller.service.key_of(team, "ci")).name)
    assert (await create_again(seller, team, "ci")).models == ("a",)
    assert await budget_of(seller, team, "ci") == {"daily": 0, "monthly": 5}


@pytest.mark.extended
@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_copy_named_after_its_member_makes_a_new_member(seller, team, is_removed):
    service = seller.service
    await service.add(team, [NewMember("alice", {"daily": 9, "monthly": 500}, "own")])
    service.keys.make_copy("alice", "own", Restrictions(models=["a"]))
    service.keys.make_copy("other", "own")
    with pytest.raises(AlreadyTaken, match="already a member"):
        await create_again(seller, team, "alice")
    await (service.remove(team, "alice") if is_removed else service.revoke("own"))

    key = await create_again(seller, team, "alice")
    assert (key.member, key.models) == ("alice (2)", ("a",))
    assert "is a new member" in key_warnings.after_adding(service.keys, "alice")
    assert await budget_of(seller, team, key.member) == {"daily": 9, "monthly": 300, "total": 900}
    assert (await service.member(team, "alice")).id == key.member_id
    assert (await create_again(seller, team, "alice")).member_id == key.member_id

    assert (await create_again(seller, team, "own")).models == ()
    assert await budget_of(seller, team, "alice") == {"daily": 9, "monthly": 500}

    original = await service.member(team, "own")
    with pytest.raises(NameTaken, match=original.id):
        await service.remove(team, "alice")
    await service.remove(team, original.id)
    await service.remove(team, "alice (2)")


async def test_an_expired_copy_stays_expired_with_a_warning(seller, team):
    seller.service.keys.restrict("ci", Restrictions(expires_at=7))
    await create_again(seller, team, "ci")
    assert "expiry has passed" in key_warnings.after_adding(seller.service.keys, "ci")


@pytest.mark.extended
async def test_following_the_warning_restores_the_main_key(seller, team):
    for _ in range(2):
        assert (await create_again(seller, team, "acme")).member == "acme"
        assert "again as a lead" in key_warnings.after_adding(seller.service.keys, "acme")
    assert (await create_again(seller, team, "acme", is_lead=True)).member == MAIN


@pytest.mark.extended
async def test_another_members_key_with_the_main_keys_name_stays_that_members(seller, team):
    await seller.service.revoke("acme")
    await seller.service.add(team, [NewMember("lea", name="acme", is_lead=True)])
    assert (await create_again(seller, team, "acme", is_lead=True)).member == "lea"
