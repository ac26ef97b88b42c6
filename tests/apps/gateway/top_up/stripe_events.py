"""A gateway that sells through Stripe, and signed events for it."""

import json
import time

import pytest_asyncio
from stripe import WebhookSignature
from tests.apps.gateway.top_up.conftest import TopUpShop

from tallystick_gateway.top_up.stripe_webhook import receive

SECRET = "whsec_of_the_tests"
LINK = {"id": "plink_1", "url": "https://buy.stripe.com/abc", "label": "20 USD"}
LATER = "checkout.session.async_payment_succeeded"


def sell(shop: TopUpShop, **options) -> None:
    stripe = {"currency": "usd", "links": [LINK]} | options
    shop.configure(console={}, top_up=shop.settings.top_up.model_dump() | {"stripe": stripe})


@pytest_asyncio.fixture
async def ann(shop: TopUpShop, monkeypatch) -> bytes:
    monkeypatch.setenv("TALLYSTICK_STRIPE_WEBHOOK_SECRET", SECRET)
    sell(shop)
    return await shop.account()


def event(account: bytes, livemode=True, **fields) -> str:
    kind = fields.pop("type", "checkout.session.completed")
    session = {
        "id": "cs_live_1",
        "object": "checkout.session",
        "amount_subtotal": 2_500,
        "amount_total": 2_050,
        "client_reference_id": account.hex(),
        "currency": "usd",
        "customer_details": {"name": "安"},
        "livemode": livemode,
        "mode": "payment",
        "payment_intent": "pi_1",
        "payment_link": "plink_1",
        "payment_status": "paid",
        "status": "complete",
    }
    head = {"id": f"evt_{kind}", "object": "event", "created": 1, "livemode": livemode}
    return json.dumps(head | {"type": kind, "data": {"object": session | fields}}, indent=2)


def signed(body: str, secret: str = SECRET, age_s: int = 0) -> str:
    return WebhookSignature.generate_signature_header(body, secret, int(time.time()) - age_s)


async def deliver(shop: TopUpShop, body: str, signature: str | None = None) -> tuple[int, str]:
    signature = signed(body) if signature is None else signature
    status, reply = await receive(shop.top_ups, shop.settings, body.encode(), signature)
    return status, reply.get("status", "")
