"""What only running workers know, published for the console: offers, health and uncharged calls.

It is stored in leases, which expire and do not change the database's revision. The readers block,
combine all workers and replicas, and can raise `DatabaseUnavailable`. Accounts and holds are in
hexadecimal, amounts in minor units, and times in seconds since 1970.
"""

import json
import socket
import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import select

from tallystick_gateway import limits
from tallystick_gateway.api_keys import hash_of
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import LEASES

OFFERS: Final = "status offers"
SERVERS: Final = "status servers"
WORKER: Final = "status worker "
UNCHARGED: Final = "status uncharged "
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
    return [Offer(*each) for _, offers in _read(database, OFFERS) for each in offers]


def read_upstreams(database: Database) -> list[UpstreamStatus]:
    workers, found = [each["health"] for _, each in _read(database, WORKER)], []
    for _, servers in _read(database, SERVERS):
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
    for _, worker in _read(database, WORKER):
        for provider, outcome, count in worker["attempts"]:
            found.setdefault(provider, Counter())[outcome] += count
    return {provider: dict(counts) for provider, counts in found.items()}


def read_workers(database: Database) -> list[WorkerStatus]:
    """Returns the workers that have reported recently, by name."""
    found = [WorkerStatus(seen_at=at, **each["status"]) for at, each in _read(database, WORKER)]
    return sorted(found, key=lambda each: each.name)


def read_uncharged(database: Database) -> list[Uncharged]:
    """Returns the most recent uncharged calls, newest first."""
    found = [Uncharged(*each) for _, each in _read(database, UNCHARGED)]
    return sorted(found, key=lambda each: -each.time)


def read_problems(database: Database) -> list[str] | None:
    """Returns what needs a person, in English, or None if no gateway has checked recently."""
    reports = [each for _, each in _read(database, _PROBLEMS)]
    return [*dict.fromkeys(x for each in reports for x in each)] if reports else None


def write_problems(database: Database, problems: list[str]) -> None:
    replica = hash_of(f"{socket.gethostname()} {database.directory.resolve()}")
    write(database, {f"{_PROBLEMS} {replica}": problems}, _PROBLEMS_LIFE_S)


def read_removals(database: Database) -> dict[str, str]:
    """Returns why the hub has recently removed providers, by their names."""
    return dict(each for _, each in _read(database, _REMOVED))


def write_removal(database: Database, name: str, reason: str) -> None:
    write(database, {_REMOVED + name: (name, reason)}, _REMOVAL_LIFE_S)


def _read(database: Database, prefix: str) -> list[tuple[int, Any]]:
    """Returns the time and the content of each lease whose name starts with `prefix`."""
    query = select(LEASES.c["count"], LEASES.c.value).where(
        LEASES.c.name.startswith(prefix), LEASES.c.expires_at > int(time.time())
    )
    with database.connect() as connection:
        return [(at, json.loads(value)) for at, value in connection.execute(query)]


def write(database: Database, contents: Mapping[str, object], life_s: int) -> None:
    now, insert = int(time.time()), database.insert(LEASES)
    new = {name: insert.excluded[name] for name in ("value", "count", "expires_at")}
    rows = [
        {"name": name, "value": json.dumps(content), "count": now, "expires_at": now + life_s}
        for name, content in contents.items()
    ]
    with database.connect() as connection:
        connection.execute(insert.on_conflict_do_update(index_elements=["name"], set_=new), rows)


def write_uncharged(database: Database, calls: Mapping[str, object]) -> None:
    write(database, calls, limits.UNCHARGED_LIFE_S)
    names = select(LEASES.c.name).where(LEASES.c.name.startswith(UNCHARGED))
    oldest = names.order_by(LEASES.c.expires_at.desc()).offset(limits.MAX_UNCHARGED)
    with database.connect() as connection:
        connection.execute(LEASES.delete().where(LEASES.c.name.in_(oldest)))
