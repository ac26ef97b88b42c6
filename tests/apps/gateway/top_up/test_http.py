"""Stripe's webhook and the admin API."""

import asyncio
import json
from contextlib import AsyncExitStack, suppress
from itertools import permutations
from unittest.mock import AsyncMock, MagicMock, Mock

import aiohttp
import pytest
from stripe import WebhookSignature
from tests.apps.gateway.replica_processes import TIMEOUT_S, Replica, replica
from tests.apps.gateway.top_up.conftest import FLOAT, USD, TopUpShop
from tests.apps.gateway.top_up.stripe_events import (
    LATER,
    LINK,
    SECRET,
    ann,
    deliver,
    event,
    sell,
    signed,
)
from tests.client.memory_ledger import also_in_memory, only_in_memory

from tallystick import AsyncClient, InvalidArgument
from tallystick_gateway import ApiKeys, Gateway, Payer
from tallystick_gateway.http.admin import TOKEN_VARIABLE
from tallystick_gateway.http.stripe_events import StripeEvents
from tallystick_gateway.isolation.fairness import RateLimit
from tallystick_gateway.problems.errors import CreditFailed, DatabaseUnavailable, FloatExhausted
from tallystick_gateway.runtime.supervisor import ConsoleProcess
from tallystick_gateway.settings import Stripe, require_stripe_secret
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.store.payments import PaymentBacklog, Payments, backlog
from tallystick_gateway.top_up import stripe_webhook
from tallystick_gateway.top_up.refunds import Report
from tallystick_gateway.top_up.stripe_webhook import receive

__all__ = ["ann"]
TOKEN = "t" * 32
_HOLD_COMPLETION = """
CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END';
CREATE TRIGGER hold BEFORE UPDATE ON credits FOR EACH ROW WHEN (NEW.sequence <> OLD.sequence)
    EXECUTE FUNCTION hold()
"""


@also_in_memory(pytest.mark.thorough)
async def test_only_valid_recent_paid_events_are_credited_and_only_once(
    shop: TopUpShop, ann, monkeypatch, caplog
):
    body, verify = event(ann), WebhookSignature.verify_header
    monkeypatch.setattr(stripe_webhook, "_rejections", RateLimit(1))
    # Older releases of stripe format the payload into a string, without decoding it.
    monkeypatch.setattr(WebhookSignature, "verify_header", lambda x, *rest: verify(f"{x}", *rest))
    for signature in (
        *("", "t=1", "t=x,v1=é", "t=1,v1=\udcff"),
        *(signed(body, ""), signed(body, "whsec_other"), signed(body + " ")),
        signed(body, age_s=310),
    ):
        assert await deliver(shop, body, signature) == (400, "")
    assert (await receive(shop.top_ups, shop.settings, b"\xff", signed(body)))[0] == 400
    assert caplog.text.count("Check TALLYSTICK_STRIPE_WEBHOOK_SECRET") == 1
    for malformed in ("[", "{}", event(ann, amount_total=20.5), event(ann, id="\0")):
        assert await deliver(shop, malformed) == (400, "")
    for changes in (
        {"type": "checkout.session.expired"},
        {"type": "checkout.session.async_payment_failed"},
        {"livemode": False},
        {"payment_status": "unpaid"},
        {"payment_status": "no_payment_required"},
        {"payment_link": None},
        {"payment_link": "plink_2", "client_reference_id": "order-7"},
    ):
        assert await deliver(shop, event(ann, **changes)) == (200, "ignored")
    assert await deliver(shop, refund(1, intent=None)) == (200, "ignored")
    assert await shop.top_ups.credits(limit=1) == []
    for each in (event(ann, type=LATER), body):
        assert await deliver(shop, each, signed(each, age_s=200)) == (200, "credited")
        assert await shop.balance(ann) == 20_500_000_000
    (credit,) = await shop.top_ups.credits(limit=5)
    assert (credit.payment_id, credit.note) == ("cs_live_1", "20.5 USD pi_1")


@also_in_memory(pytest.mark.thorough)
async def test_a_paid_event_that_cannot_be_credited_waits_for_the_seller(shop: TopUpShop, ann):
    cases = {
        "client_reference_id is missing": {"client_reference_id": None},
        "not an account's id": {"client_reference_id": "ann"},
        "does not exist": {"client_reference_id": "ab" * 16},
        "Invalid account": {"client_reference_id": shop.settings.top_up.account},
        "currency is jpy": {"currency": "jpy"},
        "subscription": {"mode": "subscription", "payment_intent": None},
        "plink_2 is not in": {"payment_link": "plink_2"},
        "live_mode is false": {},
    }
    for number, (reason, changes) in enumerate(cases.items()):
        sell(shop, live_mode=bool(changes))
        for _ in range(2):
            assert await deliver(shop, event(ann, id=f"cs_{number}", **changes)) == (200, "failed")
        (credit,) = await shop.top_ups.credits(limit=1)
        assert (credit.payment_id, reason in credit.failure) == (f"cs_{number}", True)
    status = await shop.top_ups.float_status()
    assert (status.available, status.failed_count) == (FLOAT, len(cases))
    sell(shop)
    await shop.top_ups.credit("stripe", "cs_0", ann, USD)
    for reference in (None, "ab" * 16):  # a late delivery does not undo that
        assert (await deliver(shop, event(ann, id="cs_0", client_reference_id=reference)))[0] == 200
    assert [x.status for x in await shop.top_ups.credits(ann, limit=5)] == ["credited"]
    await shop.top_ups.cancel("stripe", "cs_1")
    assert await deliver(shop, event(ann, id="cs_1")) == (200, "failed")
    assert await shop.balance(ann) == USD


@also_in_memory(pytest.mark.thorough)
async def test_amounts_follow_the_currency_and_an_empty_float_is_retried(
    shop: TopUpShop, ann, caplog, monkeypatch
):
    monkeypatch.setattr(Stripe, "is_foreign_to", lambda *_: False)  # as for a unit such as TOKEN
    for currency, total, amount in (("jpy", 10, 10 * USD), ("kwd", 1_050, 1_050_000_000)):
        sell(shop, currency=currency, live_mode=False)
        body = event(
            ann, id=f"cs_{currency}", livemode=False, currency=currency, amount_total=total
        )
        assert await deliver(shop, body) == (200, "credited")
        assert (await shop.top_ups.credits(limit=1))[0].amount == amount
    require_stripe_secret(shop.settings)
    sell(shop)
    require_stripe_secret(shop.settings)
    assert caplog.text.count("test card buys real credit") == 1
    body = event(ann, amount_total=11_900, total_details={"amount_tax": 1_900})
    assert await deliver(shop, body) == (503, "")
    await shop.fill(FLOAT)
    assert await deliver(shop, body) == (200, "credited")
    assert await shop.balance(ann) == 111_050_000_000


@also_in_memory(pytest.mark.thorough)
async def test_a_fixed_credit_ignores_discounts_and_tax(shop: TopUpShop, ann):
    free = {"amount_total": 0, "payment_status": "no_payment_required", "payment_intent": None}
    assert await deliver(shop, event(ann, id="cs_0", **free)) == (200, "failed")
    assert "no fixed `credit`" in (await shop.top_ups.credits(limit=1))[0].failure
    sell(shop, links=[LINK | {"id": "plink_0", "credit": "7"}, LINK | {"credit": "20 USD"}])
    for n, fields in enumerate((free, {"amount_total": 1}, {"total_details": {"amount_tax": 319}})):
        assert await deliver(shop, event(ann, id=f"cs_{n}", **fields)) == (200, "credited")
    assert await deliver(shop, event(ann, payment_status="unpaid")) == (200, "ignored")
    assert await shop.balance(ann) == 60 * USD


def refund(cents: int, intent: str = "pi_1", kind: str = "charge.refunded") -> str:
    charge = {"payment_intent": intent, "amount": cents}
    if kind == "charge.refunded":
        charge |= {"amount": 12_000, "amount_refunded": cents, "refunded": cents == 12_000}
    return json.dumps({"type": kind, "livemode": True, "data": {"object": charge}})


@also_in_memory(pytest.mark.extended)
async def test_a_full_refund_cancels_an_uncredited_payment_in_any_order(shop: TopUpShop, ann):
    orders = (
        [(0, 100, 12_000), (12_000, 100, 0)] if shop.memory else [*permutations((0, 100, 12_000))]
    )
    for account in (ann, b""):
        for number, order in enumerate(orders):
            intent = f"pi_{number}{account.hex()}"
            paid = event(account, id=f"cs_{intent}", payment_intent=intent, amount_total=12_000)
            for cents in order:
                await deliver(shop, refund(cents, intent) if cents else paid)
            assert (await shop.top_ups.credits(limit=1))[0].status == "cancelled"
    await shop.fill(FLOAT)
    assert (await shop.top_ups.retry_pending(), await shop.balance(ann)) == (0, 0)


@also_in_memory(pytest.mark.extended)
@pytest.mark.parametrize(
    ("kind", "cause"),
    [
        ("sqlite", "charge.refunded"),
        pytest.param("postgresql", "charge.dispute.created", marks=pytest.mark.extended),
    ],
)
async def test_only_the_seller_releases_a_held_payment(shop: TopUpShop, ann, cause, caplog):
    paid = event(ann, amount_total=12_000)
    assert await deliver(shop, paid) == (503, "")
    assert "cs_live_1 from stripe: The payment is recorded and pending" in caplog.text
    assert backlog(shop.database).pending_count == 1
    assert await deliver(shop, refund(100, kind=cause)) == (200, "failed")
    await shop.fill(FLOAT)
    assert (await deliver(shop, paid), await shop.top_ups.retry_pending()) == ((200, "failed"), 0)
    assert backlog(shop.database) == PaymentBacklog(0, 0, 1, 0)
    with pytest.raises(InvalidArgument):
        await shop.top_ups.credit("stripe", "cs_live_1", ann, 119 * USD, "x" * 201)
    await shop.top_ups.credit("stripe", "cs_live_1", ann, 119 * USD, "x" * 200)
    assert await deliver(shop, refund(12_000)) == (200, "credited")
    assert await shop.balance(ann) == 119 * USD


@also_in_memory(pytest.mark.thorough)
async def test_a_review_survives_a_redelivery_but_not_a_new_dispute(shop: TopUpShop, ann):
    paid = event(ann, amount_total=12_000)
    for body in (paid, refund(100)):
        await deliver(shop, body)
    with pytest.raises(CreditFailed, match="does not exist"):
        await shop.top_ups.credit("stripe", "cs_live_1", b"x" * 16, 40 * USD)
    assert await deliver(shop, paid) == (200, "failed")
    with pytest.raises(FloatExhausted):
        await shop.top_ups.credit("stripe", "cs_live_1", ann, 119 * USD)
    assert await deliver(shop, refund(100)) == (200, "pending")
    assert await deliver(shop, refund(50, kind="charge.dispute.created")) == (200, "failed")


@also_in_memory(pytest.mark.thorough)
async def test_a_refund_keeps_a_signed_transfer_from_being_sent(shop: TopUpShop, ann, monkeypatch):
    def fail(*_, **__):
        raise TimeoutError

    with monkeypatch.context() as patched:
        patched.setattr(AsyncClient, "submit", fail)
        assert await deliver(shop, event(ann)) == (503, "")
    assert await deliver(shop, refund(12_000)) == (503, "")
    assert (await shop.top_ups.retry_pending(), await shop.balance(ann)) == (0, 0)


@only_in_memory
async def test_either_field_marks_a_full_refund_but_a_full_dispute_only_holds(shop: TopUpShop, ann):
    for intent, charge, status in (
        ("pi_1", {"amount_refunded": 8, "refunded": True}, "cancelled"),
        ("pi_2", {"amount_refunded": 9}, "cancelled"),
        ("pi_3", {"amount_refunded": 8}, "failed"),
        ("pi_4", {"type": "charge.dispute.created"}, "failed"),
    ):
        Payments(shop.database).record("stripe", f"cs_{intent}", ann, 9, intent)
        Payments(shop.database).record("bank", intent, ann, 9, intent)  # is not Stripe's
        fields = {"type": "charge.refunded", "payment_intent": intent, "amount": 9} | charge
        assert await deliver(shop, event(ann, **fields)) == (200, status)
    repeat = Report("pi_4", dispute="cs_live_1", disputed=9)
    assert [x.source for x in await shop.top_ups.refund(repeat)] == ["stripe"]
    assert [x.subject for x in audit_log.latest(shop.database, "alert.chargeback", 9)] == ["pi_4"]


@only_in_memory
async def test_stripe_gets_200_only_once_the_payment_is_stored(shop: TopUpShop, ann, monkeypatch):
    async def post(secret):
        exchange = MagicMock(headers={"stripe-signature": signed(event(ann), secret)})
        exchange.body, exchange.responder = AsyncMock(return_value=event(ann).encode()), AsyncMock()
        await StripeEvents(lambda: shop.top_ups, shop.settings).receive(exchange)
        return exchange.responder.json.call_args.args[0], await shop.balance(ann)

    with monkeypatch.context() as outage:
        outage.setattr(shop.database, "transaction", Mock(side_effect=DatabaseUnavailable("")))
        assert await post(SECRET) == (503, 0)
    assert [await post("whsec_other"), await post(SECRET)] == [(400, 0), (200, 20_500_000_000)]


@pytest.mark.cluster
@pytest.mark.thorough
async def test_the_admin_api_credits_lists_and_makes_codes_and_links(shop: TopUpShop, monkeypatch):
    monkeypatch.setenv(TOKEN_VARIABLE, TOKEN)
    ann = await shop.account()
    ApiKeys(shop.settings.directory).make("ann", Payer(ann, shop.issuer.principal, shop.issuer))
    shop.configure(console={"url": "https://ai.example.com"})

    async def call(path, body=None, token=TOKEN):
        url = f"{gateway.url.removesuffix('/v1')}/admin/v1/{path}"
        method, headers = "POST" if body else "GET", {"Authorization": f"Bearer {token}"}
        async with aiohttp.request(method, url, json=body, headers=headers) as response:
            reply = await response.json()
        return reply if response.status == 200 else (response.status, reply["error"]["code"])

    paid = {"source": "alipay", "payment_id": "1", "account": "ann", "amount": "12.50"}
    async with Gateway(shop.settings) as gateway:
        for path in ("credits", "codes", "links"):
            assert await call(path, paid, "wrong") == (401, "invalid_admin_token")
        first = await call("credits", paid)
        assert (first["status"], first["is_new"]) == ("credited", True)
        assert await call("credits", paid | {"account": ann.hex()}) == first | {"is_new": False}
        for changes, error in (
            ({"amount": "13"}, (409, "credit_conflict")),
            ({"amount": 12.5}, (400, "invalid_value")),
            ({"amount": "1 EUR"}, (400, "invalid_value")),
            ({"source": "code"}, (400, "invalid_value")),
            ({"account": "bob"}, (404, "not_found")),
            ({"payment_id": "2", "account": "ab" * 16}, (400, "credit_failed")),
            ({"payment_id": "3", "amount": "99"}, (503, "float_exhausted")),
        ):
            assert await call("credits", paid | changes) == error
        page = await call("credits?limit=2")
        rest = await call(f"credits?limit=2&cursor={page['next_cursor']}")
        assert [x["status"] for x in page["data"] + rest["data"]] == [
            *("pending", "failed", "credited")
        ]
        assert len((await call("credits?account=ann"))["data"]) == 2
        await shop.top_ups.cancel("alipay", "3")
        assert await call("credits", paid | {"payment_id": "3"}) == (409, "credit_cancelled")
        batch = {"amount": "1", "count": 2, "batch_id": "b"}
        await shop.top_ups.redeem((await call("codes", batch))["codes"][1], ann)
        assert await call("codes", batch) == (409, "name_taken")
        url, _, secret = (await call("links", {"role": "seller"}))["url"].partition("#")
        assert url == "https://ai.example.com/console/link"
        assert Logins(shop.database).redeem_link(secret) == Login(Role.SELLER)
        assert await call("links", {"role": "customer"}) == (400, "invalid_value")
        assert await call("links", {"role": "provider", "provider": "x"}) == (404, "not_found")
        (shop.settings.directory / "float.key").unlink()
        assert await call("credits", paid) == (503, "no_float")
    assert await shop.balance(ann) == 13_500_000_000


@pytest.mark.cluster
@pytest.mark.extended
@pytest.mark.parametrize("kind", ["postgresql"])
@pytest.mark.timeout(600)
async def test_event_redelivered_to_two_replicas_under_kills_credits_once(
    shop: TopUpShop, ann, tmp_path
):
    shop.configure(console={"url": "http://shop.test"})
    body = event(ann)
    directories = shop.settings.directory, tmp_path / "replica"

    async def post(url: str) -> int:
        headers = {"Host": "shop.test", "Stripe-Signature": signed(body)}
        url = f"{url.removesuffix('/v1')}/console/stripe"
        with suppress(aiohttp.ClientError):
            async with aiohttp.request("POST", url, data=body, headers=headers) as response:
                return response.status
        return 0

    async def start(directory) -> Replica:
        started = await stack.enter_async_context(replica(directory, workers=1))
        url, headers = f"{started.url.removesuffix('/v1')}/console/stripe", {"Host": "shop.test"}
        async with asyncio.timeout(TIMEOUT_S):
            while True:  # until the gateway refuses an unsigned request
                async with aiohttp.request("POST", url, json={}, headers=headers) as response:
                    if response.status == 400:
                        return started
                await asyncio.sleep(0.1)

    async with AsyncExitStack() as stack:
        replicas = [await start(each) for each in directories]
        # A trigger holds both replicas between the ledger's commit and the update of the row.
        with shop.database.connect() as connection:
            connection.exec_driver_sql(_HOLD_COMPLETION)
        with shop.database.connect(is_bulk=True) as lock:
            lock.exec_driver_sql("SELECT pg_advisory_xact_lock(1)")
            sent = [asyncio.create_task(post(x.url)) for x in replicas * 4]
            async with asyncio.timeout(TIMEOUT_S):
                while not await shop.balance(ann):  # noqa: ASYNC110 - other processes change it
                    await asyncio.sleep(0.01)
            for each in replicas:
                each.kill()
            assert 200 not in await asyncio.gather(*sent)
        assert [x.status for x in await shop.top_ups.credits(limit=5)] == ["pending"]
        await shop.forget_keys()
        replicas = await asyncio.gather(*map(start, directories))
        sent = [asyncio.create_task(post(x.url)) for x in replicas * 4]
        await asyncio.wait(sent, return_when=asyncio.FIRST_COMPLETED)
        replicas[0].kill()
        assert (await asyncio.gather(*sent))[1::2] == [200] * 4
        await shop.forget_keys()
        assert [await post(replicas[1].url) for _ in range(4)] == [200] * 4
    assert await shop.balance(ann) == 20_500_000_000
    assert [x.status for x in await shop.top_ups.credits(limit=5)] == ["credited"]


@pytest.mark.cluster
@pytest.mark.extended
async def test_an_event_is_credited_while_the_console_is_down(shop: TopUpShop, ann, monkeypatch):
    monkeypatch.setattr(ConsoleProcess, "start", lambda *_: None)
    body = event(ann)
    async with Gateway(shop.settings) as gateway:
        url, headers = (
            gateway.url.replace("/v1", "/console/stripe"),
            {"Stripe-Signature": signed(body)},
        )
        async with aiohttp.request("POST", url, data=body, headers=headers) as response:
            assert response.status == 200
    assert await shop.balance(ann) > 0
