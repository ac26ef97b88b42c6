"""Managed customers: their money, their end, their takeover, and the custody seed."""

import pytest

from tallystick import (
    AccountFlags,
    CorrectionReason,
    KeyStatus,
    MandateRow,
    Scope,
    Signer,
    SigningKey,
    UnknownKey,
)
from tallystick_gateway import ApiKeys, Gateway
from tallystick_gateway.customers import budgets, custody
from tallystick_gateway.customers.managed import Customers, takeover_code
from tallystick_gateway.customers.rules import NewMember, split_name
from tallystick_gateway.problems.errors import ConfigurationError, NameTaken, Rejected
from tallystick_gateway.store import custody_seed, maintenance, members
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.debits import CHARGEBACK, RETURN
from tallystick_gateway.store.providers import ProviderFile, ProviderStore
from tallystick_gateway.top_up.debits import Debits
from tallystick_ledger.state_rows import ClaimRow, ClaimStatus

pytestmark = pytest.mark.asyncio


def crash(*_, **__):
    raise ZeroDivisionError


def lose_database(seller, backup=None) -> None:
    old, directory = seller.service, seller.place.directory
    old.database.close()
    for file in (*directory.glob("gateway.*"), *([] if backup else [directory / "secret"])):
        file.unlink()
    if backup:
        maintenance.restore(Database(directory), backup)
    seller.service = Customers(old.client, ApiKeys(directory), seller.settings)


@pytest.mark.thorough
async def test_names_in_any_script(seller):
    assert split_name("Müller & Söhne GmbH") == ("muller-sohne-gmbh", "Müller & Söhne GmbH")
    assert split_name("ann@example.com")[0] == "ann-example-com"
    customer, _ = await seller.team("市场部", 0, contact="li@example.cn")
    assert await seller.service.customer("市场部") == customer
    with pytest.raises(NameTaken):
        await seller.team("市场部")
    for bad in ("", "a\x00b", "x" * 121):
        with pytest.raises(Rejected) as raised:
            await seller.team(bad)
        assert raised.value.field == "name"
    with pytest.raises(Rejected, match="no time zone Mars"):
        await seller.team("far", zone="Mars")


@pytest.mark.thorough
async def test_seller_replaces_a_revoked_key_and_pauses(seller):
    service, (team, _) = seller.service, await seller.team()
    await service.revoke("acme")
    name, key = await service.replace_key(team)
    await service.pause(team)
    ((_, later),) = await service.add(team, [NewMember("later")])
    async with Gateway(seller.settings) as gateway:
        for each in (key, later):
            assert (await seller.chat(gateway, each)).error == (403, "customer_paused")
    await service.pause(team, is_paused=False)
    async with Gateway(seller.settings) as gateway:
        assert (name, (await seller.chat(gateway, key)).status) == ("acme", 200)


@pytest.mark.thorough
async def test_withdrawals_happen_once_across_a_crash_and_a_restore(seller, monkeypatch, tmp_path):
    service, (team, _) = seller.service, await seller.team(money=1_000, limit={"daily": 1})
    maintenance.back_up(service.database, tmp_path / "backup")
    with monkeypatch.context() as patch:
        patch.setattr(Debits, "_finish", crash)
        with pytest.raises(ZeroDivisionError):
            await service.withdraw(team, RETURN, "r-1", 300)
    assert (await service.withdraw(team, RETURN, "r-1", 300)).amount == 300
    for arguments in (("r-1", 301), ("r-2", 701), ("r 3 ", 1)):
        with pytest.raises(Rejected):
            await service.withdraw(team, RETURN, *arguments)
    lose_database(seller, tmp_path / "backup")
    await seller.service.withdraw(team, RETURN, "r-1", 300)
    assert (await seller.service.withdraw(team, CHARGEBACK, "dp_1", 900)).amount == 700
    lose_database(seller, tmp_path / "backup")
    assert (await seller.service.withdraw(team, CHARGEBACK, "dp_1", 900)).amount == 700
    assert seller.place.earned == 1_000


@pytest.mark.thorough
async def test_closing_returns_the_credit_and_can_be_repeated(seller, monkeypatch):
    service, (team, key) = seller.service, await seller.team(money=1_000)
    with monkeypatch.context() as patch:
        patch.setattr(Debits, "_finish", crash)
        with pytest.raises(ZeroDivisionError):
            await service.close(team)
    assert service.keys.payer(key) is None
    for _ in range(2):
        assert (await service.close(team)).state == "closed"
    assert seller.place.earned == 1_000
    for reopen in (service.replace_key(team), service.pause(team, is_paused=False)):
        with pytest.raises(Rejected, match="is closed"):
            await reopen


async def test_takeover_leaves_only_the_customers_owner_key(seller, monkeypatch):
    service, (team, key), own = seller.service, await seller.team(), SigningKey(b"o" * 32)
    other, _ = await seller.team("other")
    principal = (await service.owner(team)).principal
    code = takeover_code(own, service.client.ledger_id, principal)
    for customer, bad in ((other, code), (team, code[:-2]), (team, "0" * 192)):
        with pytest.raises(Rejected, match="not a takeover code"):
            await service.request_takeover(customer, bad)
    with monkeypatch.context() as patch:
        patch.setattr(members, "release", crash)
        with pytest.raises(ZeroDivisionError):
            await service.approve_takeover(team, code)
    team = await service.approve_takeover(team, code)
    rows = await service.client.keys(signer=Signer(own, principal))
    owners = [x.key for x in rows if (x.scope, x.status) == (Scope.OWNER, KeyStatus.ACTIVE)]
    assert owners == [own.public_key]
    with pytest.raises(Rejected, match="does not hold"):
        await service.withdraw(team, RETURN, "r", 1)
    async with Gateway(seller.settings) as gateway:
        assert (await seller.chat(gateway, key)).status == 200


@pytest.mark.thorough
async def test_recovery_after_the_database_and_its_secret_are_lost(seller, tmp_path):
    custody.export_seed(seller.service.database, file := tmp_path / "custody.txt")
    teams = [(await seller.team(f"c{x}", x * 100, limit={"monthly": 999}))[0] for x in range(4)]
    await seller.service.add(teams[3], [NewMember("ann", {"daily": 5})])
    lose_database(seller)
    found = await custody.recover(seller.service, custody.read_seed(file), gap=20)
    assert [(x.account, y) for x, y in found] == [(teams[x].account, x * 100) for x in (1, 2, 3)]
    assert await custody.recover(seller.service, custody.read_seed(file), gap=20) == []
    team = found[2][0]
    _, key = await seller.service.replace_key(team)
    async with Gateway(seller.settings) as gateway:
        assert (await seller.chat(gateway, key)).status == 200
    assert await seller.used(team) == seller.place.earned
    new, _ = await seller.team("new")
    assert new.principal not in {each.principal for each in teams}
    file.write_text(file.read_text().replace("-custody-", "-custody-00")[:-3])
    with pytest.raises(ConfigurationError, match="typing error"):
        custody.read_seed(file)


@pytest.mark.extended
async def test_restore_gives_no_registered_index_to_a_new_customer(seller, tmp_path):
    await seller.team("first")
    maintenance.back_up(seller.service.database, tmp_path / "backup")
    lost, (gone, _) = (await seller.team("lost"))[0], await seller.team("gone")
    ids = seller.service.client.ledger_id, (await seller.service.owner(gone)).principal
    await seller.service.approve_takeover(gone, takeover_code(SigningKey(b"o" * 32), *ids))
    lose_database(seller, tmp_path / "backup")
    new, _ = await seller.team("lost", 0)
    assert new.principal not in {lost.principal, gone.principal}
    assert (await seller.service.account(new)).available == 0


@pytest.mark.thorough
async def test_new_seed_revokes_all_that_a_thief_has(seller):
    service, client = seller.service, seller.service.client
    (team, _), (taken, _) = await seller.team(), await seller.team("taken")
    ((_, key),) = await service.add(team, [NewMember("ann", {"monthly": 500})])
    thief = await service.owner(team)
    await client.keys.add(SigningKey(b"t" * 32), Scope.OWNER, signer=thief)
    await client.keys.rotate(SigningKey(b"u" * 32), signer=await service.owner(taken))
    stolen = {row.key.hex() for row in await client.keys(signer=thief)} - {team.team_key}
    for _ in range(2):
        assert await custody.replace_seed(service, b"n" * 32) == (1, ["taken"])
    rows = await client.keys(signer=await service.owner(team))
    assert not stolen & {x.key.hex() for x in rows if x.status is KeyStatus.ACTIVE}
    async with Gateway(seller.settings) as gateway:
        assert (await seller.chat(gateway, key)).status == 200
    assert await seller.used(team, "ann") == seller.place.earned


@pytest.mark.thorough
async def test_replaced_seed_cannot_derive_the_team_key(seller):
    """The team key outlives rotations and takeovers, and can spend up to the team's limit."""
    service, client = seller.service, seller.service.client
    team, _ = await seller.team()
    old = await service.owner(team)
    await custody.replace_seed(service, b"n" * 32)
    thief = Signer(budgets.team_key(old, team.id, client.principal, {}), old.principal)
    with pytest.raises(UnknownKey):
        await client.payments.transfer(team.id, seller.settings.account, 1, signer=thief)


@pytest.mark.thorough
async def test_crash_leaves_no_second_team_key(seller, monkeypatch):
    service, client = seller.service, seller.service.client
    team, _ = await seller.team()
    owner = await service.owner(team)
    await client.keys.revoke(bytes.fromhex(team.team_key), signer=owner)
    before = await client.keys(signer=owner)
    with monkeypatch.context() as patch:
        patch.setattr(budgets, "send", crash)
        with pytest.raises(ZeroDivisionError):
            await service.set_limit(team, {"daily": 5})
    await service.set_limit(team, {"daily": 5})
    assert len(await client.keys(signer=owner)) == len(before) + 1


@pytest.mark.extended
async def test_repeated_replacement_of_the_seed_leaves_no_gap(seller, monkeypatch):
    monkeypatch.setattr(custody, "_READS_AT_ONCE", 1)
    teams = [(await seller.team(f"c{x}"))[0] for x in range(3)]
    for _ in range(2):
        await custody.replace_seed(seller.service, b"n" * 32)
    lose_database(seller)
    found = await custody.recover(seller.service, b"n" * 32, gap=2)
    assert {x.account for x, _ in found} == {x.account for x in teams}


@pytest.mark.extended
async def test_backup_from_before_a_theft_gets_the_new_seed_and_keys(seller, tmp_path):
    _, key = await seller.team()
    maintenance.back_up(seller.service.database, tmp_path / "backup")
    await custody.replace_seed(seller.service, b"n" * 32)
    lose_database(seller, tmp_path / "backup")
    await custody.recover(seller.service, b"n" * 32, gap=2)
    new, _ = await seller.team("new")
    assert (await seller.service.owner(new)).public_key == custody.owner_key(
        b"n" * 32, 1
    ).public_key
    async with Gateway(seller.settings) as gateway:
        assert (await seller.chat(gateway, key)).status == 200


@pytest.mark.thorough
async def test_seed_that_recovers_nobody_is_not_used_for_new_customers(seller):
    assert await custody.recover(seller.service, b"s" * 32, gap=2) == []
    new, _ = await seller.team()
    assert (await seller.service.owner(new)).public_key != custody.owner_key(
        b"s" * 32, 0
    ).public_key
    assert custody.needs_copy(seller.service.database)


@pytest.mark.thorough
async def test_chargeback_does_not_draw_on_the_credit_limit(seller):
    team, _ = await seller.team(money=100)
    market = seller.place.market
    await market.client.units.set_credit_limit(market.unit, team.id, 500, signer=market.payer)
    assert (await seller.service.withdraw(team, CHARGEBACK, "c-1", 300)).amount == 100


@pytest.mark.extended
async def test_customer_that_buys_on_credit_is_recovered(seller, tmp_path):
    custody.export_seed(seller.service.database, file := tmp_path / "custody.txt")
    (team, _), market = await seller.team(money=0), seller.place.market
    await market.client.units.set_credit_limit(market.unit, team.id, 500, signer=market.payer)
    lose_database(seller)
    ((found, _),) = await custody.recover(seller.service, custody.read_seed(file), gap=2)
    assert found.account == team.account


@pytest.mark.extended
async def test_new_main_key_works_after_a_restore_has_undone_a_revocation(seller, tmp_path):
    service, (team, _) = seller.service, await seller.team()
    maintenance.back_up(service.database, tmp_path / "backup")
    await service.revoke("acme")
    lose_database(seller, tmp_path / "backup")
    name, key = await seller.service.replace_key(team)
    async with Gateway(seller.settings) as gateway:
        assert (name, (await seller.chat(gateway, key)).status) == ("acme", 200)


@pytest.mark.extended
async def test_account_that_is_out_of_reach_is_not_reported_as_closed(seller, tmp_path):
    service, (team, _) = seller.service, await seller.team()
    maintenance.back_up(service.database, tmp_path / "backup")
    ids = service.client.ledger_id, (await service.owner(team)).principal
    await service.approve_takeover(team, code := takeover_code(SigningKey(b"o" * 32), *ids))
    lose_database(seller, tmp_path / "backup")
    with pytest.raises(Rejected, match="no longer controls"):
        await seller.service.close(team)
    team = await seller.service.customer("acme")
    assert not (await seller.service.approve_takeover(team, code)).is_managed


async def test_a_new_seed_locks_out_a_thief_and_recovers_the_funded_customers(
    seller, tmp_path, monkeypatch
):
    async def active_keys():
        rows = await client.keys(signer=await seller.service.owner(team))
        return {x.key.hex() for x in rows if x.status is KeyStatus.ACTIVE}

    monkeypatch.setattr(custody, "_READS_AT_ONCE", 1)
    service, client, file = seller.service, seller.service.client, tmp_path / "seed"
    (team, _), _ = await seller.team(limit={"total": 9}), await seller.team("empty", 0)
    custody.export_seed(service.database, file)
    assert file.stat().st_mode & 0o777 == 0o600
    thief = await custody.find_owner(client, custody.owner_key(custody.read_seed(file), 0))
    await client.keys.add(SigningKey(b"t" * 32), Scope.OWNER, signer=thief)
    mandate = await client.mandates.give(
        team.id, client.principal, 5, expires_in_s=900, signer=thief
    )
    with pytest.raises(ConfigurationError, match="already exists"):
        custody.next_seed(service.database, file)
    file.write_text(file.read_text().replace("-custody-", "-custody-00")[:-3])
    with pytest.raises(ConfigurationError, match="typing error"):
        custody.read_seed(file)

    stolen, seed = await active_keys(), custody.next_seed(service.database, tmp_path / "new")
    assert await custody.replace_seed(service, seed) == (2, [])
    assert stolen & await active_keys() == {team.team_key}
    assert service.keys.get("acme").spend_key in await active_keys()
    (row,) = await client.rows.get(MandateRow, [mandate.id])
    assert row is None or row.is_over(client.now_ns() + 10**9)

    lose_database(seller)
    ((found, balance),) = await custody.recover(seller.service, seed, gap=1)
    assert (found.account, balance, len(await active_keys())) == (team.account, 10_000, 2)
    assert (await seller.service.limit(found))["total"].amount == 9
    stored = custody_seed.read(seller.service.database)
    assert (stored.seed, stored.next_index) == (seed, 2)


async def test_closing_waits_for_running_calls_and_open_disputes(seller):
    service, (team, key) = seller.service, await seller.team()
    client, owner = service.client, await service.owner(team)
    hold = await client.holds.reserve(team.id, seller.settings.account, 70, signer=owner)
    with pytest.raises(Rejected, match="calls are running"):
        await service.close(team)
    assert service.keys.payer(key) is None
    number = (await client.holds.capture(hold.id, 70, final=True)).sequence
    await client.disputes.open(number, 1, CorrectionReason.OTHER, answer_within_s=600, signer=owner)
    with pytest.raises(Rejected, match="dispute"):
        await service.close(team)
    await client.disputes.answer(number, 1)
    assert (await service.close(team)).state == "closed"
    row = await service.account(team)
    assert (row.debits_posted, AccountFlags.CLOSED in row.flags) == (10_000 + 1, True)
    for reopen in (service.replace_key(team), service.pause(team, is_paused=False)):
        with pytest.raises(Rejected, match="is closed"):
            await reopen


async def test_a_customer_owes_only_what_the_gateways_providers_claim(seller):
    market, (team, _) = seller.place.market, await seller.team(money=0)
    opened = await market.client.accounts.open_many(market.unit, 2, signer=market.payee)
    joined, other = (each.id for each in opened)
    routes = {"m": {"upstream": "http://127.0.0.1:1/v1", "max_output": 10}}
    ProviderStore(seller.service.database).add(
        ProviderFile(
            name="lab",
            principal="22" * 16,
            account=joined.hex(),
            meter_key="11" * 32,
            routes=routes,
        )
    )
    for number, (payee, amount) in enumerate(
        ((market.payee_account, 7), (joined, 39), (other, 500))
    ):
        claim = ClaimRow(
            bytes([number + 1]) * 16, team.id, payee, amount, 0, 0, 1, 0, ClaimStatus.OPEN
        )
        market.cluster.ledger.state.claims.put(claim.claim, claim)
    assert (await seller.service.describe(team))["owed"] == "0.046"
