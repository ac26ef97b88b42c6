"""What only running workers know, published for the console: offers, health and uncharged calls.

It is stored in leases, which expire and do not change the database's revision. The readers block,
combine all workers and replicas, and can raise `DatabaseUnavailable`. Accounts and holds are in
hexadecimal, amounts in minor units, and times in seconds since 1970.
"""

import asyncio
import json
import socket
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from sqlalchemy import select

from tallystick import TallystickError
from tallystick_gateway import limits
from tallystick_gateway.api_keys import hash_of
from tallystick_gateway.calls.service import Service
from tallystick_gateway.calls.x402 import ANONYMOUS
from tallystick_gateway.errors import log_bug
from tallystick_gateway.http import status
from tallystick_gateway.routing.catalog import Upstream
from tallystick_gateway.routing.plan import Caller
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import LEASES
from tallystick_gateway.upstreams.client import Upstreams

_OFFERS: Final = "status offers"
_SERVERS: Final = "status servers"
_WORKER: Final = "status worker "
_UNCHARGED: Final = "status uncharged "
_REMOVED: Final = "status removed "
_PROBLEMS: Final = "status problems"
_REMOVAL_LIFE_S: Final = 86_400  # long enough for somebody to see the alert
_PROBLEMS_LIFE_S: Final = 120  # four rounds of checks


@dataclass(frozen=True, slots=True)
class Offer:
    """A model at one provider. `prices` are list prices per million, by the meter's label."""

    model: str
    provider: str
    account: str
    region: str | None
    context_length: int | None
    max_output: int
    prices: dict[str, int] | None


@dataclass(frozen=True, slots=True)
class UpstreamStatus:
    """One server of one provider. `is_up` is by the probe, and the rest by real calls.

    `latency_s` is the mean time to the first token; 0 until one was measured.
    """

    provider: str
    account: str
    url: str
    models: tuple[str, ...]
    is_up: bool
    is_unhealthy: bool
    latency_s: float
    running: int


@dataclass(frozen=True, slots=True)
class WorkerStatus:
    """A worker. `ending` counts the holds whose capture or release the ledger has not confirmed."""

    name: str
    seen_at: int
    is_ledger_unreachable: bool
    is_journal_full: bool
    ending: int


@dataclass(frozen=True, slots=True)
class Uncharged:
    """A call that was served but not charged. `account` is its provider's."""

    time: int
    hold: str
    account: str
    amount: int | None
    model: str | None
    reason: str


def read_offers(database: Database) -> list[Offer]:
    """Returns the offers of the providers that sell, each model's cheapest first."""
    return [Offer(*each) for _, offers in _read(database, _OFFERS) for each in offers]


def read_upstreams(database: Database) -> list[UpstreamStatus]:
    workers, found = [each["health"] for _, each in _read(database, _WORKER)], []
    for _, servers in _read(database, _SERVERS):
        for provider, account, url, models, is_up in servers:
            seen = [each[key] for each in workers if (key := f"{account} {url}") in each]
            unhealthy, latencies_s, measured, running = map(sum, zip([0] * 4, *seen, strict=True))
            health = bool(unhealthy), latencies_s / max(1, measured), running
            found.append(UpstreamStatus(provider, account, url, tuple(models), is_up, *health))
    return found


def read_attempts(database: Database) -> dict[str, dict[str, int]]:
    """Returns the calls since the workers started, by provider and outcome: `served`, `refused` or
    `failed`.
    """
    found: dict[str, dict[str, int]] = {}
    for _, worker in _read(database, _WORKER):
        for provider, outcome, count in worker["attempts"]:
            found.setdefault(provider, Counter())[outcome] += count
    return {provider: dict(counts) for provider, counts in found.items()}


def read_workers(database: Database) -> list[WorkerStatus]:
    """Returns the workers that have reported recently, by name."""
    found = [WorkerStatus(seen_at=at, **each["status"]) for at, each in _read(database, _WORKER)]
    return sorted(found, key=lambda each: each.name)


def read_uncharged(database: Database) -> list[Uncharged]:
    """Returns the most recent uncharged calls, newest first."""
    found = [Uncharged(*each) for _, each in _read(database, _UNCHARGED)]
    return sorted(found, key=lambda each: -each.time)


def read_problems(database: Database) -> list[str] | None:
    """Returns what needs a person, in English, or None if no gateway has checked recently."""
    reports = [each for _, each in _read(database, _PROBLEMS)]
    return [*dict.fromkeys(x for each in reports for x in each)] if reports else None


def write_problems(database: Database, problems: list[str]) -> None:
    replica = hash_of(f"{socket.gethostname()} {database.directory.resolve()}")
    _write(database, {f"{_PROBLEMS} {replica}": problems}, _PROBLEMS_LIFE_S)


def read_removals(database: Database) -> dict[str, str]:
    """Returns why the hub has recently removed providers, by their names."""
    return dict(each for _, each in _read(database, _REMOVED))


def write_removal(database: Database, name: str, reason: str) -> None:
    _write(database, {_REMOVED + name: (name, reason)}, _REMOVAL_LIFE_S)


def _read(database: Database, prefix: str) -> list[tuple[int, Any]]:
    """Returns the time and the content of each lease whose name starts with `prefix`."""
    query = select(LEASES.c["count"], LEASES.c.value).where(
        LEASES.c.name.startswith(prefix), LEASES.c.expires_at > int(time.time())
    )
    with database.connect() as connection:
        return [(at, json.loads(value)) for at, value in connection.execute(query)]


def _write(database: Database, contents: Mapping[str, object], life_s: int) -> None:
    now, insert = int(time.time()), database.insert(LEASES)
    new = {name: insert.excluded[name] for name in ("value", "count", "expires_at")}
    rows = [
        {"name": name, "value": json.dumps(content), "count": now, "expires_at": now + life_s}
        for name, content in contents.items()
    ]
    with database.connect() as connection:
        connection.execute(insert.on_conflict_do_update(index_elements=["name"], set_=new), rows)


def _write_uncharged(database: Database, calls: Mapping[str, object]) -> None:
    _write(database, calls, limits.UNCHARGED_LIFE_S)
    names = select(LEASES.c.name).where(LEASES.c.name.startswith(_UNCHARGED))
    oldest = names.order_by(LEASES.c.expires_at.desc()).offset(limits.MAX_UNCHARGED)
    with database.connect() as connection:
        connection.execute(LEASES.delete().where(LEASES.c.name.in_(oldest)))


class Publisher:
    """Publishes one worker's status. Worker 0 also publishes the offers, and probes the servers."""

    def __init__(self, service: Service, upstreams: Upstreams, index: int) -> None:
        self._service = service
        self._upstreams = upstreams
        self._index = index
        self._database = service.state.keys.database
        self._name = f"{socket.gethostname()} #{index}"
        # Replicas can share a host.
        self._lease = _WORKER + hash_of(f"{self._name} {service.settings.directory.resolve()}")
        self._published: dict[str, tuple[object, float]] = {}  # with when to renew it
        self._catalog: object = None
        self._refresh_at = 0.0

    async def run(self) -> None:
        jobs = [self._publish_worker, self._publish_uncharged]
        jobs += [self._publish_catalog] if self._index == 0 else []
        await asyncio.gather(*map(self._repeat, jobs))

    async def close(self) -> None:
        """Publishes the last uncharged calls, and removes this worker from the list."""
        with suppress(TallystickError):
            await self._publish_uncharged()
            await self._service.state.unclaim(self._lease)

    async def _repeat(self, job: Callable[[], Awaitable[None]]) -> None:
        while True:
            try:
                await job()
            except TallystickError:
                self._published.clear()  # the poll reports an outage, which may lose leases
            except Exception as error:  # noqa: BLE001 - the next round must still come
                log_bug(error)
            await asyncio.sleep(limits.STATUS_EVERY_S)

    async def _publish(self, name: str, content: object, life_s: int) -> None:
        """Writes a lease if it has changed, or a quarter of its life has passed."""
        before, renew_at = self._published.get(name, (None, 0.0))
        if content != before or time.monotonic() > renew_at:
            await self._service.state.run(partial(_write, self._database, {name: content}, life_s))
            self._published[name] = content, time.monotonic() + life_s / 4

    async def _publish_worker(self) -> None:
        holds, health = self._service.holds, dict[str, list[float]]()
        for each in self._service.catalog.upstreams:
            if not (own := each.health).is_idle:
                key = f"{_account(each)} {each.route.upstream}"
                more = own.is_unhealthy, own.latency_s, bool(own.latency_s), own.running
                health[key] = [*map(sum, zip(health.get(key, [0] * 4), more, strict=True))]
        attempts = [
            (sample.labels["provider"], sample.labels["outcome"], int(sample.value))
            for family in self._service.metrics.attempts.collect()
            for sample in family.samples
            if sample.name.endswith("_total")
        ]
        state = {
            "name": self._name,
            "is_ledger_unreachable": holds.is_unreachable,
            "is_journal_full": holds.journal.is_full,
            "ending": holds.ending,
        }
        content = {"status": state, "health": health, "attempts": attempts}
        await self._publish(self._lease, content, limits.WORKER_STATUS_LIFE_S)

    async def _publish_uncharged(self) -> None:
        pending, own = self._service.holds.unreported, self._service.catalog.own.payee.account.hex()
        if calls := [*pending]:
            contents = {
                _UNCHARGED + hold: (at, hold, x.account or own, x.cost, x.model, reason)
                for at, hold, x, reason in calls
            }
            await self._service.state.run(partial(_write_uncharged, self._database, contents))
            while pending and _UNCHARGED + pending[0][1] in contents:
                pending.popleft()

    async def _publish_catalog(self) -> None:
        service, catalog = self._service, self._service.catalog
        version = catalog.models, [each.is_selling for each in catalog.providers.values()]
        if version == self._catalog and time.monotonic() < self._refresh_at:
            return
        models = await status.models(service, self._upstreams, Caller("", ANONYMOUS), "")
        offers = [_offer(each) for found in models.values() for each in found]
        await self._publish(_OFFERS, offers, limits.CATALOG_STATUS_LIFE_S)
        upstreams, served = [*catalog.upstreams], dict[tuple[str, str, str], list[str]]()
        probed = await self._upstreams.check(each.route for each in upstreams)
        for each in upstreams:
            server = each.provider.name, _account(each), each.route.upstream
            served.setdefault(server, []).append(each.model)
        servers = [(*server, names, probed[server[2]].is_up) for server, names in served.items()]
        await self._publish(_SERVERS, servers, limits.CATALOG_STATUS_LIFE_S)
        self._catalog, self._refresh_at = version, time.monotonic() + limits.CATALOG_REFRESH_S


def _account(upstream: Upstream) -> str:
    return upstream.provider.payee.account.hex()


def _offer(offer: status.Offer) -> tuple[object, ...]:
    """Returns the fields of an `Offer`."""
    upstream = offer.upstream
    prices = {meter.label: price for meter, price in (offer.prices or {}).items()} or None
    seller = upstream.provider.name, _account(upstream), upstream.region
    return upstream.model, *seller, offer.context_length, upstream.route.max_output, prices
