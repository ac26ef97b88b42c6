"""Fills the ledger of `tallystick dev --sample-traffic` with a month of paid calls.

Token counts come from the bundled Azure trace, and are priced, held and charged by the gateway's
own code. Everything else is made up. See `tallystick_cluster.dev.sample_clock`, which runs this.
"""

import asyncio
import mmap
import random
import sys
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Final

from tallystick import (
    AccountId,
    AsyncClient,
    Client,
    ConfigurationError,
    CorrectionReason,
    Meter,
    Signer,
    TallystickError,
    Usage,
)
from tallystick.marketplace import TREASURY
from tallystick.texts.address_book import AccountEntry, load_book
from tallystick_admin.errors import ClusterError
from tallystick_cluster.dev import demo_gateway, directory
from tallystick_cluster.dev.directory import CUSTOMER, UNIT, USD, DevMarket
from tallystick_cluster.interrupts import interrupt_on_signals, run_interruptible
from tallystick_cluster.layout import CLUSTER_FILE, HOST
from tallystick_demo.data import load_usage
from tallystick_gateway import ApiKeys, Payer, Settings, issue_api_key
from tallystick_gateway.api_keys import hash_of
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.funds_wait_queue import WaitQueue
from tallystick_gateway.billing.hold import Charge
from tallystick_gateway.billing.hold_journal import Journal, RecordedUsage
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.customers.claims import Claims
from tallystick_gateway.hub.registry import ProviderRegistry
from tallystick_gateway.routing.catalog import Catalog, Upstream
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.providers import ProviderStore

_CALLS: Final = 2_000
_DAYS: Final = 30
_STEPS_PER_DAY: Final = 4  # the clock jumps from one batch of calls to the next
_STEPS: Final = _DAYS * _STEPS_PER_DAY
_STEP_NS: Final = 86_400 * 10**9 // _STEPS_PER_DAY
_NAMES: Final = "alder birch cedar elm fir hazel larch maple oak pine rowan"
_CUSTOMERS: Final = tuple(f"sample-{name}" for name in _NAMES.split())
_RUNNING_LOW: Final = _CUSTOMERS[1::4]
_CHILD_KEYS: Final = ("Support bot", "Nightly reports")
_SPARE_TOKENS: Final = 256  # of output, in each hold
_CENT: Final = USD // 100


@dataclass(frozen=True, slots=True)
class _SampleCall:
    step: int
    key: str
    upstream: Upstream
    usage: Usage


class _TrafficGenerator:
    def __init__(self, place: DevMarket, client: AsyncClient, clock: Path) -> None:
        self._place = place
        self._client = client
        self._payers: dict[str, Payer] = {}
        journal = Journal(clock.with_name("journal"))
        journal.compact()
        self._database = database = AsyncDatabase(Database(place.gateway), is_shared=False)
        # No sample call is interrupted, so there is no claim to any provider.
        claims = Claims(client, database, lambda _: None)
        self._holds = Holds(client, journal, WaitQueue(), _ignore, claims)

    async def write(self, settings: Settings, behind_ns: memoryview) -> None:
        client, keys = self._client, ApiKeys(self._place.gateway)
        providers = await ProviderRegistry.open(client, settings)
        catalog = Catalog(providers, settings, AmountFormat(client, UNIT))
        await catalog.load(settings, ProviderStore(keys.database).all())
        self._payers = await asyncio.to_thread(_add_customers, self._place, keys)
        calls = _plan([*self._payers], [*catalog.upstreams])
        await asyncio.gather(*(self._fund(name, calls) for name in _CUSTOMERS))
        for step in range(_STEPS):
            behind_ns[0] = min(behind_ns[0], (_STEPS - 1 - step) * _STEP_NS)
            batch = [each for each in calls if each.step == step]
            charges = await asyncio.gather(*map(self._charge, batch))
            days_left, rest = divmod(_STEPS - step, _STEPS_PER_DAY)
            if batch and not rest and days_left in {1, 4, 6}:
                call, charge = max(zip(batch, charges, strict=True), key=lambda x: x[1].amount)
                await self._correct(call, charge, is_refund=days_left == 6)
        await self._holds.settlement.close()
        self._database.close()

    async def _fund(self, name: str, calls: list[_SampleCall]) -> None:
        """Issues a little more than a customer will spend, or several times as much."""
        cost = sum(self._pricing_for_call(x).bill(x.usage, 0)[0] for x in calls if x.key == name)
        amount = (
            (cost // _CENT + 3) * _CENT if name in _RUNNING_LOW else (cost // USD + 2) * 5 * USD
        )
        account, treasury = self._payers[name].account, self._place.owner(TREASURY)
        await self._client.units.issue(UNIT, account, amount, signer=treasury)

    def _pricing_for_call(self, call: _SampleCall) -> Pricing:
        quotes, prices = call.upstream.provider.quotes, call.upstream.prices
        if quotes is None or prices is None:
            raise ConfigurationError(f"The model {call.upstream.model} has no prices.")
        return quotes.pricing(prices, self._payers[call.key].principal)

    async def _charge(self, call: _SampleCall) -> Charge:
        pricing, payee = self._pricing_for_call(call), call.upstream.provider.payee
        most = pricing.bill(call.usage + Usage({Meter.OUTPUT: _SPARE_TOKENS}), 0)[0]
        hold = await self._holds.reserve(self._payers[call.key], payee, pricing, most)
        return await hold.settle(RecordedUsage(call.usage))

    async def _correct(self, call: _SampleCall, charge: Charge, *, is_refund: bool) -> None:
        if charge.receipt is not None:
            cited = charge.receipt.sequence, charge.amount, CorrectionReason.SERVICE
            if is_refund:
                await self._client.payments.refund(
                    *cited,
                    payer=self._payers[call.key].account,
                    signer=call.upstream.provider.payee.signer,
                )
            else:
                await self._client.disputes.open(*cited, signer=self._payers[call.key].signer)


def _add_customers(place: DevMarket, keys: ApiKeys) -> dict[str, Payer]:
    """Returns the payers of all API keys that make calls, the busiest first."""
    secrets = {}
    with place.client() as client:
        for name in _CUSTOMERS:
            owner, account = _open_account(place, client, name)
            secrets[name] = issue_api_key(
                client, place.gateway, name, account, owner=owner, daily_limit=5 * USD
            )
        sponsor, pool = _open_account(place, client, "sample-sponsor")
        client.units.issue(UNIT, pool, 5 * USD, signer=place.owner(TREASURY))
        grantee = place.owner(CUSTOMER).principal
        client.grants.make(
            pool, grantee, 5 * USD, ratio=Decimal("0.2"), ends_in_s=90 * 86_400, signer=sponsor
        )
    if parent := keys.find_by_hash(hash_of(place.api_key)):
        own = {label: keys.make_child(parent[0], label) for label in _CHILD_KEYS}
        first, *others = secrets.items()
        secrets = dict([first, (CUSTOMER, place.api_key), *others[:2], *own.items(), *others[2:]])
    return {name: found[1] for name, x in secrets.items() if (found := keys.payer(x))}


def _open_account(place: DevMarket, client: Client, name: str) -> tuple[Signer, AccountId]:
    owner = place.register(client, name)
    account, book = client.accounts.open(UNIT, signer=owner).id, load_book(place.directory)
    book.accounts[f"{name}.{UNIT}"] = AccountEntry(account, UNIT)
    book.save()
    return owner, account


def _plan(keys: list[str], upstreams: list[Upstream]) -> list[_SampleCall]:
    """Spreads the trace over a month of growing demand, with two quiet days each week."""
    draw = random.Random(0).choices  # noqa: S311 - sample data
    days = [step // _STEPS_PER_DAY for step in range(_STEPS)]
    steps = draw(
        range(_STEPS), [(20 + day) * (1 if day % 7 in {3, 4} else 2) for day in days], k=_CALLS
    )
    callers = draw(keys, [1 / (2 + rank) for rank in range(len(keys))], k=_CALLS)
    servers = draw(
        upstreams,
        [1 / (1 + rank // 2) / (1 + 2 * (rank % 2)) for rank in range(len(upstreams))],
        k=_CALLS,
    )
    usages = (
        Usage({Meter.INPUT: each.context_tokens, Meter.OUTPUT: each.generated_tokens})
        for each in load_usage(_CALLS)
    )
    return [*map(_SampleCall, steps, callers, servers, usages)]


async def _ignore(*_: object) -> None:
    """Sample calls that could not be charged are not stored."""


def main(where: Path, clock: Path) -> None:
    with clock.open("r+b") as file:
        behind_ns = memoryview(mmap.mmap(file.fileno(), 8)).cast("q")
    behind_ns[0] = 0 if (where / CLUSTER_FILE).exists() else _STEPS * _STEP_NS

    async def write() -> None:
        async with AsyncClient.from_profile(where, key=settings.file(settings.key)) as client:
            await _TrafficGenerator(place, client, clock).write(settings, behind_ns)

    with interrupt_on_signals(), directory.running_ledger(where) as place:
        place.save_state(has_sample_traffic=True)
        servers, prices = demo_gateway.ModelServerOptions(), demo_gateway.SAMPLE_PRICES
        settings, _ = demo_gateway.set_up_gateway(
            place, servers, prices, f"{HOST}:0", has_second=True
        )
        # The clock jumps too fast for a rate card's notice.
        settings = settings.model_copy(update={"publish_prices": None})
        run_interruptible(write())


if __name__ == "__main__":
    try:
        main(*map(Path, sys.argv[1:]))
    except (TallystickError, ClusterError, OSError, KeyboardInterrupt) as error:
        sys.exit(str(error))
