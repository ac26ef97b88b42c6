"""Terms, budgets and limits change only when somebody changes them, and apply as they are shown."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest
from tests.apps.gateway.customers.members import ANN, add, spend_all

from tallystick import (
    ConnectionFailed,
    InvalidArgument,
    KeyStatus,
    LimitOf,
    Scope,
    Signer,
    SigningKey,
)
from tallystick.texts.address_book import load_book
from tallystick_gateway import Gateway, Payer, Restrictions, limits
from tallystick_gateway.cli.joining import _team_keys
from tallystick_gateway.customers import enrolment
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.rules import Actor, NewMember
from tallystick_gateway.monitoring.alerts import Alerts
from tallystick_gateway.problems.errors import ConfigurationError, NameTaken, NotFound, Rejected
from tallystick_gateway.settings.webhook import Webhook
from tallystick_gateway.store import audit_log, key_lookups
from tallystick_gateway.store.api_keys import Ends
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_ledger.spec import limits as limit_rules

pytestmark = pytest.mark.asyncio
LATER = 2**32


async def unmanaged(seller, **limit):
    """Adds a customer that keeps its OWNER key, and lets the seller's operations sign with it."""
    old, market, files = seller.service, seller.place.market, []
    team, _ = await old.create(CustomerDetails("acme", limit=limit), hand_over=files.append)
    await market.client.units.issue(market.unit, team.id, 10_000, signer=market.payer)
    owner = Signer(files[0].key, files[0].principal)
    seller.service = Customers(old.client, old.keys, old.settings, owner)
    return team, owner


async def add_lead(service, team, **restrictions) -> Actor:
    new = NewMember("lead", name="lead", restrictions=Restrictions(**restrictions), is_lead=True)
    await service.add(team, [new])
    return Actor(service.keys.get("lead"), is_lead=True)


@pytest.mark.thorough
async def test_members_terms_survive_a_change_of_the_teams(seller):
    keys, (team, _) = seller.service.keys, await seller.team()
    own = Restrictions(models=["a"], expires_at=LATER, max_price="input=9,output=10")
    await seller.service.add(team, [NewMember("bot", name="bot", restrictions=own)])
    keys.make_copy("copy", "bot")
    before = keys.all()
    keys.restrict("acme", Restrictions(models=["b"], expires_at=7, max_price="input=10,output=9.5"))
    for key in map(keys.get, ("bot", "copy")):
        assert (key.models, key.expires_at, key.max_price) == (("none",), 7, "input=9,output=9.5")
    keys.restrict("acme", Restrictions(models=[], expires_at=0, max_price=""))
    assert keys.all() == before


@pytest.mark.extended
async def test_unmanaged_member_that_is_created_again_keeps_its_used_budget(seller):
    team, owner = await unmanaged(seller, monthly=5_000)
    service = seller.service
    new = NewMember(ANN, {"monthly": 500}, "bot", restrictions=Restrictions(expires_at=LATER))
    ((_, secret),) = await service.add(team, [new])
    async with Gateway(seller.settings) as gateway:
        await spend_all(seller, gateway, secret)
        for _ in range(2):
            old = await service.revoke("bot")
            assert await service.revoke("bot") == old
            status = {x.key.hex(): x.status for x in await service.client.keys(signer=owner)}
            assert status[old.spend_key] is KeyStatus.REVOKED
            ((_, secret),) = await service.add(team, [NewMember("", name="bot")])
            refusal = (await seller.chat(gateway, secret)).json["error"]["message"]
            assert "this API key's monthly limit" in refusal
        await service.set_budget(team, "bot", {"monthly": 1_000})
        assert (await seller.chat(gateway, secret, max_tokens=4)).status == 200
    assert await seller.used(team, ANN) == await seller.used(team) == seller.place.earned
    assert service.keys.get("bot").expires_at == LATER


@pytest.mark.extended
async def test_replacing_the_revoked_key_of_a_daily_customer_gives_no_more(seller):
    team, _ = await unmanaged(seller, daily=500)
    seller.service.keys.restrict("acme", Restrictions(rate_limit=99))
    await seller.service.revoke("acme")
    _, secret = await seller.service.replace_key(team)
    async with Gateway(seller.settings) as gateway:
        await spend_all(seller, gateway, secret)
    key = seller.service.keys.get("acme")
    assert (key.rate_limit, key.is_lead) == (99, False)
    assert 0 < seller.place.earned <= 500


@pytest.mark.extended
@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_daily_customers_key_keeps_its_spending(seller, monkeypatch, is_interrupted):
    async def fail(*_, **__):
        raise ConnectionFailed("The ledger is unreachable.")

    team, owner = await unmanaged(seller, daily=500)
    service = seller.service
    async with Gateway(seller.settings) as gateway:
        await spend_all(seller, gateway, service.keys.rotate("acme"))
        if is_interrupted:
            with monkeypatch.context() as patch:
                patch.setattr(type(service.client), "submit", fail)
                with pytest.raises(ConnectionFailed):
                    await service.revoke("acme")
        await service.revoke("acme")
    await service.replace_key(team)
    await service.set_budget(team, "acme", {"total": 500})
    assert await seller.used(team, "acme", "total") == seller.place.earned > 0

    await service.client.keys.add(unlimited := SigningKey(b"x" * 32), Scope.SPEND, signer=owner)
    with pytest.raises(InvalidArgument, match="the new one has none"):
        await service.attach("acme", set(), unlimited)

    await service.set_budget(team, "acme", {"daily": None, "total": None})
    current = LimitOf.key(service.keys.payer_of("acme").signer.public_key)
    await service.client.limits.set(current, await service.unit(), 500, signer=owner)
    with pytest.raises(InvalidArgument, match="the new one has none"):
        await service.attach("acme", set(), unlimited)


@pytest.mark.extended
async def test_key_for_an_account_keeps_its_spending_within_the_cap_on_anchors(seller, monkeypatch):
    monkeypatch.setattr(limits, "MAX_UNNAMED_ANCHORS", 1)
    client, keys, market = seller.service.client, seller.service.keys, seller.place.market
    _, owner = await unmanaged(seller, daily=500)
    account = (await client.accounts.open(market.unit, signer=owner)).id
    await market.client.units.issue(market.unit, account, 10_000, signer=market.payer)

    async def issue(name):
        new = NewMember("", {"total": 500}, name)
        return await enrolment.add_to_account(client, keys, account, owner, new, "UTC")

    await seller.service.revoke("acme")  # it has spent nothing, so it takes no anchor
    async with Gateway(seller.settings) as gateway:
        for name, status in (("within", 402), ("beyond", 200)):
            await spend_all(seller, gateway, await issue(name))
            keys.restrict(name, Restrictions(expires_at=LATER))
            await seller.service.revoke(name)
            assert (await seller.chat(gateway, await issue(name))).status == status
            assert keys.get(name).expires_at == LATER


@pytest.mark.extended
async def test_limit_covers_parentless_keys_and_names_the_others(seller):
    team, owner = await unmanaged(seller, monthly=5_000)
    service, client = seller.service, seller.service.client
    parent, nested, free = (SigningKey(bytes([each]) * 32) for each in b"xyz")
    for key in (parent, nested, free):
        await client.keys.add(key, Scope.SPEND, signer=owner)
    await client.keys.delegate(nested.public_key, parent.public_key, signer=owner)
    await client.limits.set(LimitOf.key(parent.public_key), await service.unit(), 0, signer=owner)
    payer = Payer(team.id, owner.principal)
    secrets = {
        name: service.keys.make(name, replace(payer, signer=Signer(key, owner.principal)))
        for name, key in (("nested", nested), ("free", free))
    }
    service.keys.make("mandated", replace(payer, mandate=b"m" * 16))
    assert (await service.describe(team))["uncovered"] == ["nested", "free", "mandated"]
    assert await service.set_limit(team, {"monthly": 500}) == ["nested", "mandated"]
    async with Gateway(seller.settings) as gateway:
        assert (await seller.chat(gateway, secrets["nested"])).error == (402, "limit_reached")
        await spend_all(seller, gateway, secrets["free"])
    assert 0 < await seller.used(team) == seller.place.earned <= 500
    await service.set_limit(team, {"monthly": 5_000})
    await service.revoke("nested")
    ((_, again),) = await service.add(team, [NewMember("", name="nested")])
    async with Gateway(seller.settings) as gateway:  # the customer's parent key still limits it
        assert (await seller.chat(gateway, again)).error == (402, "limit_reached")
    assert (await _team_keys(service, team)).outside["nested"] == nested.public_key.hex()


@pytest.mark.extended
async def test_new_member_works_after_the_customer_revoked_its_team_key(seller):
    team, owner = await unmanaged(seller, monthly=5_000)
    await seller.service.client.keys.revoke(bytes.fromhex(team.team_key), signer=owner)
    secret = await add(seller, team, monthly=500)
    async with Gateway(seller.settings) as gateway:
        assert (await seller.chat(gateway, secret)).status == 200


@pytest.mark.extended
async def test_all_periods_count_from_the_start_while_the_ledger_allows_it(seller, monkeypatch):
    team, _ = await seller.team()
    secret = await add(seller, team, daily=900)
    async with Gateway(seller.settings) as gateway:
        assert (await seller.chat(gateway, secret)).status == 200
    await seller.service.set_budget(team, ANN, {"daily": None, "monthly": 1})
    assert await seller.used(team, ANN) == seller.place.earned
    monkeypatch.setattr(limit_rules, "MAX_LIMITS", 3 * 3 + 1)
    await add(seller, team, "bob", daily=1)
    with pytest.raises(Rejected, match="no more keys or limits"):
        await add(seller, team, "eve", daily=1)


async def test_refused_concurrent_request_sets_no_budget(seller):
    team, _ = await seller.team()
    requests = (add(seller, team, total=amount) for amount in range(4))
    results = await asyncio.gather(*requests, return_exceptions=True)
    (winner,) = (amount for amount, each in enumerate(results) if not isinstance(each, NameTaken))
    assert (await seller.members(team))[ANN].budget["total"].amount == winner


async def test_lead_cannot_escape_the_sellers_restrictions(seller):
    service, (team, _) = seller.service, await seller.team()
    lead = await add_lead(service, team, models=["a"], expires_at=LATER)
    await service.change(team, "lead", {}, Restrictions(models=[], expires_at=0), lead)
    for wider in (Restrictions(models=["b"]), Restrictions(expires_at=LATER + 1)):
        with pytest.raises(Rejected, match="Only the seller"):
            await service.change(team, "lead", {"daily": 1}, wider, lead)
    await add(seller, team)
    await service.change(team, ANN, {}, Restrictions(models=["a"], expires_at=LATER), lead)
    with pytest.raises(Rejected, match="may do more than yours"):
        service.rotate_key(await service.key_of(team, ANN), lead)
    await service.remove(team, ANN, lead)
    lifted = Restrictions(models=[], expires_at=0)
    await service.add(team, [NewMember(x, restrictions=lifted) for x in (ANN, "new")], lead)
    found = await seller.members(team)
    for each in (found["lead"], found[ANN], found["new"]):
        assert (each.key.models, each.key.expires_at, each.budget) == (("a",), LATER, {})
    assert service.rotate_key(found["new"].key, lead)


async def test_a_lead_passes_its_limits_on_routing_to_the_members_that_it_adds(seller):
    service, (team, _) = seller.service, await seller.team()
    lead = await add_lead(service, team, providers=["lab"], regions=["eu"], max_price="input=2")
    await service.add(team, [NewMember(ANN)], lead)
    key = await service.key_of(team, ANN)
    assert (key.providers, key.regions, key.max_price) == (("lab",), ("eu",), "input=2")


async def test_logins_reach_only_the_members_that_they_lead(seller):
    service, (team, _), (other, _) = seller.service, await seller.team(), await seller.team("other")
    lead = await add_lead(service, team)
    for each in (team, other):
        await add(seller, each)
    for by, target, identity in (
        (lead, other, ANN),
        (lead, team, "*"),
        (replace(lead, is_lead=False), team, ANN),
    ):
        key = await service.key_of(target, identity)
        for request in (
            asyncio.to_thread(service.rotate_key, key, by),
            service.revoke(key.name, by),
            service.remove(target, identity, by),
            service.change(target, identity, {"daily": 1}, Restrictions(), by),
            service.add(target, [NewMember(identity, is_lead=True)], by),
        ):
            with pytest.raises(NotFound):
                await request


async def surviving_a_new_main_key(service, team) -> list[str]:
    before = await service.all_keys(team)
    await service.replace_key(team, Ends.MADE_KEYS)
    return [each.name for each in before if service.keys.payer_by_hash(each.hash)]


async def test_replacing_a_leaked_key_ends_what_its_thief_can_know(seller):
    service, (team, _) = seller.service, await seller.team()
    keys = service.keys
    thief = Actor(keys.get("acme"), is_lead=True)
    await service.add(team, [NewMember("honest", name="honest")])
    service.rotate_key((await add_lead(service, team)).key, thief)
    accomplice = Actor(keys.get("lead"), is_lead=True)
    await service.add(team, [NewMember("hidden", name="hidden")], accomplice)
    service.rotate_key(keys.get("hidden"), Actor(keys.get("hidden"), is_lead=False))
    keys.make_child(keys.get("hidden"), "laptop")
    assert await surviving_a_new_main_key(service, team) == ["honest"]
    assert len(await seller.members(team)) == 4
    with pytest.raises(NotFound):
        await service.add(team, [NewMember("late")], thief)


@pytest.mark.extended
async def test_reused_name_changes_no_other_keys_history(seller):
    service, (team, _), (other, _) = seller.service, await seller.team(), await seller.team("other")
    await service.add(team, [NewMember(ANN, name="bot")])
    old = await service.revoke("bot")
    await service.add(other, [NewMember("", name="bot")])
    await service.edit(team, name="renamed")
    tag = bytes.fromhex(old.tag)
    assert key_lookups.key_names(service.database, [team.id], [tag]) == {tag: ANN}
    assert (await service.all_keys(await service.customer("renamed")))[-1].id == old.id
    assert service.keys.page("b", 1) == [service.keys.get("bot")] != [old]
    assert [key.name for key in service.keys.page("b", 2)] == ["bot", "other"]
    with pytest.raises(NameTaken):
        await service.edit(team, name="other", limit={"daily": 1})
    assert await service.limit(team) == {}


async def test_a_key_for_an_account_needs_its_owner_and_has_its_budget(seller):
    service, market = seller.service, seller.place.market
    issue = partial(enrolment.add_to_account, service.client, service.keys, market.payer_account)
    new = NewMember("", {"total": 500}, "bot", restrictions=Restrictions(rate_limit=3))
    with pytest.raises(LookupError):
        await issue(market.payee, new, "UTC")
    await issue(market.payer, new, "UTC")
    team = await service.customer("ann")
    await service.change(team, "bot", {}, Restrictions(models=["a"]))
    bot = (await seller.members(team))["bot"]
    assert (bot.budget["total"].amount, bot.key.rate_limit, bot.key.models) == (500, 3, ("a",))


async def test_member_cannot_get_another_principals_spend_key(seller):
    team, _ = await unmanaged(seller, monthly=5_000)
    foreign = seller.service.keys.payer_of("ann").signer
    with pytest.raises(Rejected, match="does not belong"):
        await seller.service.add_authorized(team, NewMember(ANN), foreign, "")


@pytest.mark.thorough
async def test_budget_alert_counts_what_is_spent_and_not_what_is_held(seller):
    service, model, (team, _) = seller.service, seller.place.model, await seller.team()
    ann, bob = await add(seller, team, daily=5_000), await add(seller, team, "bob")
    database = AsyncDatabase(service.database, is_shared=False)
    webhook = Webhook(url="http://127.0.0.1:1")
    alerts = Alerts(service.client, database, service.keys, [], service.amounts, webhook)
    async with Gateway(seller.settings) as gateway:
        await seller.chat(gateway, bob)
        model.stops_at = 1
        call = asyncio.create_task(seller.chat(gateway, ann, max_tokens=100))
        while len(model.asked) < 2 and not call.done():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        for member in (ANN, "bob"):
            await service.set_budget(team, member, {"daily": 1})
        await alerts.check_customers()
        model.goes_on.set()
        assert (await call).status == 200
    database.close()
    entries = [x for x in audit_log.entries(service.database) if x.action == "alert.budget"]
    assert [x.details["keys"] for x in entries] == [[service.keys.payer(bob)[0]]]


@pytest.mark.extended
async def test_address_book_gets_only_names_that_are_free(seller):
    (team, _), (other, _) = await seller.team(), await seller.team("other")
    for each in (team, replace(other, name="acme")):
        seller.service.add_to_address_book(each)
    book = load_book(seller.place.directory.parent)
    assert book.account(f"acme.{seller.settings.unit}") == team.id


@pytest.mark.thorough
async def test_the_name_of_a_revoked_copy_does_not_change_its_members_budget(seller):
    service, keys = seller.service, seller.service.keys
    team, _ = await seller.team()
    await service.add(team, [NewMember(ANN, {"monthly": 500}, "bot")])
    keys.make_copy("ci", "bot")
    await service.revoke("ci")
    await service.add(team, [NewMember("", {"monthly": 9_000}, "ci")])
    assert (await seller.members(team))[ANN].budget["monthly"].amount == 500


@pytest.mark.thorough
async def test_the_name_of_a_revoked_copy_does_not_replace_its_members_spend_key(seller):
    team, owner = await unmanaged(seller, monthly=5_000)
    service, key = seller.service, SigningKey(b"x" * 32)
    await service.add(team, [NewMember(ANN, {"monthly": 500}, "bot")])
    before = service.keys.get("bot")
    service.keys.make_copy("ci", "bot")
    await service.revoke("ci")
    await service.client.keys.add(key, Scope.SPEND, signer=owner)
    await service.add_authorized(team, NewMember("", name="ci"), Signer(key, owner.principal), "")
    assert service.keys.get("bot") == before


@pytest.mark.thorough
async def test_an_ordinary_key_with_the_main_keys_name_does_not_set_the_teams_terms(seller):
    team, _ = await seller.team()
    await seller.service.revoke("acme")
    request = NewMember("", name="acme", restrictions=Restrictions(expires_at=LATER))
    await seller.service.add(team, [request])
    key = seller.service.keys.get("acme")
    assert (key.member, key.is_lead, key.expires_at) == ("acme", False, LATER)
    assert (await seller.service.customer("acme")).terms == {}


async def test_a_lead_cannot_rotate_a_migrated_key_with_wider_terms(seller):
    service, keys = seller.service, seller.service.keys
    team, _ = await seller.team()
    keys.restrict("acme", Restrictions(models=["a"]))
    await service.add(team, [NewMember("bot", name="bot")])
    with service.database.change() as change:
        keys.update(change, keys.get("bot"), kept_terms={"models": ["a", "b"]})
    with pytest.raises(Rejected, match="may do more"):
        service.rotate_key(keys.get("bot"), Actor(keys.get("acme"), is_lead=True))


async def test_a_copy_that_could_call_no_model_is_refused(seller):
    service, keys = seller.service, seller.service.keys
    team, _ = await seller.team()
    await service.add(team, [NewMember("bot", name="bot", restrictions=Restrictions(models=["a"]))])
    with pytest.raises(ConfigurationError, match="no model"):
        keys.make_copy("copy", "bot", Restrictions(models=["b"]))
    assert not keys.select(name="copy")


async def test_a_returning_member_gets_neither_the_leads_terms_nor_the_default_budget(seller):
    service, (team, _) = seller.service, await seller.team()
    lead = await add_lead(service, team, models=["a", "b"], expires_at=LATER + 1)
    own = Restrictions(models=["a"], expires_at=LATER)
    await service.add(team, [NewMember(ANN, {"total": 5}, restrictions=own)])
    await service.set_default_budget(team, {"total": 900})
    await service.remove(team, ANN, lead)
    await service.add(team, [NewMember(ANN)], lead)
    ann = (await seller.members(team))[ANN]
    assert (ann.key.models, ann.key.expires_at, ann.budget["total"].amount) == (("a",), LATER, 5)


async def test_an_attached_spend_key_must_stay_under_the_teams_limit(seller):
    team, owner = await unmanaged(seller, daily=500)
    service, client, key = seller.service, seller.service.client, SigningKey(b"x" * 32)
    await service.set_limit(team, {"total": 900})
    await client.keys.add(key, Scope.SPEND, signer=owner)
    await client.limits.set(LimitOf.key(key.public_key), await service.unit(), 500, signer=owner)
    with pytest.raises(InvalidArgument, match="not under the limit"):
        await service.attach("acme", set(), key)
    await client.keys.delegate(key.public_key, bytes.fromhex(team.team_key), signer=owner)
    await service.attach("acme", set(), key)
    assert service.keys.get("acme").spend_key == key.public_key.hex()


async def test_a_key_gets_only_a_payer_of_its_own_account_and_no_wider_one(seller):
    team, owner = await unmanaged(seller, daily=500)
    service, client, market = seller.service, seller.service.client, seller.place.market
    give = partial(client.mandates.give, expires_in_s=900)
    old, new = [(await give(team.id, client.principal, 9, signer=owner)).id for _ in range(2)]
    foreign = (await give(market.payer_account, client.principal, 9, signer=market.payer)).id
    await service.add_mandated("bot", {old}, owner.principal, Restrictions(rate_limit=3))
    await client.keys.add(unlimited := SigningKey(b"x" * 32), Scope.SPEND, signer=owner)
    for *arguments, reason in (
        ("bot", {foreign}, None, "not from the account"),
        ("bot", {old, new}, None, "at most one"),
        ("acme", {new}, None, "needs --spend-key"),
        ("acme", set(), owner.key, "not a valid SPEND key"),
        ("acme", set(), unlimited, "has none"),
    ):
        with pytest.raises(InvalidArgument, match=reason):
            await service.attach(*arguments)
    await service.attach("bot", {new}, None)
    key = service.keys.get("bot")
    assert (key.account, key.mandate, key.rate_limit) == (team.account, new.hex(), 3)
    assert await service.set_limit(team, {"total": 9}) == ["bot"]
    for refused in (
        service.set_budget(team, "bot", {"daily": 1}),
        service.owner(await service.customer("ann")),
    ):
        with pytest.raises(Rejected):
            await refused


async def test_a_replacement_for_a_revoked_key_has_its_budget_and_terms(seller):
    team, _ = await unmanaged(seller, daily=500)
    service = seller.service
    await service.add(team, [NewMember(ANN, {"daily": 900})])
    service.keys.restrict("acme", Restrictions(rate_limit=99))
    old = await service.revoke("acme")
    name, secret = await service.replace_key(team)
    assert name == service.keys.payer(secret)[0] == "acme"
    new = (await seller.members(team))["acme"]
    assert (new.key.rate_limit, new.key.is_lead, new.budget["daily"].amount) == (99, False, 500)
    assert (new.is_stopped, service.keys.payer_by_hash(old.hash)) == (False, None)


async def test_replacing_a_disabled_main_key_ends_its_keys_only_on_request(seller):
    service, (team, _) = seller.service, await seller.team()
    keys, owner = service.keys, await service.owner(team)
    for name, ends in (("kept", Ends.CHILDREN), ("ended", Ends.MADE_KEYS)):
        old = keys.get("acme")
        ((_, made),) = await service.add(team, [NewMember(name)], Actor(old, is_lead=True))
        await service.client.keys.revoke(bytes.fromhex(old.spend_key), signer=owner)
        await service.replace_key(team, ends)
        main = (await seller.members(team))["*"]
        assert (main.key.is_lead, main.is_stopped, keys.payer_by_hash(old.hash)) == (
            True,
            False,
            None,
        )
        assert bool(keys.payer(made)) == (name == "kept")


@pytest.mark.parametrize(("period", "is_adopted"), [("daily", True), ("monthly", False)])
async def test_an_authorized_key_brings_its_budget_but_lifts_no_limit(seller, period, is_adopted):
    team, owner = await unmanaged(
        seller, **{period: 5_000}
    )  # a daily limit is only its first key's
    service, key, offered = seller.service, SigningKey(b"x" * 32), "ab" * 32
    await service.client.keys.add(key, Scope.SPEND, signer=owner)
    await service.client.limits.set(LimitOf.key(key.public_key), "TOKEN", 70, signer=owner)
    new, spender = NewMember(ANN, {"daily": 999}), Signer(key, owner.principal)
    with pytest.raises(Rejected, match="does not belong"):
        await service.add_authorized(replace(team, is_managed=True), new, spender, offered)
    secret = await service.add_authorized(team, new, spender, offered)
    assert service.keys.payer(secret)[1].spend_key == key.public_key
    assert (await seller.members(team))[ANN].budget["daily"].amount == 70
    assert (await service.customer("acme")).team_key == (offered if is_adopted else team.team_key)
