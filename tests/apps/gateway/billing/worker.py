"""A worker's billing without its servers, on a fake ledger whose clock only the test moves.

The model `m` costs 2 minor units per input token, and 8 per output token.
"""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import cached_property
from types import SimpleNamespace

import pytest_asyncio
from tests.apps.gateway.conftest import HELLO
from tests.apps.gateway.prepared_database import copy_empty_database
from tests.client.conftest import populate
from tests.client.fake_node import FakeCluster, make_genesis

from tallystick import NameKind, Price, Reserve, Scope, Signer, SigningKey, X402Payment, parse_usage
from tallystick.resources.price_lists import NO_CARD
from tallystick_gateway import Route, limits
from tallystick_gateway.apis import CHAT
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.funds_wait_queue import WaitQueue
from tallystick_gateway.billing.hold_journal import Journal, RecordedUsage
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.billing.payer import Payee, Payer
from tallystick_gateway.billing.pricing import (
    QuoteSigner,
    RateCards,
    RoutePrices,
    pricing_from_card,
)
from tallystick_gateway.calls.funds import HoldSizer
from tallystick_gateway.calls.reserve import Reserver
from tallystick_gateway.calls.x402 import X402
from tallystick_gateway.customers.claims import Claims
from tallystick_gateway.hub.registry import Provider
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.routing.catalog import Model, Upstream
from tallystick_gateway.routing.health import UpstreamHealth
from tallystick_gateway.routing.plan import Caller, Plan
from tallystick_gateway.settings import JoinedLimits
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.database import Database
from tallystick_ledger.rules import NEWEST

S = 10**9
PER_TOKEN = {"input": 2, "output": 8}
NO_LAG = SimpleNamespace(has_lagged=False)


def used(text, *source):
    return RecordedUsage(parse_usage(text), *source)


class _LazyDatabase:
    def __init__(self, worker):
        self._worker = worker

    def __getattr__(self, name):
        return getattr(self._worker.database, name)


class Worker:
    """`own` and `joined` are payees. `uncharged` has the holds that were stored as such."""

    def __init__(self, market, joined_account, directory, monkeypatch, stack):
        self.market, self.client, self.directory = market, market.client, directory
        self.ledger, self._patch, self._stack = market.cluster.ledger, monkeypatch, stack
        self.payer = Payer(market.payer_account, market.payer.principal, market.payer)
        self.own = Payee(market.payee_account, market.payee)
        self.joined = Payee(joined_account, market.payee, is_own=False)
        self.amounts = AmountFormat(self.client, "TOKEN", 3)
        self.uncharged = []
        self.holds = self.new_holds()

    def new_holds(self, name="journal"):
        """Returns what a process has after its start, but before the recovery."""
        journal = Journal(self.directory / name)
        journal.compact()
        payees = {each.account: each for each in (self.own, self.joined)}
        # Most tests never use the database, which takes time to open.
        database = _LazyDatabase(self)
        self.claims = Claims(self.client, database, payees.get)
        holds = Holds(self.client, journal, WaitQueue(), self._store_uncharged, self.claims)
        self._stack.push_async_callback(holds.settlement.close)
        return holds

    async def _store_uncharged(self, hold, *_):
        self.uncharged.append(hold)

    @cached_property
    def database(self):
        copy_empty_database(self.directory)
        database = AsyncDatabase(
            Database(self.directory, now_ns=self.client.now_ns), is_shared=False
        )
        self._stack.callback(database.close)
        return database

    @property
    def journaled(self):
        return dict(Journal(self.directory / "journal").open_holds)

    @property
    def held(self):
        return self.ledger.state.accounts[self.payer.account].debits_pending

    async def earned(self):
        """Returns what `own` and `joined` have, once every hold has ended and left the journal."""
        await self.finish_tasks()
        assert (self.held, self.journaled) == (0, {})
        return tuple(self.ledger.state.accounts[x.account].balance for x in (self.own, self.joined))

    async def finish_tasks(self):
        async with asyncio.timeout(60):
            while tasks := [each for each in self.holds.settlement._tasks if not each.done()]:
                await asyncio.gather(*tasks)

    def pass_time(self, seconds):
        self.market.cluster.clock.advance_s(seconds)

    def before(self, owner, method, *steps):
        """Starts each next call of a method with a step: an error, a function, or None."""
        real, steps = getattr(type(owner), method), iter(steps)

        async def intercepted(*arguments, **options):
            if isinstance(step := next(steps, None), Exception):
                raise step
            if step and (pending := step()):
                await pending
            return await real(*arguments, **options)

        self._patch.setattr(type(owner), method, intercepted)

    async def publish(self, prices, **options):
        """Returns the pricing by a new card. `prices` are per token, with a route's names."""
        parts = [name.partition("_above_") for name in prices]
        wanted = [(NameKind.MODEL, "m"), *((NameKind.METER, x) for x, *_ in parts)]
        names = await self.client.names.ensure({*wanted}, signer=self.own.signer)
        model, *meters = (names[each] for each in wanted)
        lines = [
            Price(NO_CARD, model, meter, price * 10**6, above=int(above or 0), free=not price)
            for meter, (*_, above), price in zip(meters, parts, prices.values(), strict=True)
        ]
        options = {"length_meters": meters[:1], "signer": self.own.signer} | options
        made = await self.client.cards.publish(self.market.unit, lines, **options)
        self.pass_time(100)
        return pricing_from_card(await self.client.cards.read(made.id), "m", self.client.now_ns)

    async def quotes(self, *routes):
        await self.client.units.load(self.market.unit)
        await self.client.names.ensure({x for y in routes for x in y.names}, signer=self.own.signer)
        quotes = QuoteSigner(self.client, self.own.signer, self.market.unit, "TOKEN")
        await quotes.load(routes, frozenset())
        return quotes

    async def mandated(self, cap, **terms):
        seller, terms = self.own.signer.principal, {"expires_in_s": 86_400} | terms
        given = await self.client.mandates.give(self.payer.account, seller, cap, **terms)
        return replace(self.payer, signer=None, mandates=((seller, given.id),))

    async def with_spend_key(self):
        key = SigningKey(self.market.surroundings.random_bytes(32))
        await self.client.keys.add(key, Scope.SPEND)
        return replace(self.payer, signer=Signer(key, self.payer.principal))

    def reserve(self, amount=100, payer=None, payee=None, **options):
        parties = payer or self.payer, payee or self.own
        return self.holds.reserve(*parties, self.pricing, amount, **options)

    def payment(self, amount=100, payee=None, life_s=800, **terms):
        """Returns an x402 payment that was not submitted."""
        draft, ends_ns = self.client.draft(), self.client.now_ns() + life_s * S
        accounts = self.payer.account, (payee or self.own).account
        reserve = Reserve(*accounts, amount, ends_ns, terms=replace(self.pricing.terms, **terms))
        hold = draft.add_creating(reserve)
        signed = draft.seal().envelope, self.client.ledger_id, self.payer.principal
        return X402Payment(*signed, hold, reserve, draft.valid_until_ns, self.payer.spend_key)

    def x402(self, holds=None):
        holds = holds or self.holds
        return X402(self.client, self.market.unit, holds, holds.journal, self.database)

    async def upstream(self, route=None, payee=None, **changes):
        route = Route(upstream="http://127.0.0.1:1/v1", **{"max_output": 100} | (route or {}))
        payee, prices = payee or self.own, RoutePrices.of("m", route.prices)
        if not payee.is_own:
            route = route.with_limits(JoinedLimits(5_000), {})
        cards = RateCards(self.client, payee.signer.principal, self.market.unit)
        provider = Provider("lab", payee, cards, prices and await self.quotes(prices))
        made = Upstream("m", route, provider, None, prices, UpstreamHealth(), None)
        return replace(made, **changes)

    def plan(self, *upstreams, caller=None, **fields):
        catalog = SimpleNamespace(models={"m": Model(upstreams=upstreams)})
        caller = caller or Caller("ann", self.payer.principal, self.payer)
        given = {"model": "m", "messages": HELLO} | fields
        return Plan(catalog, CHAT, given, {}, caller, self.amounts.read)

    def call(self, plan, x402=None):
        funds = HoldSizer(self.client, self.holds, self.holds, self.amounts)
        return Reserver(funds, x402, None, NO_LAG, Metrics()).reserve(plan)


@pytest_asyncio.fixture
async def worker(request, tmp_path, monkeypatch, long_deadlines):  # noqa: ARG001
    """Its ledger has the newest rules, unless the test's module sets `RULES_VERSION`."""
    genesis = make_genesis(1, rules_version=getattr(request.module, "RULES_VERSION", NEWEST))
    for name in ("FIRST_PAUSE_S", "LONGEST_PAUSE_S", "PROBE_EVERY_S"):
        monkeypatch.setattr(limits, name, 0.001)
    async with FakeCluster(1, genesis=genesis) as cluster, AsyncExitStack() as stack:
        market = await populate(cluster)
        stack.push_async_callback(market.client.close)
        account = await market.client.accounts.open(market.unit, signer=market.payee)
        made = Worker(market, account.id, tmp_path, monkeypatch, stack)
        made.pricing = await made.publish(PER_TOKEN)
        yield made
