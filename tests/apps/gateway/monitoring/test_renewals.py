"""On a real node, a hub announces what ends, and each party renews it from its own directory."""

import asyncio
import shutil
import tempfile
import time
from contextlib import chdir
from dataclasses import astuple, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.apps.gateway.hub.real_hub import COMMISSION, commission_of, home, place
from tests.apps.gateway.monitoring.cures import cured, words_of
from tests.apps.gateway.monitoring.renewing import apply, quick_checks
from tests.apps.gateway.runtime.worker_shop import database, server
from tests.campaign.operator_actions import CommandError, run

from tallystick import (
    Client,
    ConnectionFailed,
    KeyFile,
    LimitOf,
    Scope,
    Signer,
    SigningKey,
    read_key_file,
    write_key_file,
)
from tallystick.environment import MACHINE
from tallystick.statements import commission
from tallystick.texts import zone_tables
from tallystick.texts.address_book import load_book
from tallystick_cluster.layout import free_addresses
from tallystick_gateway import ApiKeys, Payer, Restrictions
from tallystick_gateway.hub import monitor
from tallystick_gateway.monitoring import watchdog
from tallystick_gateway.monitoring.problem_list import dismiss
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.runtime import components
from tallystick_gateway.runtime.replicas import copy_profile
from tallystick_gateway.settings import FILE_NAME, Console, as_toml
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.key_scan import KnownMandates
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.store.payments import Payments
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.store.status import read_problems
from tallystick_gateway.top_up.float_account import open_float
from tallystick_ledger.time_zones import DAY_NS

__all__ = ["database", "home", "place", "quick_checks", "server"]
pytestmark = pytest.mark.extended


async def until(check):
    async with asyncio.timeout(40):
        while not check():  # noqa: ASYNC110 - the database has no event for it
            await asyncio.sleep(0.05)


async def warns(place, *texts, expected=True):
    database = ApiKeys(place.hub.directory).database
    await until(
        lambda: all(
            (x in " ".join(map(str, read_problems(database) or ()))) == expected for x in texts
        )
    )


async def command(place, signer, *words):
    """Runs a command in a directory that has only the profile and one party's key."""
    own = Path(tempfile.mkdtemp(dir=place.hub.directory))
    copy_profile(place.hub.home, own, load_book(place.hub.home).units)
    write_key_file(own / "own.key", KeyFile(signer.key, signer.principal))
    return await asyncio.to_thread(run, *words, "--profile", own, "-k", own / "own.key")


async def seller(place, *words):
    return await asyncio.to_thread(run, "gateway", *words, "--dir", place.hub.directory)


async def give(place, payer, cap, seconds=86_400):
    lab, mandates = place.hub.labs["lab-a"].owner.principal, place.hub.client.mandates
    return (
        await mandates.give(payer.account, lab, cap, expires_in_s=seconds, signer=payer.signer)
    ).id


def key_under(place, payer, mandate, name="m"):
    mandates = ((place.hub.labs["lab-a"].owner.principal, mandate),)
    return ApiKeys(place.hub.directory).make(
        name, Payer(payer.account, payer.principal, mandates=mandates)
    )


async def refusal(place, key):
    reply = await place.chat(key)
    assert reply.status == 402, reply.text
    return reply.json["error"]["message"]


async def test_a_renewed_mandate_serves_the_key_and_its_children_at_once(place, monkeypatch):
    monkeypatch.setattr(watchdog, "START_AFTER_S", 3_600)
    _, payer = await place.hub.customer("ann", money=10**6)
    old, keys = await give(place, payer, 10**6), ApiKeys(place.hub.directory)
    key, copy = key_under(place, payer, old), key_under(place, payer, old, "copy")
    child = keys.make_child(keys.get("m"), "tool")
    await place.start()
    first = await place.receipt(key)
    new = await command(place, payer.signer, "mandate", "renew", old.hex(), "--cap", "2 USD")
    second, *_ = await asyncio.gather(*map(place.receipt, (key, child, copy)))
    assert {x for each in keys.all() for _, x in each.mandates} == {new["mandate"]}
    calls = (await place.send(key, "GET /v1/calls")).json["data"]
    assert {first, second} <= {each["receipt"] for each in calls}
    with pytest.raises(CommandError, match="cancelled or renewed"):
        await command(place, payer.signer, "mandate", "renew", old.hex())


@pytest.mark.usefixtures("database")
async def test_on_postgresql_the_console_shows_what_is_due_and_a_login_outlives_a_renewal(place):
    async def log_in(secret):
        form = {"data": {"secret": secret}, "headers": {"Origin": place.url}}
        async with asyncio.timeout(90):
            while True:
                async with place.session.post(
                    f"{place.url}/console/login", allow_redirects=False, **form
                ) as reply:
                    if reply.status != 503:
                        return {"Cookie": reply.headers["Set-Cookie"].partition(";")[0]}
                await asyncio.sleep(0.3)

    async def page(path, cookie):
        async with place.session.get(f"{place.url}/console/{path}", headers=cookie) as reply:
            return await reply.text()

    (_, payer), keys = await place.hub.customer("ann"), ApiKeys(place.hub.directory)
    key = key_under(place, payer, await give(place, payer, 10**6, 600))
    key_under(place, payer, b"p" * 16, "pruned")
    await place.start(console=Console())
    customer = await log_in(key)
    await give(place, payer, 10**6)
    link = f"/calls/{await place.receipt(key)}"
    async with asyncio.timeout(40):
        while link not in await page("calls", customer):
            pass
    await warns(place, "API key pruned")
    operator = await log_in(Logins(keys.database).create_link(place.url, Login(Role.OPERATOR)))
    assert "API key pruned" in await page("health", operator)


async def test_only_an_expiring_key_moves_to_a_mandate_that_repeats_its_terms(place):
    _, payer = await place.hub.customer("ann")
    small = await give(place, payer, 9)
    poor, key = (
        key_under(place, payer, small, "poor"),
        key_under(place, payer, await give(place, payer, 10**6, 600)),
    )
    await give(place, payer, 10**7), await give(place, payer, 9)
    await place.start()
    assert "expires" in await refusal(place, key)
    new = await give(place, payer, 10**6)
    assert await place.receipt(key)
    assert "not cover" in await refusal(place, poor)
    assert ApiKeys(place.hub.directory).get("poor").mandates[0][1] == small.hex()
    with pytest.raises(CommandError, match="already pays"):
        await seller(place, "attach", "poor", "--mandate", new.hex())


@pytest.mark.parametrize(("was_seen", "life_s"), [(True, 600), (False, 600), (True, -7_200)])
async def test_a_mandate_that_was_pruned_unseen_counts_as_cancelled(place, was_seen, life_s):
    (_, payer), pruned = await place.hub.customer("ann"), b"p" * 16
    await give(place, payer, 10**6)
    (row,) = await place.hub.client.mandates(signer=payer.signer)
    row = replace(
        row, mandate=pruned, created_at_ns=1, expires_at_ns=time.time_ns() + life_s * 10**9
    )
    KnownMandates(ApiKeys(place.hub.directory).database).assign([row] if was_seen else [])
    key = key_under(place, payer, pruned)
    await place.start()
    assert "cancelled" in await refusal(place, key)
    async with cured(place.hub.directory, ProblemKind.MANDATE_ENDED) as problem:
        await apply(place, problem, ID=(await give(place, payer, 10**6)).hex())


async def test_a_mandate_and_an_api_key_are_announced_and_renewed(place):
    (_, payer), directory = await place.hub.customer("ann"), place.hub.directory
    key = key_under(place, payer, await give(place, payer, 40_000))
    last_week = Database(directory, now_ns=lambda: time.time_ns() - 7 * DAY_NS)
    ApiKeys(directory, database=last_week).make(
        "old", payer, Restrictions(expires_at=int(time.time()) + 3_600)
    )
    await place.start()
    async with cured(directory, ProblemKind.API_KEY_DUE) as problem:
        await apply(place, problem, DATE="2099-01-01")
    place.hub.labs["lab-a"].model.tokens = 60
    while (await place.chat(key, max_tokens=60)).status != 402:
        pass
    async with cured(directory, ProblemKind.MANDATE_DUE) as problem:
        await command(place, payer.signer, *words_of(problem))


async def test_an_expired_mandate_is_renewed_only_once(place):
    _, payer = await place.hub.customer("ann")
    old = await give(place, payer, 10**6, 3)
    (row,) = await place.hub.client.mandates(signer=payer.signer)
    await place.start()
    await until(lambda: row.is_over(time.time_ns()))
    words = "mandate", "renew", old.hex(), "--days=1", "--cap=1 USD"
    await command(place, payer.signer, *words)
    assert await place.receipt(key_under(place, payer, old))
    with pytest.raises(CommandError, match="cancelled or renewed"):
        await command(place, payer.signer, *words)


async def test_a_cancelled_mandate_stops_its_key_until_the_seller_attaches_another(place):
    (_, payer), (_, stranger) = await place.hub.customer("ann"), await place.hub.customer("bob")
    old = await give(place, payer, 10**6)
    key = key_under(place, payer, old)
    await place.start()
    await place.hub.client.mandates.end(old, signer=payer.signer)
    new = await give(place, payer, 10**6)
    assert "cancelled" in await refusal(place, key)
    with pytest.raises(CommandError, match="not from the account"):
        await seller(place, "attach", "m", "--mandate", (await give(place, stranger, 9)).hex())
    await seller(place, "attach", "m", "--mandate", new.hex())
    async with asyncio.timeout(30):
        while (await place.chat(key)).status != 200:
            pass


async def test_a_commission_mandate_is_announced_before_it_runs_out_and_is_renewed(place, caplog):
    hub, (address,) = place.hub, free_addresses(1)
    lab = await hub.join("lab-c", (100, 100), commission=COMMISSION, max_commission="0.000000035")
    key, _ = await hub.customer("ann")
    await place.start(metrics=address)
    await place.receipt(key, provider="lab-c")
    await warns(place, "commission mandate of lab-c is down to 14%")
    async with place.session.get(f"http://{address}/metrics") as page:
        assert 'renewals_due{kind="commission"} 1.0' in await page.text()
    with pytest.raises(CommandError, match="gateway renew"):
        await seller(place, "status", "--check")
    file = hub.directory / "lab-c.provider.json"
    file.write_text(lab.file.encode())
    with pytest.raises(CommandError, match="does not belong"):
        await command(place, hub.issuer, "gateway", "renew", file)
    async with cured(hub.directory, ProblemKind.COMMISSION_DUE) as problem:
        with chdir(file.parent):
            assert (await command(place, lab.owner, *words_of(problem)))["cap"] == "35"
    assert caplog.text.count("mandate of lab-c") == 1
    await hub.client.keys.revoke(lab.file.signer(lab.file.meter_key).public_key, signer=lab.owner)
    async with cured(hub.directory, ProblemKind.PROVIDER_REMOVED, "lab-c") as problem:
        assert dismiss(ApiKeys(hub.directory).database, problem.id)


async def test_zones_keys_and_grants_are_announced_and_renewed(place):
    hub, client, now, zone = place.hub, place.hub.client, datetime.now(UTC), "Europe/Berlin"
    (_, ann), (_, sponsor) = await hub.customer("ann"), await hub.customer("sponsor")
    await client.zones.publish(zone, 1, zone_tables.make(zone, now, now + timedelta(60)))
    terms = {"ratio": Decimal("0.5"), "exclusivity": b"x" * 16, "signer": sponsor.signer}
    grant = await client.grants.make(sponsor.account, ann.principal, 220, ends_in_s=9_000, **terms)
    spender, file = (
        Signer(SigningKey(MACHINE.random_bytes(32)), ann.principal),
        hub.directory / "a.key",
    )
    await client.keys.add(
        spender.key, Scope.SPEND, until_ns=time.time_ns() + DAY_NS, signer=ann.signer
    )
    write_key_file(file, KeyFile(spender.key, ann.principal))
    key = ApiKeys(hub.directory).make("agent", Payer(ann.account, ann.principal, spender))
    await place.start()
    for _ in range(15):
        await place.receipt(key)
    due = zone, grant.hex, "SPEND key"
    await warns(place, *due)
    problems = " ".join((await command(place, ann.signer, "status"))["problems"])
    assert all(each in problems for each in due)
    assert zone in " ".join((await command(place, client.signer, "status"))["problems"])
    async with cured(hub.directory, ProblemKind.ZONE_DUE) as problem:
        await command(place, client.signer, *words_of(problem))
    async with cured(hub.directory, ProblemKind.GRANT_DUE) as problem:
        await command(place, sponsor.signer, *words_of(problem))
    async with cured(hub.directory, ProblemKind.SPEND_KEY_DUE) as problem:
        await command(place, ann.signer, *words_of(problem, KEY=file))
    await warns(place, *due, expected=False)
    assert (await command(place, ann.signer, "status"))["problems"] == []
    (new,) = [each for each in await client.grants(signer=ann.signer) if each.terms.is_open]
    assert (new.left, new.terms.ratio) == (220, 500_000)
    await place.receipt(key)

    await client.limits.set(LimitOf.key(spender.public_key), "USD", 9, signer=ann.signer)
    other = hub.directory / "b.key"
    await command(place, ann.signer, "key", "add", "b", "--scope=spend", "--key-file", other)
    with pytest.raises(CommandError, match="the new one has none"):
        await seller(place, "attach", "agent", "--spend-key", other)
    await command(place, ann.signer, "key", "rotate", file)
    await seller(place, "attach", "agent", "--spend-key", file)
    attached = ApiKeys(hub.directory).payer(key)[1].signer.public_key
    assert attached == read_key_file(file).key.public_key != spender.public_key


async def test_an_operator_renews_an_audit_key(place):
    operator, file = place.hub.client.signer, place.hub.directory / "a.key"
    await command(
        place, operator, "key", "add", "a", "--scope=audit", "--days=9", "--key-file", file
    )
    assert "AUDIT key" in str(
        (await command(place, read_key_file(file).signer(), "status"))["problems"]
    )
    await command(place, operator, "key", "extend", file)
    assert "AUDIT key" not in str(
        (await command(place, read_key_file(file).signer(), "status"))["problems"]
    )


async def test_a_low_float_and_a_waiting_top_up_are_announced_until_the_refill(place, monkeypatch):
    monkeypatch.setattr(watchdog, "_PENDING_S", 0)
    hub, owner = place.hub, await place.hub.register()

    def create():
        with Client.from_profile(hub.home) as client:
            return open_float(client, hub.directory, owner=owner, unit="USD", daily_limit=500)

    top_up, (_, ann) = await asyncio.to_thread(create), await hub.customer("ann")
    place.settings = place.settings.model_copy(update={"top_up": top_up})
    (hub.directory / FILE_NAME).write_text(as_toml(place.settings))
    monkeypatch.setattr(components.Components, "retry_top_ups", lambda _: asyncio.sleep(0))
    await place.start()
    async with cured(hub.directory, ProblemKind.FLOAT_LOW) as problem:
        await command(place, hub.issuer, *words_of(problem))
    Payments(ApiKeys(hub.directory).database).record("bank", "1", ann.account, 9, "")
    async with cured(hub.directory, ProblemKind.PAYMENTS_STUCK) as problem:
        await apply(place, problem)


async def test_a_provider_whose_history_outruns_the_hub_is_suspended_but_delays_no_other(
    place, monkeypatch
):
    (a, b), members = place.hub.labs.values(), ProviderStore(ApiKeys(place.hub.directory).database)

    async def never_ends_for_a(client, account, card, start, signer):
        position, is_current = await commission.advance(client, account, card, start, signer)
        return position, is_current and account != a.file.account_id

    monkeypatch.setattr(monitor, "advance", never_ends_for_a)
    monkeypatch.setattr(monitor, "_MAX_BEHIND_S", 0.3)
    key, _ = await place.hub.customer("ann")
    await place.start()
    await place.receipt(key, provider="lab-b")
    await until(lambda: members.all()[0].is_suspended)
    await until(lambda: members.all()[1].totals.collected == commission_of(b.cost()))
    monkeypatch.setattr(monitor, "advance", commission.advance)
    await until(lambda: not members.all()[0].is_suspended)


async def test_the_commission_resumes_its_search_and_follows_a_restore(place, monkeypatch, caplog):
    hub, a, advance, starts = place.hub, place.hub.labs["lab-a"], commission.advance, []
    members, backup = ProviderStore(ApiKeys(hub.directory).database), hub.directory / "backup"

    async def fails_after_each_page(client, account, card, start, signer):
        starts.append(account)
        if starts.count(account) % 2 and start.cursor:
            raise ConnectionFailed("The node does not respond.")
        history = SimpleNamespace(since=partial(client.history.since, page_size=2))
        return await advance(SimpleNamespace(history=history), account, card, start, signer)

    async def totals_are(routed):
        expected = routed, commission_of(routed)
        await until(lambda: astuple(members.all()[0].totals)[:2] == expected)
        assert await place.commission() == commission_of(routed)

    monkeypatch.setattr(monitor, "advance", fails_after_each_page)
    monkeypatch.setattr(components, "RETRY_EVERY_S", 0.5)
    monkeypatch.setattr(monitor, "_STEP_PAGES", 1)
    monkeypatch.setattr(commission, "_MAX_LOOKUPS", 1)
    (_, payer), b = await hub.customer("ann"), hub.labs["lab-b"]
    mandate, released = await give(place, payer, 10**6), commission.Totals(40, 1, 1)
    key = key_under(place, payer, mandate)
    members.record(b.file.account, released, 0, is_suspended=False)  # without a sequence number
    await place.start()
    for receipt in [await place.receipt(key) for _ in range(3)]:
        await hub.client.payments.refund(receipt, 10, signer=a.owner)
    await place.receipt(key)
    await totals_are(4 * a.cost() - 30)
    await hub.client.keys.revoke(b.file.signer(b.file.meter_key).public_key, signer=b.owner)
    await until(lambda: members.all()[1].is_removed)
    monkeypatch.chdir(hub.home)
    await asyncio.to_thread(run, "key", "add", "auditor", "--scope", "audit")
    await asyncio.to_thread(run, "backup", backup, "-k", "auditor")
    await command(place, payer.signer, "mandate", "renew", mandate.hex())
    await place.receipt(key)
    await totals_are(5 * a.cost() - 30)
    await hub.customer("late")

    def restore():
        run("cluster", "down", "--dir", hub.home)
        shutil.rmtree(hub.home / "node-1/db")
        (hub.home / "node-1/INCARNATION").unlink()
        run("restore", backup, "--decide", "--yes", "-k", "operator")
        run("restore", backup, hub.home / "node-1")
        run("cluster", "up", "--dir", hub.home)

    await asyncio.to_thread(restore)
    await totals_are(4 * a.cost() - 30)
    async with cured(hub.directory, ProblemKind.LEDGER_RESTORED_WITHOUT_CONSOLE):
        monkeypatch.setattr(watchdog, "_RESTORE_NOTICE_NS", 0)
    async with cured(hub.directory, ProblemKind.CHANGE_LOST, "of late is lost") as problem:
        await seller(place, "revoke", "late")
        assert dismiss(ApiKeys(hub.directory).database, problem.id)
    assert "totals of lab-a are recomputed" in caplog.text
    assert members.all()[1].totals == released
    await until(lambda: ApiKeys(hub.directory).get("m").mandates[0][1] == mandate.hex())
