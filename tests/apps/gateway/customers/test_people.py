"""Bindings of people to members over time: pauses, new issuers and the upgrade."""

import json
from contextlib import AsyncExitStack, closing

import pytest

from tallystick_gateway.calls.authenticate import Authenticator
from tallystick_gateway.customers.idle_people import IdlePeople, paused_members
from tallystick_gateway.customers.key_cache import KeyCache
from tallystick_gateway.customers.matching import Person
from tallystick_gateway.customers.people import Membership, _open_team, member_login, unlink
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.problems.errors import ApiError, Rejected
from tallystick_gateway.runtime.components import open_components
from tallystick_gateway.settings import Console
from tallystick_gateway.settings.oidc import Oidc
from tallystick_gateway.store import migrations, people
from tallystick_gateway.store.api_keys import hash_of
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.encryption import Cipher
from tallystick_gateway.store.migrations.migration import Migration

ANN = "ann@x.org"
DAY_NS = 86_400 * 10**9
OIDC = Oidc(issuer="https://login.test", client_id="shop", pause_after_days=30)


def with_oidc(seller, oidc):
    console = Console(url="https://shop.test", oidc=oidc)
    return seller.settings.model_copy(update={"console": console})


async def log_in(seller, team, subject="1", **settings):
    person = Person.of({"sub": subject, "email": ANN}, OIDC.model_copy(update=settings))
    login = await member_login(seller.service, person, Membership(team, False, True))
    return seller.service.keys.find_by_hash(login.subject)[0]


@pytest.mark.asyncio
async def test_a_persons_keys_require_a_recent_login_to_authenticate(seller):
    keys, (team, _) = seller.service.keys, await seller.team()
    await seller.service.add(
        team, [NewMember("oidc:1", name="anns-key"), NewMember("bot", name="bot")]
    )
    ann, bot = keys.get("anns-key"), keys.get("bot")
    hashes = [
        ann.hash,
        hash_of(keys.make_child(ann, "c")),
        hash_of(keys.make_copy("copy", "anns-key")),
    ]
    now_ns = keys.database.now_ns()
    keys.database.now_ns = lambda: now_ns
    with closing(AsyncDatabase(keys.database, is_shared=False)) as database:
        idle = IdlePeople(database, with_oidc(seller, OIDC))
        calls = Authenticator(KeyCache(keys, database), idle, lambda: now_ns, accepts_x402=False)
        assert await calls.find(ann.hash)
        for _ in range(2):
            await log_in(seller, team)
            now_ns += 30 * DAY_NS - 10**9
            assert all([await calls.find(each) for each in hashes])
            now_ns += 10**9
            for attempt in (*map(calls.find, hashes), calls.act_for(bot, "oidc:1")):
                with pytest.raises(ApiError) as caught:
                    await attempt
                assert caught.value.code == "login_required"
                assert "https://shop.test/console" in caught.value.message
            assert await calls.find(bot.hash)
        assert not await IdlePeople(database, seller.settings).is_paused(ann.member_id)


@pytest.mark.asyncio
async def test_by_default_keys_pause_a_week_after_the_later_of_login_and_upgrade(seller):
    (team, _), database = await seller.team(), seller.service.database
    default = with_oidc(seller, Oidc(issuer=OIDC.issuer, client_id="shop"))
    now_ns = database.now_ns()
    database.now_ns = lambda: now_ns
    member = (await log_in(seller, team)).member_id

    async def is_paused(settings=default):
        with closing(AsyncDatabase(database, is_shared=False)) as shared:
            found = await IdlePeople(shared, settings).is_paused(member)
        assert paused_members(database, settings, member_id=member) == (
            {member} if found else set()
        )
        return found

    now_ns += 100 * DAY_NS
    people.begin_default_pause(database)
    for days, expected in ((7, True), (0, False)):
        chosen = OIDC.model_copy(update={"pause_after_days": days})
        assert await is_paused(with_oidc(seller, chosen)) == expected
    for _ in ("since the upgrade", "since a login"):
        now_ns += 7 * DAY_NS - 10**9
        people.begin_default_pause(database)  # as at a restart
        assert not await is_paused()
        now_ns += 10**9
        assert await is_paused()
        await log_in(seller, team)


@pytest.mark.asyncio
async def test_a_start_begins_the_default_pause(seller):
    database = seller.service.database
    settings = with_oidc(seller, Oidc(issuer=OIDC.issuer, client_id="shop"))
    async with AsyncExitStack() as stack:
        await open_components(stack, settings)
    later_ns = database.now_ns() + DAY_NS
    database.now_ns = lambda: later_ns
    assert people.default_pause_since(database) <= database.now_s() - 86_400


@pytest.mark.thorough
@pytest.mark.asyncio
async def test_a_duplicate_can_be_removed_and_the_issuer_replaced(seller):
    team, _ = await seller.team()
    trust = {"trusted_domains": ["x.org"]}
    duplicate = await log_in(seller, team)
    assert (duplicate.identity, duplicate.label) == ("oidc:1", ANN)
    await seller.service.add(team, [NewMember(ANN)])
    assert await log_in(seller, team, **trust) == duplicate
    await seller.service.remove(team, "oidc:1")
    assert (await log_in(seller, team, **trust)).identity == ANN
    assert (await log_in(seller, team, "2", issuer="https://new.test", **trust)).identity == ANN
    with pytest.raises(Rejected, match="Another account"):
        await log_in(seller, team, "3", issuer="https://new.test", **trust)


@pytest.mark.asyncio
async def test_the_same_subject_at_another_issuer_is_another_person(seller):
    team, _ = await seller.team()
    await log_in(seller, team)
    with pytest.raises(Rejected, match="Another account"):
        await log_in(seller, team, issuer="https://new.test")


@pytest.mark.asyncio
async def test_unlinking_ends_the_previous_persons_copies(seller):
    team, _ = await seller.team()
    key = await log_in(seller, team)
    copy = seller.service.keys.make_copy("copy", key.name)
    unlink(seller.service, key, None)
    assert seller.service.keys.find_by_hash(hash_of(copy)) is None


@pytest.mark.asyncio
async def test_a_team_in_the_settings_cannot_become_another_customer(seller):
    service = seller.service
    team, _ = await seller.team()
    await service.edit(team, display_name="Planned Team")
    assert _open_team(service.database, "Planned Team") is None
    assert _open_team(service.database, team.account).name == "acme"
    console = Console(oidc=Oidc(issuer=OIDC.issuer, client_id="shop", teams={"acme": {}}))
    service.settings = service.settings.model_copy(update={"console": console})
    with pytest.raises(Rejected, match="account ID"):
        await service.edit(team, name="renamed")


def test_the_upgrade_keeps_bindings_also_to_forgotten_members():
    with migrations.open_blueprint(5) as connection, migrations.open_blueprint(5) as blueprint:
        old = Migration(connection, blueprint, Cipher("s" * 32), now_s=77)
        old.put("customers", [{"account": "aa", "principal": "bb", "name": "acme"}])
        member = {"account": "aa", "identity": ANN, "tag": "cc", "first_key": "dd"}
        old.put("members", [member | {"sealed": old.encrypt(bytes(32), member)}])
        for person, identity in (("1", ANN), ("2", "gone@x.org")):
            row = {"name": f"member aa {person}"}
            old.put(
                "documents", [row | {"sealed": old.encrypt(json.dumps(identity).encode(), row)}]
            )
        migrations.STEPS[5](old)
        found = {x["person_id"]: (x["member_id"], x["logged_in_at"]) for x in old.rows("people")}
    assert found == {"1": ("cc", 77), "2": ("", 77)}
