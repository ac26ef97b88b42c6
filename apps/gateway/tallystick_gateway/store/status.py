"""What only running workers know, published for the console and for `gateway status`.

The rows expire, and do not change the database's revision. All functions block, and the readers
combine all workers and replicas. Accounts are in hexadecimal, amounts in minor units, and times in
seconds since 1970.
"""

import socket
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, Self

from sqlalchemy import ColumnElement, Row, Table, select

from tallystick_gateway import limits
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.settings import Route
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.directory import replica_id
from tallystick_gateway.store.schema import (
    FINDING_PREFIX,
    OFFERS,
    PROBLEMS,
    REMOVALS,
    RUNNING_ROUTES,
    SERVERS,
    WORKERS,
)

SHOP_REPORTER: Final = "shop"
_REMOVAL_LIFE_S: Final = 86_400  # long enough for somebody to see the alert
_PROBLEMS_LIFE_S: Final = 120  # four rounds of checks
_IS_FINDING: Final = PROBLEMS.c.replica.startswith(FINDING_PREFIX)
Fields = Mapping[str, object]  # of one row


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
    """One server of one provider. `is_up` if it lists its models or serves calls.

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
class RecountStatus:
    """What a hub has checked of one provider's model, since its workers started.

    `ratio` is the reported over the fair cost of the checked tokens; None after too few checks.
    """

    provider: str
    model: str
    ratio: float | None
    is_inflated: bool
    revenue: int
    checked_revenue: int

    @property
    def checked_percent(self) -> int:
        return 100 * self.checked_revenue // max(1, self.revenue)


@dataclass(frozen=True, slots=True)
class WorkerStatus:
    """A worker. `ending` counts the holds whose capture or release the ledger has not confirmed."""

    name: str
    seen_at: int
    is_ledger_unreachable: bool
    is_journal_full: bool
    ending: int


@dataclass(frozen=True, slots=True)
class RouteStatus:
    """What a worker runs of a route, and the `error` that keeps it from running what was saved.

    `prices` are written as in the settings. `servers` has each server's prices, by its address.
    """

    is_selling: bool
    servers: dict[str, dict[str, str] | None]
    prices: dict[str, str] | None
    error: str = ""

    @classmethod
    def of(cls, running: Route | None, error: str = "") -> Self:
        if running is None or running.paused:
            return cls(is_selling=False, servers={}, prices=None, error=error)
        upstreams = running, *running.upstreams
        servers = {each.upstream: each.prices for each in upstreams if each.upstream}
        return cls(is_selling=True, servers=servers, prices=running.prices, error=error)


def read_routes(database: Database) -> list[dict[str, RouteStatus]]:
    """Returns the routes of each worker, by model."""
    return [
        {model: RouteStatus(**fields) for model, fields in worker.routes.items()}
        for worker in _read(database, RUNNING_ROUTES)
    ]


def read_offers(database: Database) -> list[Offer]:
    """Returns the offers of the providers that sell, each model's cheapest first."""
    return [
        Offer(x.model, x.provider, x.account, x.region, x.context_length, x.max_output, x.prices)
        for x in _read(database, OFFERS)
    ]


def read_upstreams(database: Database) -> list[UpstreamStatus]:
    workers, found = [each.health for each in _read(database, WORKERS)], []
    for x in _read(database, SERVERS):
        seen = [each[key] for each in workers if (key := f"{x.account} {x.url}") in each]
        unhealthy, latencies_s, measured, running = map(sum, zip([0] * 4, *seen, strict=True))
        health = bool(unhealthy), latencies_s / max(1, measured), running
        found.append(
            UpstreamStatus(x.provider, x.account, x.url, tuple(x.models), x.is_up, *health)
        )
    return found


def read_attempts(database: Database) -> dict[str, dict[str, int]]:
    """Returns the calls since the workers started, by provider and outcome: `served`, `refused` or
    `failed`.
    """
    found: dict[str, dict[str, int]] = {}
    for worker in _read(database, WORKERS):
        for provider, outcome, count in worker.attempts:
            found.setdefault(provider, Counter())[outcome] += count
    return {provider: dict(counts) for provider, counts in found.items()}


def read_recounts(database: Database) -> list[RecountStatus]:
    """Returns the workers' total revenue and highest ratio, by provider and model."""
    found: dict[tuple[str, str], list[RecountStatus]] = {}
    for worker in _read(database, WORKERS):
        for fields in worker.count_ratios:
            if isinstance(fields, dict):  # the last row of a 0.5.0 worker has lists
                each = RecountStatus(**fields)
                found.setdefault((each.provider, each.model), []).append(each)
    return [
        RecountStatus(
            provider,
            model,
            ratio=max((x.ratio for x in reports if x.ratio), default=None),
            is_inflated=any(x.is_inflated for x in reports),
            revenue=sum(x.revenue for x in reports),
            checked_revenue=sum(x.checked_revenue for x in reports),
        )
        for (provider, model), reports in sorted(found.items())
    ]


def read_workers(database: Database) -> list[WorkerStatus]:
    """Returns the workers that have reported recently, by name."""
    return [
        WorkerStatus(x.name, x.seen_at, x.is_ledger_unreachable, x.is_journal_full, x.ending)
        for x in sorted(_read(database, WORKERS), key=lambda each: each.name)
    ]


def read_problems(database: Database) -> list[Problem] | None:
    """Returns what the checks have found, or None if no gateway has checked recently."""
    reports = _read(database, PROBLEMS, ~_IS_FINDING)
    found = {each.id: each for report in reports for each in _decode(report)}
    return [*found.values()] if reports else None


def is_in_shop(database: Database) -> bool:
    """Whether a shop runs this gateway, and so reports on the ledger's nodes and its backup."""
    return bool(_read(database, PROBLEMS, PROBLEMS.c.replica.endswith(SHOP_REPORTER)))


def read_findings(database: Database) -> dict[str, Problem]:
    """Returns the problems that calls have shown, by their keys."""
    rows = _read(database, PROBLEMS, _IS_FINDING)
    return {row.replica.removeprefix(FINDING_PREFIX): x for row in rows for x in _decode(row)}


def read_removals(database: Database) -> dict[str, tuple[str, int]]:
    """Returns why and when the hub has recently removed providers, by their names."""
    rows = _read(database, REMOVALS)
    return {each.provider: (each.reason, each.expires_at - _REMOVAL_LIFE_S) for each in rows}


def write_offers(database: Database, offers: Sequence[Fields]) -> None:
    _replace(database, OFFERS, offers)


def write_servers(database: Database, servers: Sequence[Fields]) -> None:
    _replace(database, SERVERS, servers)


def write_worker(database: Database, index: int, fields: Fields) -> None:
    name = f"{socket.gethostname()} #{index}"
    row = {
        "id": _worker_id(database, index),
        "name": name,
        "seen_at": database.now_s(),
    }
    _write(database, WORKERS, {**row, **fields}, limits.WORKER_STATUS_LIFE_S)


def write_routes(database: Database, index: int, routes: Mapping[str, RouteStatus]) -> None:
    row = {
        "id": _worker_id(database, index),
        "routes": {model: asdict(each) for model, each in routes.items()},
    }
    _write(database, RUNNING_ROUTES, row, limits.WORKER_STATUS_LIFE_S)


def delete_worker(database: Database, index: int) -> None:
    with database.connect() as connection:
        for table in (WORKERS, RUNNING_ROUTES):
            connection.execute(table.delete().where(table.c.id == _worker_id(database, index)))


def write_problems(database: Database, problems: Sequence[Problem], reporter: str = "") -> None:
    """Replaces the problems of this replica, or those of another `reporter` beside it."""
    row = {"replica": replica_id(database.directory) + reporter, "problems": _encode(problems)}
    _write(database, PROBLEMS, row, _PROBLEMS_LIFE_S)


def write_finding(database: Database, key: str, problem: Problem | None) -> None:
    """Stores a finding. None ends it."""
    row = {"replica": FINDING_PREFIX + key, "problems": _encode([problem] if problem else [])}
    _write(database, PROBLEMS, row, limits.FINDING_LIFE_S if problem else 0)


def write_removal(database: Database, name: str, reason: str) -> None:
    _write(database, REMOVALS, {"provider": name, "reason": reason}, _REMOVAL_LIFE_S)


def _encode(problems: Sequence[Problem]) -> list[Fields]:
    return [{"kind": each.kind.name, "values": each.values} for each in problems]


def _decode(report: Row[Any]) -> list[Problem]:
    return [
        Problem(ProblemKind[each["kind"]], each["values"])
        for each in report.problems
        # Just after an upgrade, a report can still be that of another release.
        if isinstance(each, dict) and each["kind"] in ProblemKind.__members__
    ]


def _worker_id(database: Database, index: int) -> str:
    return f"{replica_id(database.directory)} {index}"


def _read(database: Database, table: Table, *conditions: ColumnElement[bool]) -> Sequence[Row[Any]]:
    query = select(table).where(table.c.expires_at > database.now_s(), *conditions)
    with database.connect() as connection:
        return connection.execute(query.order_by(*table.primary_key)).all()


def _write(database: Database, table: Table, row: Fields, life_s: int) -> None:
    with database.connect() as connection:
        connection.execute(database.upsert(table), {**row, "expires_at": database.now_s() + life_s})


def _replace(database: Database, table: Table, rows: Sequence[Fields]) -> None:
    """Replaces a list. Replicas lock its rows in the same order, so they cannot deadlock."""
    expires_at = database.now_s() + limits.CATALOG_STATUS_LIFE_S
    numbered = [{**x, "position": i, "expires_at": expires_at} for i, x in enumerate(rows)]
    with database.connect() as connection:
        if numbered:
            connection.execute(database.upsert(table), numbered)
        connection.execute(table.delete().where(table.c.position >= len(rows)))
