"""A customer whose holds have expired. Each hold is for 100, and each call costs 60."""

from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.apps.gateway.billing.worker import used

from tallystick import (
    ClaimOpen,
)
from tallystick_gateway.hub.registry import Provider
from tallystick_gateway.monitoring.claim_check import ClaimCheck
from tallystick_gateway.problems import refusals
from tallystick_gateway.store import customers, members
from tallystick_gateway.store.customers import Customer

USED = used("input=10,output=5")
EXPIRED_S = 1_000


class Story:
    """A managed customer, who is also the unit's issuer."""

    def __init__(self, worker):
        self.worker, self.client, self.account = worker, worker.client, worker.payer.account

    def register(self, *, is_managed=True):
        database, payer = self.worker.database.blocking, self.worker.payer
        customer = Customer(
            payer.account.hex(), payer.principal.hex(), "ann", is_managed=is_managed
        )
        with database.change() as change:
            customers.create(change, customer, 0)
            if is_managed:
                members.save_owner(database, change, customer.account, payer.signer.key)

    @property
    def balance(self):
        return self.worker.ledger.state.accounts[self.account].balance

    @property
    def owed(self):
        return sum(each.rest for each in self.worker.ledger.state.claims)

    async def set_balance(self, amount):
        unit = self.worker.market.unit
        if amount > self.balance:
            await self.client.units.issue(unit, self.account, amount - self.balance)
        elif amount < self.balance:
            other = (await self.client.accounts.open(unit)).id
            await self.client.payments.transfer(self.account, other, self.balance - amount)

    async def grant(self, ratio):
        unit, sponsor = self.worker.market.unit, self.worker.market.payee
        pool = (await self.client.accounts.open(unit, signer=sponsor)).id
        await self.client.units.issue(unit, pool, 1_000)
        terms = {"ratio": Decimal(ratio), "ends_in_s": 99_999, "signer": sponsor}
        await self.client.grants.make(pool, self.worker.payer.principal, 1_000, **terms)

    async def expired_holds(self, ratio, balance, payee=None, count=1):
        """Returns holds that have expired, after which the customer has only `balance`."""
        if ratio:
            await self.grant(ratio)
        holds = [await self.worker.reserve(payee=payee) for _ in range(count)]
        self.worker.pass_time(EXPIRED_S)
        await self.client.accounts.open(self.worker.market.unit)  # a block, which expires them
        await self.set_balance(balance)
        return holds

    async def late_call(self, ratio, balance, payee=None):
        (hold,) = await self.expired_holds(ratio, balance, payee)
        await hold.settle(USED)
        await self.worker.finish_tasks()
        return hold

    async def refusal(self, payee=None):
        with pytest.raises(ClaimOpen) as raised:
            await self.worker.reserve(payee=payee)
        return refusals.for_hold(raised.value).message

    async def problems(self):
        worker = self.worker
        worker.pass_time(6)
        own, lab = Provider("shop", worker.own, None), Provider("lab", worker.joined, None)
        providers = type("Providers", (list,), {"own": own})([own, lab])
        await self.client.units.load(worker.market.unit)
        settings = SimpleNamespace(unit="TOKEN", profile=None, key=Path("meter.key"), file=Path)
        check = ClaimCheck(self.client, worker.database, providers, worker.claims, settings)
        self.listed = [each async for each in check.problems()]
        return [each.kind.name for each in self.listed]
