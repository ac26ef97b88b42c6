"""The search of the float's history: its cost, its progress, and restores of the ledger."""

import asyncio
from array import array
from contextlib import closing, suppress
from dataclasses import replace

import pytest
from tests.apps.gateway.replica_processes import until
from tests.apps.gateway.top_up.conftest import USD, TopUpShop
from tests.apps.gateway.top_up.mishaps import interrupt, replace_float
from tests.client.memory_ledger import also_in_memory

from tallystick.resources.history import History
from tallystick_gateway import Gateway
from tallystick_gateway.problems.errors import CreditPending
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.payments import Payments
from tallystick_gateway.top_up import TopUps, float_account, service
from tallystick_gateway.top_up.float_account import FloatHistory


async def flood(shop: TopUpShop, account: bytes, count: int) -> None:
    own, amounts = bytes.fromhex(shop.settings.top_up.account), array("Q", [1] * count)
    await shop.client.payments.transfer_many(
        account * count, own * count, amounts, signer=shop.issuer
    )


class Pages:
    """Limits the number of pages that searches may still read."""

    def __init__(self, monkeypatch) -> None:
        self.left, read = 0, FloatHistory._read_page

        def limited(*arguments):
            if not self.left:
                raise TimeoutError
            self.left -= 1
            return read(*arguments)

        monkeypatch.setattr(FloatHistory, "_read_page", limited)
        monkeypatch.setattr(float_account, "MAX_PAGE_RECORDS", 10)


@pytest.mark.cluster
@pytest.mark.extended
async def test_incoming_transfers_are_not_read(shop: TopUpShop, monkeypatch):
    ann, top_ups = await shop.account(), shop.top_ups
    await top_ups.credit("bank", "1", ann, USD)
    await shop.client.units.issue("USD", ann, USD, signer=shop.issuer)
    pages = Pages(monkeypatch)
    await flood(shop, ann, 100)
    await top_ups.credit("bank", "2", ann, USD)
    await interrupt(shop, monkeypatch, "transferred", ann)
    await shop.client.payments.transfer(
        shop.settings.top_up.account, ann, 200, signer=shop.float_owner
    )
    await flood(shop, ann, 100)
    pages.left = 1  # for the two transfers that the database does not know
    await top_ups.credit("bank", "3", ann, USD)
    assert (await top_ups.retry_pending(), await shop.balance(ann)) == (1, 5 * USD)


@pytest.mark.cluster
@pytest.mark.extended
async def test_an_interrupted_search_resumes(shop: TopUpShop, monkeypatch, tmp_path):
    ann = await shop.account()
    await shop.top_ups.credit("bank", "1", ann, USD)
    await flood(shop, ann, 35)
    paid, pages, found = await shop.top_ups.credit("bank", "2", ann, USD), Pages(monkeypatch), {}
    await shop.forget_keys()
    with closing(Database(tmp_path / "empty")) as database:
        for attempt in range(4):
            pages.left, top_ups = 1, TopUps(shop.client, database, shop.settings)
            with suppress(CreditPending):
                found[attempt] = (await top_ups.credit("bank", "2", ann, USD)).sequence
    assert found == {3: paid.sequence}


@pytest.mark.cluster
@pytest.mark.extended
@pytest.mark.parametrize(("trigger", "kind"), [("request", "postgresql"), ("gateway", "sqlite")])
async def test_a_ledger_restore_is_corrected_without_a_command(
    shop: TopUpShop, monkeypatch, trigger
):
    def credited_count() -> int:
        return sum(x.action == "payment.credited" for x in audit_log.entries(shop.database))

    ann, top_ups = await shop.account(), shop.top_ups
    await top_ups.credit("bank", "first", ann, USD)
    await flood(shop, ann, 500)
    await top_ups.credit("bank", "kept", ann, 500)
    async with shop.losing_records():
        await top_ups.credit("bank", "lost", ann, USD)
        await top_ups.retry_pending()
    with monkeypatch.context() as patched:
        patched.setattr(service, "RECHECK_TIMEOUT_S", service.CREDIT_TIMEOUT_S)
        Pages(patched).left = 40  # too few to start at the beginning
        if trigger == "request":
            await asyncio.gather(*(top_ups.credit("bank", "lost", ann, USD) for _ in range(5)))
        else:
            async with Gateway(shop.settings):
                await until(lambda: credited_count() == 4)
    assert (await top_ups.verify(), await shop.balance(ann)) == (0, 2 * USD)


@also_in_memory(pytest.mark.extended)
async def test_more_lost_payments_than_a_page_are_paid_in_one_run(shop: TopUpShop, monkeypatch):
    monkeypatch.setattr(float_account, "MAX_PAGE_RECORDS", 2)
    ann, payments = await shop.account(), Payments(shop.database)
    kept = await shop.top_ups.credit("bank", "kept", ann, USD)
    for n in range(1, 6):
        payments.record("bank", str(n), ann, USD, "")
        payments.complete(replace(kept, payment_id=str(n), sequence=kept.sequence + n))
    assert (await shop.top_ups.retry_pending(), await shop.balance(ann)) == (5, 6 * USD)


@also_in_memory(pytest.mark.extended)
async def test_a_lost_redemption_is_paid_although_its_batch_was_revoked_later(shop: TopUpShop):
    ann, top_ups, payments = await shop.account(), shop.top_ups, Payments(shop.database)
    first, second = await top_ups.create_codes(USD, 2, batch_id="b")
    lost = replace(await top_ups.redeem(first, ann), payment_id=top_ups._codes.look_up(second)[0])
    payments.record("code", lost.payment_id, ann, USD, "")
    payments.complete(lost)
    await top_ups.revoke_batch("b")
    assert (await top_ups.retry_pending(), await shop.balance(ann)) == (1, 2 * USD)


@also_in_memory(pytest.mark.extended)
async def test_a_repeat_is_answered_while_the_ledger_is_silent(shop: TopUpShop, monkeypatch):
    ann = await shop.account()
    paid = await shop.top_ups.credit("bank", "1", ann, USD)
    monkeypatch.setattr(service, "RECHECK_TIMEOUT_S", 0.01)
    monkeypatch.setattr(History, "restore_since", lambda *_: asyncio.Future())
    assert (await shop.top_ups.credit("bank", "1", ann, USD)).sequence == paid.sequence


@pytest.mark.cluster
@pytest.mark.extended
async def test_a_new_key_needs_no_restart(shop: TopUpShop):
    ann, running = await shop.account(), shop.top_ups
    await replace_float(shop, only_key=True)
    assert (await running.credit("bank", "1", ann, USD)).status == "credited"
