"""A debit is taken once and reports what the ledger moved, across kills and restores."""

import asyncio
import time
from contextlib import closing
from dataclasses import replace

import pytest
from tests.apps.gateway.replica_processes import until
from tests.apps.gateway.top_up.conftest import FLOAT, USD, TopUpShop, on_both
from tests.campaign.operator_actions import run
from tests.client.memory_ledger import also_in_memory

from tallystick import AsyncClient, LimitOf, Stored, Transfer, reference_number
from tallystick.profile import load_signer
from tallystick_gateway import Gateway
from tallystick_gateway.problems.errors import DebitPending, Rejected
from tallystick_gateway.store import audit_log, debits, maintenance, members
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.debits import CHARGEBACK, RETURN
from tallystick_gateway.store.payments import Payments, backlog
from tallystick_gateway.store.schema import CREDITS, WITHDRAWALS
from tallystick_gateway.top_up import debits as debit_service
from tallystick_gateway.top_up.debits import Debits
from tallystick_gateway.top_up.refunds import Report


def logged(shop: TopUpShop, action: str = "customer.debited") -> list[tuple[str, int]]:
    entries = [x for x in audit_log.entries(shop.database) if x.action == action]
    return [(x.subject, int(x.details["minor_units"])) for x in entries]


async def available(shop: TopUpShop, *teams) -> list[int]:
    return [(await shop.customers.account(team)).available for team in teams]


def time_out(*_, **__):
    raise TimeoutError


async def legacy_debit(shop: TopUpShop, team, debit_id: str, amount: int, age_s=0, *, is_sent=True):
    """Makes a debit as release 0.5.0 does."""
    owner, payee = await shop.customers.owner(team), bytes.fromhex(shop.settings.top_up.account)
    draft, key = shop.client.draft(owner, 30 if is_sent else 1), f"withdrawal {debit_id}"
    draft.add(Transfer(team.id, payee, amount, reference_number(key), unique=True))
    envelope = draft.seal().envelope
    if is_sent:
        (await shop.client.submit(envelope, signer=owner)).require_ok()
    row = {"account": team.account, "id": debit_id, "kind": RETURN, "amount": str(amount)}
    row |= {"requested": str(amount), "created_at": shop.database.now_s() - age_s}
    with shop.database.change() as change:
        shop.database.put(change, WITHDRAWALS, [row], envelope=b"" if is_sent else envelope)


@also_in_memory(pytest.mark.extended)
@on_both
async def test_concurrent_requests_take_the_money_once(shop: TopUpShop):
    team = await shop.team("acme", 100)
    requests = (
        shop.customers.withdraw(team, RETURN, "all") for _ in range(2 if shop.memory else 8)
    )
    assert {x.amount for x in await asyncio.gather(*requests)} == {100}
    assert logged(shop) == [("acme", 100)]
    assert len(shop.database.rows(CREDITS)) == 1  # which an older replica would pay


@pytest.mark.cluster
@pytest.mark.extended
@pytest.mark.parametrize("has_float", [True, False])
async def test_a_gateway_completes_interrupted_debits(shop: TopUpShop, monkeypatch, has_float):
    sent, unsent, old = [await shop.team(name, 100) for name in ("sent", "unsent", "old")]
    await legacy_debit(shop, old, "1", 30, is_sent=False)
    if not has_float:
        shop.configure(top_up=None)
    draft = AsyncClient.draft
    with monkeypatch.context() as patched:
        patched.setattr(Debits, "_finish", time_out)
        with pytest.raises(DebitPending):
            await shop.customers.withdraw(sent, RETURN, "1", 30)
        patched.setattr(AsyncClient, "draft", lambda client, signer: draft(client, signer, 1))
        patched.setattr(AsyncClient, "submit", time_out)
        with pytest.raises(DebitPending):
            await shop.customers.withdraw(unsent, RETURN, "1", 20)
    assert (logged(shop), backlog(shop.database).pending_count) == ([], 3)
    envelope = debits.get(shop.database, unsent.account, "1").envelope
    await until(lambda: time.time_ns() > Stored.from_bytes(envelope).valid_until_ns)
    async with Gateway(shop.settings):
        await until(lambda: not debits.pending(shop.database))
    assert logged(shop) == [("sent", 30), ("unsent", 20)]
    assert await available(shop, sent, unsent, old) == [70, 80, 100]


@pytest.mark.cluster
@pytest.mark.extended
async def test_a_restored_database_reports_what_was_moved(shop: TopUpShop, tmp_path, monkeypatch):
    team = await shop.team("acme", 10)
    maintenance.back_up(shop.database, tmp_path / "backup")
    await shop.customers.withdraw(team, CHARGEBACK, "dp_1", 100)
    await shop.top_ups.credit("bank", "later", team.id, 500)
    await shop.forget_keys()
    monkeypatch.setattr(debit_service, "_RECENT_S", 0)
    monkeypatch.setattr(debit_service, "_CLOCK_MARGIN_S", 0)
    with closing(Database(tmp_path / "restored")) as database:
        maintenance.restore(database, tmp_path / "backup")
        shop = replace(shop, database=database)
        for kind, amount in ((RETURN, 100), (CHARGEBACK, 9)):
            with pytest.raises(Rejected, match="another amount"):
                await shop.customers.withdraw(team, kind, "dp_1", amount)
        again = await shop.customers.withdraw(team, CHARGEBACK, "dp_1", 100)
        assert (again.amount, again.requested, logged(shop)) == (10, 100, [("acme", 10)])
        assert await available(shop, team) == [500]


@also_in_memory(pytest.mark.extended)
@pytest.mark.parametrize("kind", ["sqlite", pytest.param("postgresql", marks=pytest.mark.extended)])
async def test_lost_debits_are_taken_again_after_their_credits(shop: TopUpShop):
    top_ups, withdraw = shop.top_ups, shop.customers.withdraw
    kept, disputed, old = [await shop.team(x, 50) for x in ("kept", "disputed", "old")]
    first, second, short = [await shop.team(x) for x in ("first", "second", "short")]
    await withdraw(kept, RETURN, "1", 5)
    await legacy_debit(shop, kept, "2", 5)
    left, leaving = await shop.team("left", 3), await shop.team("leaving", 3)
    await legacy_debit(shop, left, "1", 3)
    async with shop.losing_records():
        await top_ups.credit("bank", "1", first.id, 60 * USD)
        await withdraw(first, RETURN, "1")
        await top_ups.credit("bank", "2", second.id, 70 * USD)  # needs the money of that debit
        await withdraw(second, CHARGEBACK, "1", FLOAT)
        await top_ups.credit("bank", "3", second.id, 7)
        await top_ups.credit("stripe", "cs_1", disputed.id, 20, "pi_1", is_automatic=True)
        await top_ups.refund(Report("pi_1", 20, True))
        await withdraw(disputed, CHARGEBACK, "pi_1", 20)
        await top_ups.credit("bank", "4", short.id, 10)
        await shop.client.units.issue("USD", short.id, 30, signer=shop.issuer)
        await withdraw(short, RETURN, "1")
        await withdraw(await shop.team("lost", 9), RETURN, "1")
        await top_ups.credit("stripe", "cs_2", old.id, 500, "pi_2", is_automatic=True)
        await top_ups.refund(Report("pi_2", 500, True))
        await legacy_debit(shop, old, "1", 8)
        await legacy_debit(shop, old, "too-old-to-check", 1, age_s=91 * 86_400)
        await legacy_debit(shop, leaving, "1", 3)
    for team in (left, leaving):
        members.release(shop.database, team, "")
    await asyncio.gather(top_ups.retry_pending(), shop.top_ups.retry_pending())
    assert await available(shop, kept, first, second, disputed, short, old) == [
        40,
        0,
        7,
        50,
        0,
        542,
    ]
    assert sorted(logged(shop, "alert.debit_shortfall")) == [
        ("leaving", 3),
        ("lost", 9),
        ("short", 30),
    ]
    assert len(logged(shop, "customer.debit_repeated")) == 5
    assert not audit_log.latest(shop.database, audit_log.LOST_CHANGE, 9)
    await top_ups.credit("bank", "5", short.id, 100)
    again = await withdraw(short, RETURN, "1", 40)
    assert (again.amount, again.shortfall, await available(shop, short)) == (10, 30, [100])
    unsettled = await top_ups.debits.unsettled()
    assert [top_ups.read_amount(x["shortfall"]) for x in unsettled] == [30, 9, 3]
    if not shop.memory:
        listed = await asyncio.to_thread(run, "top-up", "list", "--dir", shop.settings.directory)
        assert listed["unsettled_debits"] == unsettled


@also_in_memory(pytest.mark.extended)
async def test_a_repeated_debit_is_listed_if_its_credit_was_cancelled(shop: TopUpShop):
    team, payments = await shop.team("acme", 50), Payments(shop.database)
    async with shop.losing_records():
        await shop.top_ups.credit("bank", "1", team.id, 20)
        await shop.customers.withdraw(team, RETURN, "1", 8)
    await shop.top_ups.verify()
    payments.cancel_again("bank", "1")
    await shop.top_ups.retry_pending()
    (alert,) = audit_log.latest(shop.database, audit_log.LOST_CHANGE, 9)
    assert (alert.subject, await available(shop, team)) == ("acme", [42])


@also_in_memory(pytest.mark.extended)
async def test_a_lost_partial_chargeback_takes_no_more_than_it_did(shop: TopUpShop):
    team = await shop.team("acme", 5)
    async with shop.losing_records():
        assert (await shop.customers.withdraw(team, CHARGEBACK, "1", 20)).amount == 5
    await shop.client.units.issue("USD", team.id, 30, signer=shop.issuer)
    await shop.top_ups.retry_pending()
    assert await available(shop, team) == [30]


@also_in_memory(pytest.mark.thorough)
async def test_a_lost_credit_reveals_its_debit_without_a_new_epoch(shop: TopUpShop):
    team, payments = await shop.team("acme", 1), Payments(shop.database)
    await shop.customers.withdraw(team, RETURN, "kept")
    kept, _ = payments.get("bank", "acme")
    payments.record("bank", "lost", team.id, 100, "")
    payments.complete(replace(kept, payment_id="lost", amount=100, sequence=10**6))
    lost = debits.Debit(team.account, "lost", RETURN, 100, 100, shop.database.now_s())
    debits.swap(shop.database, None, replace(lost, sequence=10**6 + 1))
    assert (await shop.top_ups.retry_pending(), await available(shop, team)) == (1, [0])


@also_in_memory(pytest.mark.extended)
async def test_a_lost_debit_waits_for_its_credit_and_delays_later_debits(shop: TopUpShop):
    team, old = await shop.team("acme", 1), await shop.team("old", 50)
    withdraw = shop.customers.withdraw
    async with shop.losing_records():
        await shop.top_ups.credit("bank", "1", team.id, 100)
        await withdraw(team, RETURN, "payout", 100)
        await legacy_debit(shop, old, "1", 8, age_s=10)
    await legacy_debit(shop, old, "repeated-by-hand", 8)
    key = LimitOf.key(load_signer(shop.settings.directory / "float.key", None).public_key)
    await shop.client.limits.set(key, "USD", 60, signer=shop.float_owner)
    for debit_id in ("payout", "next"):
        with pytest.raises(DebitPending, match=r"earlier credit.*daily limit"):
            await withdraw(team, RETURN, debit_id)
    await shop.client.limits.set(key, "USD", USD, signer=shop.float_owner)
    assert (await withdraw(team, RETURN, "payout", 100)).amount == 100
    assert await shop.top_ups.retry_pending() == 0
    assert await available(shop, team, old) == [1, 42]
    assert logged(shop, "alert.debit_shortfall") == [("old", 8)]
