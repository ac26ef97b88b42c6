"""A payment or a code is credited exactly once."""

import asyncio
import re
import signal
import sys
import time
from contextlib import closing
from dataclasses import replace

import pytest
from sqlalchemy import select
from tests.apps.gateway.replica_processes import until
from tests.apps.gateway.top_up.conftest import DAILY, FLOAT, USD, TopUpShop, on_both
from tests.apps.gateway.top_up.killed import STEPS
from tests.apps.gateway.top_up.mishaps import interrupt, replace_float
from tests.client.memory_ledger import also_in_memory

from tallystick import AsyncClient, InvalidArgument, LimitOf, Stored, TallystickError
from tallystick.profile import load_signer
from tallystick_gateway.problems.errors import (
    CodeExpired,
    CodeNotFound,
    CodeUsed,
    ConfigurationError,
    CreditCancelled,
    CreditConflict,
    CreditFailed,
    CreditPending,
    FloatExhausted,
    NameTaken,
    NotFound,
)
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.maintenance import back_up, restore
from tallystick_gateway.store.payments import Payments
from tallystick_gateway.store.schema import CREDITS, FLOAT_TRANSFERS, METADATA
from tallystick_gateway.top_up import TopUps, float_account, service
from tallystick_gateway.top_up.service import FloatStatus


@also_in_memory(pytest.mark.thorough)
@on_both
async def test_concurrent_and_late_repeats_credit_once(shop: TopUpShop):
    ann, bob = await shop.account(), await shop.account()
    requests = (shop.top_ups.credit("bank", "1", ann, USD) for _ in range(3 if shop.memory else 20))
    made = await asyncio.gather(*requests)
    assert sum(x.is_new for x in made) == len({x.sequence for x in made}) == 1
    await shop.forget_keys()
    again = await shop.top_ups.credit("bank", "1", ann, USD)
    assert (again.sequence, again.is_new, await shop.balance(ann)) == (made[0].sequence, False, USD)
    for account, amount in ((bob, USD), (ann, USD + 1)):
        with pytest.raises(CreditConflict, match=f"1.00 USD to {ann.hex()}"):
            await shop.top_ups.credit("bank", "1", account, amount)
    other = await shop.top_ups.credit("alipay", "1", bob, 5, "备注")
    (first,) = await shop.top_ups.credits(limit=1)
    assert (first.account, first.note) == (bob, "备注")
    assert await shop.top_ups.credits(limit=5, before=other.created_at_ns) == [again]
    assert await shop.top_ups.credits(ann, limit=5) == [again]


@pytest.mark.cluster
@pytest.mark.extended
async def test_a_kill_at_any_step_credits_once_after_the_window(shop: TopUpShop, repository_root):
    accounts = {step: await shop.account() for step in STEPS}
    command = sys.executable, "-m", "tests.apps.gateway.top_up.killed", shop.settings.directory
    started = [
        await asyncio.create_subprocess_exec(*command, step, account.hex(), cwd=repository_root)
        for step, account in accounts.items()
    ]
    assert {await each.wait() for each in started} == {-signal.SIGKILL}
    assert [await shop.balance(x) for x in accounts.values()] == [0, 0, 7]
    _, envelope = Payments(shop.database).get("bank", "signed")
    await shop.forget_keys()
    # The envelope expires while the ledger is idle, so that its time stands still.
    await until(lambda: time.time_ns() > Stored.from_bytes(envelope).valid_until_ns)
    assert (await shop.top_ups.float_status()).pending_count == 3
    await shop.top_ups.credit("bank", "signed", accounts["signed"], 7)
    assert [await shop.top_ups.retry_pending() for _ in range(2)] == [2, 0]
    assert [await shop.balance(x) for x in accounts.values()] == [7, 7, 7]


@also_in_memory(pytest.mark.extended)
@pytest.mark.parametrize("step", ["before storing", "before sending"])
async def test_process_stalled_past_the_idempotency_window_credits_once(shop: TopUpShop, step):
    ann, stalled, resume = await shop.account(), asyncio.Event(), asyncio.Event()

    async def stall(result=None):
        stalled.set()
        await resume.wait()
        return result

    class Slow(AsyncClient):
        async def submit(self, *arguments, **more):
            return await stall() or await super().submit(*arguments, **more)

    async with Slow.from_profile(shop.settings.profile) as client:
        slow = TopUps(client, shop.database, shop.settings)
        if step == "before storing":
            find = slow._history.find

            async def find_and_stall(credit):
                return await stall(await find(credit))

            slow._history.find = find_and_stall
        late = asyncio.create_task(slow.credit("bank", "1", ann, USD))
        await stalled.wait()
        made = await shop.top_ups.credit("bank", "1", ann, USD)
        await shop.forget_keys()
        resume.set()
        assert (await late).sequence == made.sequence
    assert await shop.balance(ann) == USD


@also_in_memory(pytest.mark.thorough)
async def test_an_empty_float_or_its_limit_leaves_payments_pending(shop: TopUpShop):
    ann, top_ups = await shop.account(), shop.top_ups
    with pytest.raises(FloatExhausted, match="too little money"):
        await top_ups.credit("bank", "1", ann, FLOAT + USD)
    refused = Payments(shop.database).get("bank", "1")
    assert await top_ups.retry_pending() == 0
    assert Payments(shop.database).get("bank", "1") == refused  # no other envelope was sent
    assert await top_ups.float_status() == FloatStatus(FLOAT, DAILY, 1, FLOAT + USD)
    await shop.fill(1_000 * USD)
    assert await top_ups.retry_pending() == 1
    for _ in range(2):
        with pytest.raises(FloatExhausted, match="daily limit"):
            await top_ups.credit("bank", "2", ann, 50 * USD)
    assert await top_ups.float_status() == FloatStatus(999 * USD, 49 * USD, 1, 50 * USD)
    key = LimitOf.key(load_signer(shop.settings.directory / "float.key", None).public_key)
    await shop.client.limits.set(key, "USD", 2 * DAILY, signer=shop.float_owner)
    assert await top_ups.retry_pending() == 1
    assert await shop.balance(ann) == 151 * USD


@also_in_memory(pytest.mark.thorough)
async def test_an_unreachable_ledger_leaves_a_payment_pending(shop: TopUpShop, monkeypatch):
    ann = await shop.account()
    with monkeypatch.context() as patched:
        patched.setattr(service, "CREDIT_TIMEOUT_S", 0.2)
        patched.setattr(AsyncClient, "status", lambda *_, **__: asyncio.Future())
        with pytest.raises(CreditPending, match="did not respond"):
            await shop.top_ups.credit("bank", "1", ann, USD)
        assert await shop.top_ups.retry_pending() == 0
    assert (await shop.top_ups.retry_pending(), await shop.balance(ann)) == (1, USD)


@also_in_memory(pytest.mark.extended)
@on_both
async def test_a_payment_to_a_bad_account_fails_and_can_be_assigned_again(shop: TopUpShop):
    ann, closed, top_ups = await shop.account(), await shop.account(), shop.top_ups
    await shop.client.accounts.close(closed, signer=shop.issuer)
    unit = await shop.client.units.create(
        f"U{ann.hex()[:6].upper()}", exponent=2, issuer=shop.issuer.principal
    )
    other = (await shop.client.accounts.open(unit.id, signer=shop.issuer)).id
    frozen = await shop.account()
    await shop.client.accounts.freeze(frozen, signer=shop.issuer)
    bad = {b"x" * 16: "not exist", closed: "closed", other: "another unit", frozen: "frozen"}
    for account, reason in bad.items():
        with pytest.raises(CreditFailed, match=reason):
            await top_ups.credit("bank", "1", account, USD)
    assert await top_ups.float_status() == FloatStatus(FLOAT, DAILY, 0, 0, failed_count=1)
    assert await top_ups.retry_pending() == 0
    assert (await top_ups.credit("bank", "1", ann, 2 * USD)).status == "credited"
    assert await shop.balance(ann) == 2 * USD
    await top_ups.record_failure("stripe", "1", USD, "", "no account")
    await top_ups.cancel("stripe", "1")
    with pytest.raises(CreditCancelled):
        await top_ups.credit("stripe", "1", ann, USD)
    assert await top_ups.credits(limit=5, only_open=True) == []


@also_in_memory(pytest.mark.thorough)
async def test_credits_and_codes_require_valid_input_or_record_no_payment(shop: TopUpShop):
    good = {"source": "bank", "payment_id": "1", "account": await shop.account(), "amount": 1}
    for name, values in {
        "source": ("", "a:b", "Bank"),
        "payment_id": ("", "1 ", "\0", "é", "1" * 256),
        "account": (b"", bytes(16), bytes.fromhex(shop.settings.top_up.account)),
        "amount": (0, -1, 2**128, 1.0, True),
        "note": ("\0", "\ud800", "x" * 201),
    }.items():
        for value in values:
            with pytest.raises(InvalidArgument, match=f"Invalid {name.replace('_', ' ')}"):
                await shop.top_ups.credit(**good | {name: value})
    for name, value in (
        *(("count", 0), ("count", 10_001), ("expires_at", 5), ("expires_at", 2**63)),
        *(("amount", 0), ("note", "\0"), ("batch_id", " ")),
    ):
        with pytest.raises(InvalidArgument):
            await shop.top_ups.create_codes(**{"amount": 1, "count": 1, name: value})
    top_ups = shop.top_ups
    for work in (top_ups.cancel("\0", "1"), top_ups.cancel("a", "\0"), top_ups.revoke_batch("\0")):
        with pytest.raises(InvalidArgument):
            await work
    with pytest.raises(InvalidArgument):
        service.require_outside_source("code")
    assert await shop.top_ups.credits(limit=1) == await shop.top_ups.batches(1) == []


@also_in_memory(pytest.mark.extended)
@on_both
async def test_code_is_redeemed_once_in_any_input_format(shop: TopUpShop, monkeypatch):
    top_ups, accounts = shop.top_ups, [await shop.account() for _ in range(6)]
    options = {"expires_at": shop.database.now_s() + 3_600, "batch_id": "shop", "note": "Taobao"}
    code, unused = await top_ups.create_codes(USD, 2, **options)
    with pytest.raises(NameTaken):
        await top_ups.create_codes(USD, 2, **options)
    assert re.fullmatch(r"(\w{5}-){4}\w{6}", code)
    with shop.database.connect() as connection:
        stored = str([connection.execute(select(x)).all() for x in METADATA.sorted_tables])
    assert code[:5] + code[6:11] not in stored.upper().replace("-", "")
    tries = (top_ups.redeem(code, x) for x in accounts)
    results = await asyncio.gather(*tries, return_exceptions=True)
    (won,) = (x for x in results if not isinstance(x, CodeUsed))
    wide = "".join(chr(ord(x) + 0xFEE0) for x in code)
    with monkeypatch.context() as patched:
        patched.setattr(shop.database, "now_ns", lambda: options["expires_at"] * 10**9)
        for typed in (wide, f" {code.lower().replace('-', ' ').replace('0', 'o')}\n"):
            again = await top_ups.redeem(typed, won.account)
            assert (again.sequence, again.is_new, won.is_new) == (won.sequence, False, True)
        with pytest.raises(CodeExpired, match="expired"):
            await top_ups.redeem(unused, won.account)
    for wrong in ("", code[:-1], "\0\ud800", won.payment_id):
        with pytest.raises(CodeNotFound):
            await top_ups.redeem(wrong, won.account)
    await top_ups.revoke_batch("shop")
    with pytest.raises(CodeExpired, match="revoked"):
        await top_ups.redeem(unused, won.account)
    with pytest.raises(NotFound):
        await top_ups.revoke_batch("other")
    (batch,) = await top_ups.batches(5)
    assert (batch.amount, batch.count, batch.redeemed, batch.is_revoked) == (USD, 2, 1, True)
    assert sum([await shop.balance(x) for x in accounts]) == USD


@pytest.mark.cluster
@pytest.mark.extended
async def test_an_old_backup_credits_nothing_twice(shop: TopUpShop, tmp_path, monkeypatch):
    monkeypatch.setattr(float_account, "MAX_PAGE_RECORDS", 2)
    ann, bob = await shop.account(), await shop.account()
    code, unused = await shop.top_ups.create_codes(USD, 2)
    await shop.top_ups.credit("bank", "before", ann, USD)
    back_up(shop.database, tmp_path / "backup.db")
    await shop.top_ups.redeem(code, ann)
    after = await shop.top_ups.credit("bank", "after", ann, USD)
    await shop.forget_keys()
    with pytest.raises(ConfigurationError, match="top-ups"):
        restore(shop.database, tmp_path / "backup.db")
    with closing(Database(tmp_path / "restored")) as database:
        restore(database, tmp_path / "backup.db")
        top_ups = TopUps(shop.client, database, shop.settings)
        assert [x.payment_id for x in await top_ups.credits(limit=5)] == ["before"]
        assert (await top_ups.credit("bank", "after", ann, USD)).sequence == after.sequence
        with pytest.raises(CodeUsed):
            await top_ups.redeem(code, bob)
        await top_ups.redeem(unused, bob)
    assert (await shop.balance(ann), await shop.balance(bob)) == (3 * USD, USD)


@also_in_memory(pytest.mark.extended)
async def test_only_a_payment_that_cannot_be_committed_is_cancelled(shop: TopUpShop, monkeypatch):
    ann, top_ups = await shop.account(), shop.top_ups
    for step, error in (("transferred", CreditConflict), ("signed", CreditPending)):
        await interrupt(shop, monkeypatch, step, ann)
        with pytest.raises(error, match=r"already credited|may still be committed"):
            await top_ups.cancel("bank", step)
    assert await shop.balance(ann) == USD  # cancelling sent nothing
    with pytest.raises(NotFound):
        await top_ups.cancel("bank", "typo")
    with pytest.raises(FloatExhausted):
        await top_ups.credit("bank", "typo", ann, FLOAT)
    for _ in range(2):
        await top_ups.cancel("bank", "typo")
    codes = [(await top_ups.create_codes(FLOAT, 1, batch_id=x))[0] for x in "abc"]
    for code in codes:
        with pytest.raises(FloatExhausted):
            await top_ups.redeem(code, ann)
    await top_ups.revoke_batch("a")
    assert (await top_ups.float_status()).pending_count == 3
    top_ups._codes.revoke("b")  # as if it were killed before it cancelled anything
    await shop.fill(10 * FLOAT)
    with pytest.raises(CodeExpired):
        await top_ups.redeem(codes[1], ann)
    assert await top_ups.retry_pending() == 2
    for amount in (FLOAT, USD):
        with pytest.raises(CreditCancelled):
            await top_ups.credit("bank", "typo", ann, amount)
    statuses = [x.status for x in await top_ups.credits(limit=4)]
    assert statuses == ["credited", "cancelled", "cancelled", "cancelled"]
    assert await shop.balance(ann) == FLOAT + 2 * USD


@also_in_memory(pytest.mark.extended)
async def test_a_frozen_float_is_not_blamed_on_the_customer(shop: TopUpShop, monkeypatch):
    ann, top_ups, submit = await shop.account(), shop.top_ups, AsyncClient.submit
    own = shop.settings.top_up.account

    async def freeze_and_submit(*arguments, **more):
        await shop.client.accounts.freeze(own, signer=shop.float_owner)
        return await submit(*arguments, **more)

    with monkeypatch.context() as patched:
        patched.setattr(AsyncClient, "submit", freeze_and_submit)
        with pytest.raises(CreditPending, match="float is closed or frozen"):
            await top_ups.credit("bank", "1", ann, USD)
    refused = Payments(shop.database).get("bank", "1")
    assert await top_ups.retry_pending() == 0
    assert Payments(shop.database).get("bank", "1") == refused  # no other envelope was sent
    await shop.client.accounts.unfreeze(own, signer=shop.float_owner)
    assert (await top_ups.retry_pending(), await shop.balance(ann)) == (1, USD)


@also_in_memory(pytest.mark.extended)
async def test_a_new_key_or_float_credits_nothing_twice(shop: TopUpShop, monkeypatch):
    ann, stolen = await shop.account(), load_signer(shop.settings.directory / "float.key", None)
    await shop.top_ups.credit("bank", "1", ann, USD)
    await interrupt(shop, monkeypatch, "signed", ann)
    await replace_float(shop, only_key=True)
    with pytest.raises(TallystickError, match=r"(?i)revoked"):
        await shop.client.payments.transfer(shop.settings.top_up.account, ann, 1, signer=stolen)
    assert (await shop.top_ups.retry_pending(), await shop.top_ups.verify()) == (1, 0)
    await interrupt(shop, monkeypatch, "transferred", ann)
    await replace_float(shop, only_key=False)
    await shop.fill(FLOAT)
    top_ups, name = shop.top_ups, ("bank", "transferred")
    for work in (top_ups.credit(*name, ann, USD), top_ups.cancel(*name)):
        with pytest.raises(CreditPending, match="former float"):
            await work
    assert (await top_ups.verify(), await shop.balance(ann)) == (0, 3 * USD)


@also_in_memory(pytest.mark.extended)
@on_both
async def test_verify_repays_only_credits_lost_in_a_restore(shop: TopUpShop, monkeypatch):
    monkeypatch.setattr(float_account, "MAX_PAGE_RECORDS", 1)
    ann, top_ups, payments = await shop.account(), shop.top_ups, Payments(shop.database)
    kept, moved = [await top_ups.credit("bank", x, ann, USD) for x in ("kept", "moved")]
    # A restore leaves a row and a cached transfer whose sequence number is now another record's.
    payments.record("bank", "lost", ann, USD, "")
    lost = replace(kept, payment_id="lost")
    payments.complete(lost)
    database = shop.database
    with database.change() as change:
        cached = database.rows(FLOAT_TRANSFERS)
        assert database.put(change, FLOAT_TRANSFERS, cached, reference=f"{lost.key:x}") == 1
        rows = database.rows(CREDITS, payment_id="moved")
        database.put(change, CREDITS, rows, sequence=1, envelope=b"")
    assert (await top_ups.verify(), await top_ups.retry_pending()) == (2, 2)
    assert (await top_ups.verify(), await shop.balance(ann)) == (0, 3 * USD)
    assert payments.get("bank", "moved")[0].sequence == moved.sequence
