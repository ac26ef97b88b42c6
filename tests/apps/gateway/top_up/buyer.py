"""A customer whose Stripe payment is refunded or disputed.

Each payment is 24 USD, of which 4 are tax, so it buys 20. A refund of 6 takes back 5.
"""

import json

import pytest_asyncio
from tests.apps.gateway.top_up.conftest import USD
from tests.apps.gateway.top_up.stripe_events import deliver, event

from tallystick_gateway.store import customers
from tallystick_gateway.top_up import chargebacks

REVIEW = "REFUND_NEEDS_REVIEW"


class Buyer:
    """A managed customer that has paid once through Stripe, and once 30 USD through a bank."""

    async def open(self, shop, name="bob", bank_usd=30):
        self.shop, self.intent = shop, f"pi_{name}"
        await shop.fill(50 * USD)
        self.team = await shop.team(name, bank_usd * USD)
        paid = {"amount_total": 2_400, "total_details": {"amount_tax": 400}}
        self.payment = event(self.team.id, id=f"cs_{name}", payment_intent=self.intent, **paid)
        assert await deliver(shop, self.payment) == (200, "credited")
        return self

    def event(self, kind, **fields):
        content = {"object": {"payment_intent": self.intent, **fields}}
        return json.dumps({"type": kind, "livemode": True, "data": content})

    def refund(self, cents):
        return self.event("charge.refunded", id="ch_1", amount=2_400, amount_refunded=cents)

    def dispute(self, status="needs_response", cents=2_400, dispute="du_1"):
        kind = "created" if status == "needs_response" else "closed"
        return self.event(f"charge.dispute.{kind}", id=dispute, amount=cents, status=status)

    async def after(self, *events):
        """Returns the balance in USD, the customer's state and the problems after the events."""
        for each in events:
            assert (await deliver(self.shop, each))[0] == 200
        database = self.shop.database
        row = await self.shop.client.accounts.get(self.team.id, signer=await self.owner())
        kinds = [each.kind.name for each in chargebacks.problems(database)]
        return row.balance / USD, customers.find(database, self.team.account).state, kinds

    def owner(self):
        return self.shop.customers.owner(self.team)

    async def spend(self, usd, payee=None):
        seller = payee or self.shop.settings.account
        transfer = self.shop.client.payments.transfer
        await transfer(self.team.id, seller, usd * USD, signer=await self.owner())


@pytest_asyncio.fixture
async def bob(shop):
    return await Buyer().open(shop)
