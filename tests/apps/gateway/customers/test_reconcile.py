"""Interrupted and refused requests, and what a restored database learns from an export."""

import asyncio
from dataclasses import replace
from unittest.mock import Mock

import pytest

from tallystick import AccountFlags, KeyStatus, LimitOf, LimitWindow, SigningKey
from tallystick.errors import OutcomeUnknown
from tallystick_gateway import ApiKeys, Gateway, Restrictions, revocations
from tallystick_gateway.customers import budgets, enrolment, key_warnings, reconcile, removal
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.repair import Repairs
from tallystick_gateway.customers.rules import Actor, NewMember
from tallystick_gateway.problems.errors import NotFound, Rejected
from tallystick_gateway.store import audit_log, key_rows, maintenance, members
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.wanted import Change, Wanted
from tallystick_gateway.top_up.debits import Debits
from tallystick_ledger.spec import limits as limit_rules

pytestmark = pytest.mark.asyncio
PAST, LATER = 946_684_800, 4_070_908_800


def crash(*_, **__):
    raise ZeroDivisionError


async def finish(service: Customers) -> None:
    await Repairs(service, lambda: asyncio.sleep(0)).finish_pending()


async def add(seller, team, name: str, **budget) -> str:
    return (await seller.service.add(team, [NewMember("", budget, name)]))[0][1]


async def is_active(seller, team, key: str) -> bool:
    rows = await seller.service.client.keys(signer=await seller.service.owner(team))
    return {row.key.hex(): row.status for row in rows}[key] is KeyStatus.ACTIVE


def restored(seller, backup, directory) -> Customers:
    directory.mkdir()
    (directory / "secret").write_text((seller.place.directory / "secret").read_text())
    maintenance.restore(Database(directory), backup)
    return Customers(seller.service.client, ApiKeys(directory), seller.settings)


@pytest.mark.extended
async def test_a_running_gateway_finishes_a_killed_change_revocation_and_closure(
    seller, monkeypatch
):
    service, (team, _), (leaving, _) = seller.service, await seller.team(), await seller.team("b")
    for name in ("lowered", "revoked"):
        await add(seller, team, name, total=50)
    revoked = removal.revoke(service.keys, "revoked")
    with monkeypatch.context() as patch:
        patch.setattr(budgets, "send", crash)
        patch.setattr(Debits, "complete_all", crash)
        for request in (service.set_budget(team, "lowered", {"total": 2}), service.close(leaving)):
            with pytest.raises(ZeroDivisionError):
                await request
    async with Gateway(seller.settings), asyncio.timeout(60):
        while members.unfinished_accounts(service.database):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    assert (await seller.members(team))["lowered"].budget["total"].amount == 2
    assert not await is_active(seller, team, revoked.spend_key)
    assert AccountFlags.CLOSED in (await service.account(leaving)).flags


@pytest.mark.extended
async def test_without_unfinished_changes_the_ledger_is_not_asked(seller):
    team, _ = await seller.team()
    await add(seller, team, "bot", total=5)
    await seller.service.revoke("bot")
    (node,) = seller.place.market.cluster.nodes
    reads = node.reads
    await finish(seller.service)
    assert node.reads == reads


@pytest.mark.extended
async def test_a_refused_request_changes_nothing_later(seller, monkeypatch):
    service, (team, _) = seller.service, await seller.team()
    with monkeypatch.context() as patch:
        patch.setattr(limit_rules, "MAX_LIMITS", 2 * 3 + 1)
        await add(seller, team, "bot", daily=9)
        before = members.of_team(service.database, team.account)
        with pytest.raises(Rejected, match="no more keys or limits"):
            await service.set_budget(team, "bot", {"daily": 1, "total": 5})
    assert members.of_team(service.database, team.account) == before
    await finish(service)
    assert {x: y.amount for x, y in (await seller.members(team))["bot"].budget.items()} == {
        "daily": 9
    }


@pytest.mark.extended
async def test_a_killed_command_of_an_unmanaged_team_is_listed_and_its_key_is_not_kept(
    seller, monkeypatch
):
    files, service = [], seller.service
    team, _ = await service.create(CustomerDetails("own", limit={"total": 50}), None, files.append)
    command = Customers(service.client, service.keys, service.settings, files[0].signer())
    with monkeypatch.context() as patch:
        patch.setattr(budgets, "send", crash)
        with pytest.raises(ZeroDivisionError):
            await command.set_limit(team, {"total": 2})
    await finish(service)
    (alert,) = audit_log.latest(service.database, audit_log.LOST_CHANGE, 9)
    assert alert.text("problem") == "Its owner must set its limit again: total 0.002."
    own = LimitOf.key(bytes.fromhex(team.team_key))
    unit = await service.unit()
    await service.client.limits.set(own, unit, 30, LimitWindow.TOTAL, signer=files[0].signer())
    await command.add(team, [NewMember("later")])
    assert (await service.limit(team))["total"].amount == 30


@pytest.mark.extended
async def test_a_page_shows_the_budget_of_the_chain_that_pays(seller):
    service, (team, _) = seller.service, await seller.team()
    for name, total in (("bot", 50), ("other", 2)):
        await add(seller, team, name, total=total)
    found = await seller.members(team)
    with service.database.change() as change:
        members.update(change, found["bot"].member, first_key=found["other"].member.first_key)
    assert (await seller.members(team))["bot"].budget["total"].amount == 50
    await service.set_budget(team, "bot", {"total": 7})
    found = await seller.members(team)
    assert [found[name].budget["total"].amount for name in ("bot", "other")] == [7, 2]


@pytest.mark.extended
async def test_both_ways_to_remove_a_member_outlast_a_restore_of_the_database(seller, tmp_path):
    service, (team, _) = seller.service, await seller.team()
    secrets = [await add(seller, team, name) for name in ("revoked", "removed", "kept")]
    maintenance.back_up(service.database, tmp_path / "backup")
    await service.revoke("revoked")
    await service.remove(team, "removed")
    old = restored(seller, tmp_path / "backup", tmp_path / "restored")
    await Repairs(old, lambda: asyncio.sleep(0)).catch_up()
    assert [bool(old.keys.payer(each)) for each in secrets] == [False, False, True]
    for database in (service.database, old.database):
        active = {x.identity for x in members.of_team(database, team.account) if x.is_active}
        assert active == {"*", "kept"}


@pytest.mark.extended
async def test_an_export_repeats_every_narrowing_and_no_widening(seller, tmp_path):
    service, keys, (team, _) = seller.service, seller.service.keys, await seller.team()
    for name in ("webui", "intern", "contractor", "freed", "undone"):
        await add(seller, team, name)
    await service.change_key("webui", Restrictions(), None, {}, "user")
    keys.restrict("freed", Restrictions(rate_limit=5))
    maintenance.back_up(service.database, tmp_path / "backup")
    await service.change_key("webui", Restrictions(), None, {"total": 5}, "none")
    await service.set_default_budget(team, {"daily": 3})
    keys.restrict("intern", Restrictions(models=["large"]))
    keys.restrict("contractor", Restrictions(expires_at=PAST))
    keys.restrict("acme", Restrictions(regions=["eu"]))
    for name, rate_limit in (("freed", 0), ("undone", 1), ("undone", 0)):
        keys.restrict(name, Restrictions(rate_limit=rate_limit))
    exported = [*audit_log.entries(service.database)]
    # As if a restore of the ledger had lost it too.
    await service.set_budget(team, "webui", {"total": None})

    seller.service = old = restored(seller, tmp_path / "backup", tmp_path / "restored")
    _, left = revocations.repeat(old.keys, exported)
    await Repairs(old, lambda: asyncio.sleep(0)).catch_up()
    found = {key.name: key for key in old.keys.all()}
    assert (found["webui"].acts_for, found["intern"].models) == ("", ("large",))
    assert (found["contractor"].expires_at, found["undone"].regions) == (PAST, ("eu",))
    assert (found["freed"].rate_limit, found["undone"].rate_limit) == (5, 0)
    assert (await seller.members(team))["webui"].budget["total"].amount == 5
    assert (await old.describe(await old.customer("acme")))["default_budget"] == {"daily": "0.003"}
    assert "freed" in {each.subject for each in left}
    assert revocations.repeat(old.keys, exported)[0] == []


@pytest.mark.parametrize(("in_force", "expected"), [(100, 20), (10, 10)])
@pytest.mark.parametrize("during_a_plan", [False, True])
@pytest.mark.extended
async def test_an_export_is_compared_with_the_ledger(
    seller, tmp_path, monkeypatch, in_force, expected, during_a_plan
):
    async def set_both(amount):
        await service.set_budget(team, "bot", {"total": amount})
        await service.set_limit(team, {"total": amount})

    async def read_ledger(*arguments, read=reconcile.read_ledger):
        revocations.repeat(old.keys, exported)
        return await read(*arguments)

    service, (team, _) = seller.service, await seller.team(limit={"total": 10})
    await add(seller, team, "bot", total=10)
    maintenance.back_up(service.database, tmp_path / "backup")
    await set_both(20)
    exported = [*audit_log.entries(service.database)]
    await set_both(in_force)  # as if a restore of the ledger had gone back to it
    seller.service = old = restored(seller, tmp_path / "backup", tmp_path / "restored")
    if during_a_plan:
        monkeypatch.setattr(reconcile, "read_ledger", read_ledger)
    else:
        revocations.repeat(old.keys, exported)
    await Repairs(old, lambda: asyncio.sleep(0)).catch_up()
    await finish(old)
    assert (await seller.members(team))["bot"].budget["total"].amount == expected
    assert (await old.limit(team))["total"].amount == expected
    assert len(audit_log.latest(old.database, audit_log.LOST_CHANGE, 9)) == 2


@pytest.mark.extended
async def test_a_leads_change_does_not_cancel_the_sellers_in_an_export(seller, tmp_path):
    service, keys, (team, _) = seller.service, seller.service.keys, await seller.team()
    await add(seller, team, "bot")
    maintenance.back_up(service.database, tmp_path / "backup")
    keys.restrict("bot", Restrictions(expires_at=LATER))
    lead = Actor(keys.get("acme"), is_lead=True)
    with audit_log.acting_as("customer:acme"):
        await service.change(team, "bot", {}, Restrictions(expires_at=0), lead)
    old = restored(seller, tmp_path / "backup", tmp_path / "restored")
    revocations.repeat(old.keys, [*audit_log.entries(service.database)])
    assert old.keys.get("bot").expires_at == keys.get("bot").expires_at == LATER


async def test_a_return_that_is_refused_at_the_last_moment_keeps_no_budget(seller, monkeypatch):
    async def rotate_and_send(*arguments, send=budgets.send):
        service.keys.rotate("acme")
        return await send(*arguments)

    service, (team, _) = seller.service, await seller.team()
    await add(seller, team, "bot", total=5)
    await service.remove(team, "bot")
    lead = Actor(service.keys.get("acme"), is_lead=True)
    monkeypatch.setattr(budgets, "send", rotate_and_send)
    with pytest.raises(NotFound):
        await service.add(team, [NewMember("bot", {"total": 90, "daily": 1})], lead)
    await finish(service)
    await add(seller, team, "bot")
    budget = (await seller.members(team))["bot"].budget
    assert {period: row.amount for period, row in budget.items()} == {"total": 5}


@pytest.mark.parametrize(("lost", "expected"), [("a lowering", 2), ("key and budget", 90)])
@pytest.mark.extended
async def test_a_refused_return_widens_no_lost_budget(seller, monkeypatch, lost, expected):
    def refuse(*_):
        raise NotFound("The API key acme is no longer valid.")

    service, (team, _) = seller.service, await seller.team()
    await add(seller, team, "bot", total=50)
    await service.remove(team, "bot")
    member = members.named(service.database, team.account, "bot")
    if lost == "a lowering":
        member = member.with_wanted(Wanted({"total": (Change(2, 50, "", 0),)}, restored_at=0))
    else:
        member = member.with_spend_key(SigningKey(b"l" * 32))
    with service.database.change() as change:
        members.save(change, [member])
    with monkeypatch.context() as patch:
        patch.setattr(enrolment, "issue", refuse)
        with pytest.raises(NotFound):
            await add(seller, team, "bot", total=90)
    await add(seller, team, "bot")
    assert (await seller.members(team))["bot"].budget["total"].amount == expected


@pytest.mark.extended
async def test_the_sellers_change_cancels_a_leads_in_an_export(seller, tmp_path):
    service, keys, (team, _) = seller.service, seller.service.keys, await seller.team()
    await add(seller, team, "bot")
    maintenance.back_up(service.database, tmp_path / "backup")
    lead = Actor(keys.get("acme"), is_lead=True)
    with audit_log.acting_as("customer:acme"):
        await service.change(team, "bot", {}, Restrictions(expires_at=LATER), lead)
    keys.restrict("bot", Restrictions(expires_at=LATER + 1))
    old = restored(seller, tmp_path / "backup", tmp_path / "restored")
    revocations.repeat(old.keys, [*audit_log.entries(service.database)])
    assert old.keys.get("bot").expires_at == keys.get("bot").expires_at == LATER + 1


@pytest.mark.extended
async def test_an_export_does_not_end_a_spend_key_that_its_owner_kept(seller, tmp_path):
    files, service = [], seller.service
    await service.create(CustomerDetails("own", limit={"total": 50}), None, files.append)
    maintenance.back_up(service.database, tmp_path / "backup")
    service.keys.revoke("own")
    old = restored(seller, tmp_path / "backup", tmp_path / "restored")
    revocations.repeat(old.keys, [*audit_log.entries(service.database)])
    await finish(old)
    assert old.keys.get("own").revoked_at
    rows = await service.client.keys(signer=files[0].signer())
    assert {row.status for row in rows} == {KeyStatus.ACTIVE}


async def test_a_change_with_an_unknown_outcome_is_finished(seller, monkeypatch):
    service, (team, _) = seller.service, await seller.team()
    await add(seller, team, "bot", total=50)
    with monkeypatch.context() as patch:
        error = OutcomeUnknown("No node responded.", bytes(32), bytes(16), 0)
        patch.setattr(budgets, "send", Mock(side_effect=error))
        with pytest.raises(OutcomeUnknown):
            await service.set_budget(team, "bot", {"total": 2})
    await finish(service)
    assert (await seller.members(team))["bot"].budget["total"].amount == 2


@pytest.mark.extended
async def test_a_killed_change_that_no_key_can_read_is_listed(seller, monkeypatch):
    files, service = [], seller.service
    team, _ = await service.create(CustomerDetails("own", limit={"total": 50}), None, files.append)
    await service.revoke("own")
    command = Customers(service.client, service.keys, service.settings, files[0].signer())
    monkeypatch.setattr(budgets, "send", crash)
    with pytest.raises(ZeroDivisionError):
        await command.set_limit(team, {"total": 2})
    await finish(service)
    (alert,) = audit_log.latest(service.database, audit_log.LOST_CHANGE, 9)
    assert alert.text("problem") == "Its owner must set its limit again: total 0.002."


@pytest.mark.extended
async def test_an_expired_key_can_be_created_again_unless_that_would_revive_its_copy(seller):
    service, keys, (team, _) = seller.service, seller.service.keys, await seller.team()
    for name in ("alone", "copied"):
        await add(seller, team, name)
    keys.make_copy("copy", "copied")
    for name in ("alone", "copied"):
        keys.restrict(name, Restrictions(expires_at=PAST))
        await service.revoke(name)
        await add(seller, team, name)
    assert [keys.get(x).is_valid for x in ("alone", "copied", "copy")] == [True, False, False]
    assert key_warnings.after_adding(keys, "alone") is None
    assert "copied can make no call" in key_warnings.after_adding(keys, "copied")


@pytest.mark.extended
async def test_a_change_warns_of_the_other_keys_that_it_reaches(seller):
    keys = seller.service.keys
    team, _ = await seller.team(restrictions=Restrictions(models=["a"]))
    await add(seller, team, "bot")
    keys.make_copy("next", "bot")

    def warning(name: str, **given) -> str | None:
        wanted = Restrictions(**given)
        return key_warnings.after_change(keys, keys.restrict(name, wanted), wanted)

    assert warning("bot", expires_at=LATER) == "The restrictions also apply to its copies: next."
    assert warning("next", models=["a"]) is None
    assert warning("acme", models=["b"]).startswith("next can make no call, because the lists")


@pytest.mark.extended
async def test_the_fast_path_of_a_key_lookup_agrees_with_the_general_path(seller):
    service, keys, (team, _) = seller.service, seller.service.keys, await seller.team()
    for name in ("bot", "gone"):
        await add(seller, team, name)
    keys.make_copy("copy", "bot", Restrictions(rate_limit=3))
    keys.make_child(keys.get("bot"), "child")
    keys.make("mandated", replace(keys.payer_of("bot"), signer=None, mandate=b"m" * 16))
    await service.revoke("gone")
    hashes = ["unknown", *(key.hash for key in keys.all())]
    for statement in (
        "SELECT 1",
        "UPDATE members SET label = 'forged' WHERE identity = 'bot'",
        "UPDATE api_keys SET revoked_at = 0",
        "UPDATE customers SET contact = 'forged' WHERE name = 'acme'",
    ):
        with keys.database.connect() as connection:
            connection.exec_driver_sql(statement)
        for each in hashes:
            general = key_rows.select(keys.database, hash=each, revoked_at=0)
            assert key_rows.select_by_hash_fast_path(keys.database, each) == general
