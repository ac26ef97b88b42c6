"""Whatever is killed or restored, and in whatever order, budgets hold: see `mishaps.py`."""

import re
from dataclasses import replace
from math import inf
from unittest.mock import AsyncMock

import pytest
import pytest_asyncio
from tests.apps.gateway.model_based.mishaps import UNMANAGED, MishapModel

from tallystick import AsyncClient, PublicKey, Scope
from tallystick_gateway import limits, revocations
from tallystick_gateway.customers import budgets, custody, enrolment, key_records, ledger_reads
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.problems.errors import Rejected
from tallystick_gateway.store import audit_log, customers, members

pytestmark = [pytest.mark.asyncio, pytest.mark.extended]
MANAGED = "acme"
REPLACEMENT = ("revoke", "own.bot"), ("add_again", "own.bot")


@pytest.fixture
def _restorable(monkeypatch):
    monkeypatch.setattr(limits, "CUSTOMER_LEASE_POLL_S", 0.01)


@pytest_asyncio.fixture
async def world(_restorable, place, monkeypatch, request):
    """The test's name is the seed. A failure's report ends with the steps that led to it."""
    key = place.directory / "meter.key"
    async with AsyncClient.from_profile(place.directory.parent, key=key) as client:
        made = MishapModel(place, client, monkeypatch, request.node.name)
        for team in (MANAGED, UNMANAGED):
            await made.add_team(team)
            await made.add_member(team, 50, f"{team}.bot")
            await made.spend(f"{team}.bot")
        await made.back_up_ledger()
        await made.back_up_database()
        yield made
        print("\n".join(made.log))
        made.close()


def choose(world: MishapModel) -> tuple:
    """Returns an operation with its arguments."""
    pick, amount = world.random.choice, world.some_amount()
    team, age = pick(world.teams()), pick((0, 0, 1, 2))
    choices = [
        ("add_member", team, amount),
        ("set_limit", team, 10 * amount),
        ("back_up_ledger",),
        ("back_up_database",),
        ("restore_ledger", age),
        ("restore_ledger", age),
        ("restore_database", age),
        pick([("add_team",), ("rotate_custody",), ("reuse_a_copys_name", team)]),
    ]
    if names := world.names():
        name = pick(names)
        choices += [("set_budget", name, amount)] * 3 + [("spend", name)] * 2
        choices += [("revoke", name), ("revoke_while_adding", name)]
    if names := world.names(are_revoked=True):
        choices += [("add_again", pick(names))] * 2
    return pick(choices)


async def play(world: MishapModel, steps: int) -> None:
    for _ in range(steps):
        operation = choose(world)
        can_die = operation[0].startswith(("add", "set", "rotate")) or operation[0] == "revoke"
        is_killed = can_die and world.random.random() < 0.25
        await world.attempt(*operation, kill_after=world.random.randrange(8) if is_killed else inf)
        if not world.is_repaired and world.random.random() < 0.3:
            await world.attempt("start", kill_after=world.random.randrange(12))
        if not world.is_repaired and world.random.random() < 0.6:
            await repair(world)
        elif world.is_repaired:
            await world.check()
    await repair(world)


async def repair(world: MishapModel) -> None:
    world.log.append("repair")
    await world.repair()
    await world.check()


async def run(world: MishapModel, *operations) -> None:
    for operation in operations:
        await world.attempt(*([operation] if isinstance(operation, str) else operation))


@pytest.mark.parametrize("world", range(2), indirect=True)
async def test_random_mishaps(world):
    await play(world, 40)


@pytest.mark.timeout(300)  # modules with their own limit start early, and this one takes longest
@pytest.mark.parametrize("world", range(60), indirect=True)
async def test_further_seeds(world):
    await play(world, 40)


@pytest.mark.parametrize("team", [MANAGED, UNMANAGED])
async def test_a_lost_replacement_of_a_key_keeps_its_spending(world, team):
    await run(world, ("revoke", f"{team}.bot"), ("add_again", f"{team}.bot"), "restore_ledger")
    await repair(world)


async def test_a_repair_can_be_killed_at_any_step(world):
    for step in range(8):
        await run(world, "back_up_ledger", ("revoke", "acme.bot"), ("add_again", "acme.bot"))
        await world.attempt("restore_ledger")
        await world.attempt("start", kill_after=step)
        await world.start()
        await run(world, ("set_budget", "acme.bot", 60 + step))
        await repair(world)


async def test_the_advice_for_a_lost_member_keeps_its_budget(world):
    await run(world, ("add_member", UNMANAGED, 7), "restore_ledger")
    await repair(world)


@pytest.mark.parametrize("team", [MANAGED, UNMANAGED])
async def test_a_key_that_is_created_during_its_revocation_works(world, team):
    for _ in range(5):
        await run(world, ("revoke_while_adding", f"{team}.bot"))
        await world.check()


async def test_the_name_of_a_revoked_copy_grants_nothing(world):
    await run(world, ("reuse_a_copys_name", MANAGED))


async def test_a_limit_binds_a_reopened_customer_whose_database_is_older(world):
    await run(world, ("add_team", "late"), ("add_member", "late", 9), "back_up_database")
    await run(world, "restore_ledger", "start", "restore_database", "start")
    await run(world, ("set_limit", "late", 3))
    await repair(world)


async def test_a_second_restore_does_not_cancel_the_repair_of_a_lost_custody_rotation(world):
    await run(world, "rotate_custody", ("set_budget", "acme.bot", 30), "back_up_database")
    await run(world, "restore_ledger", "restore_database")
    world.expected["acme.bot"] = {30}
    await repair(world)


async def test_a_budget_that_both_restores_have_lost_is_not_raised(world):
    await run(world, ("set_budget", "acme.bot", 90), "back_up_database")
    await run(world, ("set_budget", "acme.bot", 30), "restore_ledger", "restore_database")
    await repair(world)
    assert any("lowest known amount applies: total 0.05." in line for line in world.log)


@pytest.mark.parametrize("step", range(1, 5))
async def test_a_killed_request_does_not_forget_a_removal_that_the_ledger_shows(world, step):
    await run(world, ("revoke", "acme.bot"), "restore_database")
    await world.attempt("set_limit", MANAGED, 70, kill_after=step)
    await repair(world)
    assert "acme.bot" not in world.names()


@pytest.mark.parametrize("step", range(3))
async def test_a_repeated_recovery_tells_custody_rotations_from_removals(world, step):
    await run(world, ("add_member", MANAGED, 9, "acme.kept"), "back_up_database", "rotate_custody")
    await custody.replace_seed(world.replicas[0], world._seeds[-1])
    await run(world, ("revoke", "acme.bot"), "restore_database")
    await world.attempt("recover", kill_after=step)
    await world.recover()
    await repair(world)
    assert [name for name in world.names() if name.startswith(MANAGED)] == ["acme.kept"]


async def test_outdated_amounts_of_a_lost_customer_need_the_seller(world):
    await run(world, ("add_team", "late"), ("add_member", "late", 50, "late.bot"))
    await run(world, "back_up_database", "restore_ledger", "restore_database", "start")
    await world.revoke("late.bot")
    with pytest.raises(Rejected, match="does not know it"):
        await world._add("late.bot", {})
    await repair(world)
    assert any("late: A change of its limit may be lost" in line for line in world.log)


async def test_a_budget_for_a_revoked_key_applies_when_the_member_returns(world):
    await run(world, ("revoke", "own.bot"), "restore_database", ("set_budget", "own.bot", 30))
    await run(world, ("revoke", "own.bot"), ("add_again", "own.bot"))
    await repair(world)
    assert world.expected["own.bot"] == {30}


@pytest.mark.parametrize("step", range(1, 7, 2))
async def test_a_killed_repair_still_lists_a_raise_that_it_cannot_sign(world, step):
    await run(world, ("add_member", UNMANAGED, 50, "own.other"), "back_up_ledger")
    await run(world, ("set_budget", "own.bot", 96), ("set_budget", "own.other", 20))
    await run(world, "restore_ledger")
    await world.attempt("start", kill_after=step)
    await repair(world)


@pytest.mark.parametrize("step", range(1, 4))
async def test_a_killed_repair_keeps_a_revoked_members_budget(world, step):
    await run(world, ("set_budget", "own.bot", 19), "restore_ledger")
    await world.attempt("start", kill_after=step)
    await run(world, ("revoke", "own.bot"), "restore_ledger")
    await world.attempt("start", kill_after=step)
    await repair(world)
    await run(world, ("add_again", "own.bot"))
    assert world._limits("own.bot")[0].amount == 19


def the_bot(world: MishapModel):
    (member,) = members.select(world.keys.database, id=world.keys.get("own.bot").member_id)
    return member


@pytest.mark.parametrize(("killed", "owners"), [(90, 50), (19, 80)])
async def test_a_revoked_member_returns_with_its_owners_later_budget(world, killed, owners):
    await run(world, "restore_ledger", "start")
    await world.attempt("set_budget", "own.bot", killed, kill_after=3)  # the ledger has it
    await run(world, ("revoke", "own.bot"), "start")
    service = world.replicas[0]
    unit, zone = await service.unit(), key_records.zone_of(service.client.ledger_id, "UTC")
    record = budgets.limit_record(the_bot(world).first_key, "total", unit, owners, zone)
    await budgets.send(service.client, world._owner, [record])
    await world.add_again("own.bot")
    assert world._limits("own.bot")[0].amount == owners


@pytest.mark.parametrize("can_read_keys", [False, True])
@pytest.mark.parametrize(("killed", "returns_with"), [(90, 50), (19, 19)])
async def test_only_an_unsent_reduction_waits_for_a_revoked_members_return(
    world, can_read_keys, killed, returns_with
):
    await run(world, "restore_ledger", "start")
    if not can_read_keys:
        await world.revoke(UNMANAGED)
    await world.attempt("set_budget", "own.bot", killed, kill_after=2)
    await revoke_on_ledger(world, the_bot(world).spend_key)
    await run(world, ("revoke", "own.bot"), "start", ("add_again", "own.bot"))
    assert world._limits("own.bot")[0].amount == returns_with


async def test_a_member_whose_key_and_budget_are_lost_is_shown_as_stopped(world):
    async def stopped():
        service = world.replicas[0]
        shown = await service.describe(await service.customer(MANAGED))
        return [each["name"] for each in shown["members"] if each["is_stopped"]]

    await run(world, ("add_member", MANAGED, 50, "acme.ann"), "back_up_database")
    await run(world, "restore_ledger", "restore_database", "start")
    assert await stopped() == ["acme.ann"]
    await repair(world)
    assert await stopped() == []


async def test_a_repeated_revocation_outlasts_another_restore_of_the_database(world):
    await world.revoke("acme.bot")
    exported = [*audit_log.entries(world.keys.database)]
    await run(world, "restore_ledger", "restore_database")
    revocations.repeat(world.keys, exported)
    await run(world, "start", "restore_database", "start")
    assert "acme.bot" not in world.names()


async def test_a_revived_key_gets_the_lower_budget_of_its_lost_successor(world):
    async def add(total):
        new, team = NewMember("", {"total": total}, "plain"), await service.customer(UNMANAGED)
        await enrolment.add_to_account(
            service.client, world.keys, team.id, world._owner, new, "UTC"
        )

    service = world.replicas[0]
    await add(50)
    await run(world, "back_up_ledger", ("revoke", "plain"))
    await add(2)
    await run(world, "restore_ledger", "start")
    assert world._limits("plain")[0].amount == 2


async def test_a_recovery_finds_a_customer_that_was_reopened_before_a_custody_rotation(world):
    await run(world, ("add_team", "late"), "back_up_database", "restore_ledger", "start")
    await run(world, "rotate_custody", "restore_database")
    await repair(world)
    await run(world, ("add_member", "late", 9))


async def test_a_return_that_restarts_a_budget_is_listed(world):
    await run(world, ("revoke", "acme.bot"), "rotate_custody", "rotate_custody", "restore_database")
    await repair(world)
    await run(world, ("add_again", "acme.bot"))
    assert world._is_listed_as_restarted("acme.bot")


async def test_a_revived_member_is_lowered_whatever_the_ledger_has(world):
    await run(world, ("set_budget", "own.bot", 86), "back_up_ledger", ("set_budget", "own.bot", 10))
    await run(world, "restore_database", "start", ("revoke", "own.bot"), ("add_again", "own.bot"))
    await run(world, ("set_budget", "own.bot", 74), "restore_ledger", "start")
    assert world._limits("own.bot")[0].amount == 74


@pytest.mark.parametrize("name", ["acme.bot", "own.bot"])
async def test_a_killed_repair_never_revives_a_key_before_its_budget(world, name):
    await run(world, ("set_budget", name, 30), ("revoke", name), ("add_again", name))
    for step in range(6):
        await world.attempt("restore_ledger")
        await world.attempt("start", kill_after=step)
    await repair(world)


async def lose_a_key_under_an_anchor(world: MishapModel, budget: int) -> None:
    """The ledger returns to the previous key of own.bot, which has spent 25 of 50."""
    await run(world, *REPLACEMENT, "back_up_ledger", *REPLACEMENT)
    await run(world, ("set_budget", "own.bot", budget), "restore_ledger")


@pytest.mark.parametrize("cure", ["advice", "budget"])
async def test_a_key_is_not_revived_under_a_budget_that_it_cannot_lower(world, cure):
    await lose_a_key_under_an_anchor(world, 30)
    for step in range(6):
        await world.attempt("start", kill_after=step)
    await run(world, "start", "back_up_ledger", "restore_ledger", "start")
    assert not world._limits("own.bot")
    await (repair(world) if cure == "advice" else world.set_budget("own.bot", 30))
    limit = world._limits("own.bot")[0]
    assert (limit.amount, limit.used) == (30, 25)


@pytest.mark.parametrize("budget", [50, 70])
async def test_a_key_under_an_anchor_is_revived_if_no_lower_budget_is_lost(world, budget):
    await lose_a_key_under_an_anchor(world, budget)
    await world.start()
    assert world._limits("own.bot")[0].amount == 50


async def test_an_anchor_counts_also_if_the_node_reveals_no_chain(world, monkeypatch):
    await lose_a_key_under_an_anchor(world, 30)
    monkeypatch.setattr(ledger_reads, "delegation_chain", AsyncMock(return_value=()))
    await world.start()
    assert not world._limits("own.bot")


@pytest.mark.parametrize("step", range(2, 5))
async def test_a_killed_request_revives_no_key_before_its_anchors_budget(world, step):
    await lose_a_key_under_an_anchor(world, 30)
    client, owner = world.replicas[0].client, world._owner
    before = await client.keys(signer=owner)
    await world.attempt("set_budget", "own.bot", 20, kill_after=step)
    assert world._limits("own.bot") or await client.keys(signer=owner) == before, "it is atomic"
    assert world._in_force().get("own.bot", 0) <= 30
    await repair(world)


async def revoke_on_ledger(world: MishapModel, key: str) -> None:
    await world.replicas[0].client.keys.revoke(PublicKey(bytes.fromhex(key)), signer=world._owner)


async def revoke_the_anchor(world: MishapModel) -> None:
    await revoke_on_ledger(world, the_bot(world).anchor_key)


async def replace_a_blocked_key(world: MishapModel) -> None:
    """Tries to add own.bot again, and follows the advice in the refusal."""
    await world.revoke("own.bot")
    with pytest.raises(Rejected, match="limits of the keys above") as refusal:
        await world.add_again("own.bot")
    assert "own.bot" in refusal.value.message
    for key in re.findall(r"`tallystick key revoke (\w+)`", refusal.value.message):
        await revoke_on_ledger(world, key)
    await world.add_member(UNMANAGED, world.authorized["own.bot"], "own.bot")


@pytest.mark.parametrize("earlier", [(), ("start",)])
async def test_a_member_whose_anchor_the_owner_has_revoked_gets_no_new_key(world, earlier):
    await lose_a_key_under_an_anchor(world, 30)
    await run(world, *earlier)
    await revoke_the_anchor(world)
    client, owner = world.replicas[0].client, world._owner
    before = await client.keys(signer=owner)
    for limit in (400, 300):
        await world.set_limit(UNMANAGED, limit)
    assert len(await client.keys(signer=owner)) == len(before)
    assert any("own.bot is lost or revoked" in text for _, text in world._new_alerts())


@pytest.mark.parametrize("operation", ["start", ("set_limit", UNMANAGED, 400)])
async def test_a_superseded_key_stays_unused_if_its_anchors_revocation_is_lost(world, operation):
    await lose_a_key_under_an_anchor(world, 30)
    await revoke_the_anchor(world)
    await run(world, operation, "restore_ledger", "start")
    assert not world._limits("own.bot")


@pytest.mark.parametrize("budget", [30, 50])
@pytest.mark.parametrize("operation", ["start", ("set_limit", UNMANAGED, 400)])
async def test_the_advice_for_a_key_under_a_revoked_anchor_works(world, operation, budget):
    await lose_a_key_under_an_anchor(world, budget)
    await revoke_the_anchor(world)
    await run(world, operation)
    ((_, advice),) = world._new_alerts()
    assert "add it again" in advice
    assert "no longer count what own.bot has spent" in advice
    await (replace_a_blocked_key(world) if operation == "start" else run(world, *REPLACEMENT))
    await world.spend("own.bot")
    limit = world._limits("own.bot")[0]
    assert (limit.amount, limit.used) == (budget, budget // 2)


@pytest.mark.parametrize("is_lost", [False, True])
async def test_the_owner_can_add_a_member_again_after_revoking_its_anchor(world, is_lost):
    await run(world, *REPLACEMENT)
    await revoke_the_anchor(world)
    await world.back_up_ledger()
    await replace_a_blocked_key(world)
    if is_lost:
        await run(world, "restore_ledger", "start")
        await replace_a_blocked_key(world)
    await world.spend("own.bot")
    limit = world._limits("own.bot")[0]
    assert (limit.amount, limit.used) == (50, 25)


async def test_the_advice_for_an_anchor_under_a_revoked_key_works(world):
    await run(world, *REPLACEMENT)
    await revoke_on_ledger(world, (await world.replicas[0].customer(UNMANAGED)).team_key)
    await replace_a_blocked_key(world)
    await world.spend("own.bot")
    assert world._limits("own.bot")[0].used == 25


async def test_a_member_that_returns_under_a_revoked_key_gets_advice_the_second_time(world):
    """A limit of ADR 0033."""
    await world.revoke("own.bot")
    await revoke_on_ledger(world, (await world.replicas[0].customer(UNMANAGED)).team_key)
    await world.add_again("own.bot")
    await replace_a_blocked_key(world)
    await world.spend("own.bot")
    assert world._limits("own.bot")[0].used == 25


async def test_a_replaced_key_under_a_revoked_anchor_outlives_no_later_budget(world):
    await lose_a_key_under_an_anchor(world, 50)
    await revoke_the_anchor(world)
    await run(world, "start", ("set_budget", "own.bot", 30), "restore_ledger", "start")
    assert not world._limits("own.bot")


@pytest.mark.parametrize("lost", ["limit", "takeover"])
async def test_a_repair_that_ends_the_last_key_under_an_anchor_lists_a_lost_team_key(world, lost):
    await run(world, ("revoke", UNMANAGED))
    await lose_a_key_under_an_anchor(world, 30)
    team = await world.replicas[0].customer(UNMANAGED)
    unknown_key = "ab" * 32
    values = {
        "limit": {"team_key": unknown_key},
        "takeover": {"wanted_json": replace(team.wanted, owner_key=unknown_key).encode()},
    }[lost]
    with world.keys.database.change() as change:
        customers.save(world.keys.database, change, team, "", **values)
    async with world.replicas[0].reconciler(team, needs_owner=False) as reconciler:
        await reconciler.apply(members.select(world.keys.database, account=team.account))
    await world.start()  # the first repair has died before its commit
    assert sum(lost in text for _, text in world._new_alerts()) == 1


async def test_a_pending_budget_on_an_anchor_applies_when_the_lost_member_returns(world):
    await run(world, *REPLACEMENT, "back_up_ledger", *REPLACEMENT, ("set_budget", "own.bot", 30))
    await world.attempt("set_budget", "own.bot", 20, kill_after=2)
    await run(world, "restore_ledger")
    await repair(world)
    assert world._limits("own.bot")[0].amount == 20


async def test_what_a_key_under_an_anchor_cannot_lower_is_listed(world):
    await run(world, *REPLACEMENT, "back_up_ledger", *REPLACEMENT, "back_up_ledger")
    await run(world, ("set_budget", "own.bot", 30), ("set_limit", UNMANAGED, 40))
    await run(world, "restore_ledger", "start")
    world.authorized["own.bot"] = 50  # the listed budget waits for the owner
    await run(world, ("restore_ledger", 1), "start")
    assert {text for _, text in world._new_alerts()} == {
        "Its owner must set its limit again: total 0.04.",
        "Its owner must set the budget of own.bot again: total 0.03.",
    }


async def test_a_killed_change_does_not_hide_a_revoked_spend_key(world):
    await run(world, ("revoke", "own.bot"), "restore_database")
    await world.attempt("set_budget", "own.bot", 39, kill_after=5)
    await repair(world)


async def test_a_rotation_directly_after_a_recovery_keeps_the_members(world):
    await run(world, "rotate_custody", "restore_database", "recover", "rotate_custody")
    await repair(world)
    assert "acme.bot" in world.names()


@pytest.mark.parametrize("target", [MANAGED, "late"])
async def test_a_recovery_moves_no_customer_to_an_account_that_a_thief_has_opened(world, target):
    await run(world, ("add_team", "late"), "back_up_database", "restore_ledger")
    service = world.replicas[0]
    lost = await service.customer("late")
    if target == "late":
        await world.start()
    thief = await service.owner(await service.customer(target))
    if target == MANAGED:
        await service.client.keys.add((await service.owner(lost)).key, Scope.SPEND, signer=thief)
    await service.client.accounts.open(await service.unit(), signer=thief)
    await run(world, "rotate_custody", "restore_database", "recover")
    assert (await world.replicas[0].customer("late")).account == lost.account
