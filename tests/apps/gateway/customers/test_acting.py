"""A chat front end's key, which acts for the members that its calls name."""

import asyncio

import pytest
import pytest_asyncio
from tests.apps.gateway.conftest import HELLO
from tests.apps.gateway.litellm_stand_in import (
    answer,
    hook,  # noqa: F401 - a fixture
    running,
)
from tests.apps.gateway.waiting import until
from tests.tiers import first_in_ci

from tallystick import Reserve
from tallystick_gateway import Gateway, Restrictions
from tallystick_gateway.apis import CHAT
from tallystick_gateway.calls.named_member import named_member
from tallystick_gateway.customers.rules import Actor, NewMember
from tallystick_gateway.problems.errors import ApiError, NotFound, Rejected

pytestmark = pytest.mark.asyncio
ANN, BEN = "ann@example.com", "本"


@pytest_asyncio.fixture(autouse=True)
async def team(seller):
    """Ann has a budget and Ben none. The place's API key belongs to the front end `webui`."""
    team, _ = await seller.team(limit={"monthly": 900})
    new = [
        NewMember("webui", name="webui"),
        NewMember(ANN, {"monthly": 500}, name="anns-key"),
        NewMember(BEN, name="ben"),
    ]
    seller.place.api_key = (await seller.service.add(team, new))[0][1]
    await mark(seller, "webui", "user")
    return team


async def mark(seller, name, source, **budget):
    return await seller.service.change_key(name, Restrictions(), None, budget, source)


async def first_refusal(seller, gateway, user):
    while (reply := await seller.place.chat(gateway, user=user, max_tokens=5)).status == 200:
        pass
    return reply.error


def last_payer(seller) -> str:
    tag = seller.place.sent(Reserve)[-1].terms.end_user.hex()
    return seller.service.keys.select(tag=tag)[0].name


@pytest.mark.thorough
async def test_the_members_budget_and_the_teams_limit_apply(seller, team):
    async with Gateway(seller.settings) as gateway:
        assert await first_refusal(seller, gateway, "Ann@Example.com") == (402, "limit_reached")
        by_ann = await seller.used(team, ANN)
        assert 0 < by_ann == seller.place.earned <= 500
        assert last_payer(seller) == "anns-key"
        assert await first_refusal(seller, gateway, BEN) == (402, "limit_reached")
        assert by_ann < await seller.used(team) == seller.place.earned <= 900
        assert (await seller.place.post(gateway, "calls", None)).json["data"] == []

        await seller.service.remove(team, ANN)
        while (error := await first_refusal(seller, gateway, ANN))[0] == 402:
            pass  # until the worker has polled the database
        assert error == (403, "unknown_member")


@pytest.mark.thorough
async def test_one_member_cannot_take_all_of_the_front_ends_slots(seller):
    place, settings = seller.place, seller.settings.model_copy(update={"max_calls_each": 2})
    place.model.stops_at = 0
    async with Gateway(settings) as gateway:
        upload = asyncio.create_task(place.chat(gateway, user=BEN, max_tokens=1))
        await until(lambda: place.model.asked)
        place.model.stops_at = None
        assert "for one member is 1" in (await place.chat(gateway, user=BEN, max_tokens=1)).text
        assert (await place.chat(gateway, user=ANN, max_tokens=1)).status == 200
        place.model.goes_on.set()
        assert (await upload).status == 200
        assert (await place.chat(gateway, user=BEN, max_tokens=1)).status == 200


async def test_only_a_member_of_the_team_can_be_named(seller):
    other, _ = await seller.team("other")
    await seller.service.add(other, [NewMember("stranger")])
    async with Gateway(seller.settings) as gateway:
        for user in (None, "", "*", 5, {"email": ANN}, "a\0b", "x" * 300):
            assert await first_refusal(seller, gateway, user) == (400, "member_required")
        for user in ("nobody", "stranger", "webui", "anns-key", "acme"):
            assert await first_refusal(seller, gateway, user) == (403, "unknown_member")
        assert not seller.place.sent(Reserve)
        body = {"messages": HELLO, "max_tokens": 5, "metadata": {"user_id": BEN}}
        assert (await seller.place.post(gateway, "messages", body)).status == 200
        assert last_payer(seller) == "ben"


@pytest.mark.thorough
async def test_only_the_chosen_source_counts_and_only_for_the_marked_key(seller):
    keys = seller.service.keys
    key = await mark(seller, "webui", "header:X-User")
    others = [keys.make_child(key, "child"), keys.make_copy("copy", "webui")]
    body = {"messages": HELLO, "max_tokens": 5, "user": ANN}
    async with Gateway(seller.settings) as gateway:
        assert await first_refusal(seller, gateway, ANN) == (400, "member_required")
        for secret in (seller.place.api_key, *others):
            headers = {"X-USER": BEN, "Authorization": f"Bearer {secret}"}
            reply = await seller.place.post(gateway, "chat/completions", body, **headers)
            assert reply.status == 200
            assert last_payer(seller) == (keys.payer(secret)[0] if secret in others else "ben")
    with pytest.raises(ApiError, match="Name one member"):
        named_member(key.acts_for, CHAT, {}, [(b"x-user", b"ann"), (b"x-user", b"ben")])


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("name", "expired"), first_in_ci([("webui", "invalid_api_key"), ("ben", "member_expired")])
)
async def test_the_terms_of_both_keys_apply(seller, name, expired):
    for given, code in (
        ({"rate_limit": 1}, "rate_limit_exceeded"),
        ({"models": ["other"]}, "model_not_allowed"),
        ({"expires_at": 1}, expired),
    ):
        seller.service.keys.restrict(name, Restrictions(**given))
        async with Gateway(seller.settings) as gateway:
            assert (await first_refusal(seller, gateway, BEN))[1] == code
            if name == "ben":
                assert (await seller.place.chat(gateway, user=ANN, max_tokens=1)).status == 200


@pytest.mark.thorough
async def test_a_key_never_has_both_the_mark_and_a_budget(seller, team):
    service = seller.service
    for refused in (
        mark(seller, "anns-key", "user"),
        mark(seller, "ben", "user", daily=0),
        service.set_budget(team, "webui", {"total": 5}),
    ):
        with pytest.raises(Rejected, match="cannot both"):
            await refused
    assert (await mark(seller, "anns-key", "user", monthly=None)).acts_for == "user"
    assert (await mark(seller, "anns-key", "none", monthly=7)).acts_for == ""

    await service.set_default_budget(team, {"daily": 5})
    await service.revoke("webui")
    with pytest.raises(Rejected, match="cannot both"):
        await service.add(team, [NewMember("webui", {"daily": 5})])
    await service.add(team, [NewMember("webui", name="webui")])

    race = mark(seller, "ben", "user"), service.set_budget(team, BEN, {"daily": 5})
    await asyncio.gather(*race, return_exceptions=True)
    found = {x.key.name: (x.key.acts_for, [*x.budget]) for x in (await service.state(team)).members}
    assert (found["webui"], found["anns-key"]) == (("user", []), ("", ["monthly"]))
    assert found["ben"] in [("user", []), ("", ["daily"])]


@pytest.mark.thorough
async def test_who_may_mark_which_key(seller):
    keys = seller.service.keys
    await seller.team("other")
    for by in (Actor(keys.get("ben"), is_lead=False), Actor(keys.get("other"), is_lead=True)):
        with pytest.raises(NotFound):
            await seller.service.set_acts_for(keys.get("ben"), "user", {}, by)
    keys.make_copy("copy", "ben")
    for name in ("acme", "copy"):
        with pytest.raises(Rejected, match="member's own key"):
            await mark(seller, name, "user")
    for source in ("X-User", "header:", "header:Authorization", "header:a b"):
        with pytest.raises(Rejected, match="Invalid source"):
            await mark(seller, "ben", source)


@pytest.mark.extended
async def test_litellm_charges_the_named_member(hook, seller, team):  # noqa: F811
    async with running(hook, seller.place) as proxy:
        with pytest.raises(hook.Refusal, match="Name one member"):
            await proxy.ask()
        await proxy.answer(await proxy.ask(user=ANN), answer())
    assert await seller.used(team, ANN) == seller.place.earned > 0
