"""The state of the ledger's nodes and its problems, as far as a client's key may read them."""

import asyncio
import re
import urllib.request
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPException
from typing import Final

from prometheus_client.parser import text_string_to_metric_families

from tallystick import AsyncClient, Client
from tallystick.errors import ConfigurationError, TallystickError
from tallystick.resources.proposals import Order
from tallystick_cli.support.operators.cluster_health import ClusterHealth, Probe, probe_all
from tallystick_gateway import limits
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.status import is_in_shop

_GAUGES: Final = {
    "tallystick_ca_seconds_left",
    "tallystick_certificate_seconds_left",
    "tallystick_disk_free_bytes",
    "tallystick_disk_low",
    "tallystick_last_backup_timestamp_seconds",
}
_FIGURE: Final = re.compile(r"(?<![Nn]ode )\b\d[\d,.]*%?( (s|min|h|days?)\b)?")
_LOOPBACK: Final = ("127.", "localhost:", "[::1]:")
_MAX_BACKUP_AGE_S: Final = 26 * 3_600  # as in `tallystick status`
_DEADLINE_S: Final = 3


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """What `tallystick status` shows.

    Attributes:
        probes: What each address responded.
        health: None if no node of this ledger responded.
        problems: What needs a person, in English.
        proposals: Those that wait for signatures; None if they could not be read.
        gauges: Those of each address in the setting `node_metrics`, without their prefix.
    """

    probes: list[Probe]
    health: ClusterHealth | None = None
    problems: tuple[str, ...] = ()
    proposals: list[Order] | None = None
    gauges: dict[str, dict[str, int]] = field(default_factory=dict)

    @property
    def backup_time_s(self) -> int | None:
        """When a backup was last reported: 0 if never, and None if the gauges do not say."""
        times_s = (each.get("last_backup_timestamp_seconds") for each in self.gauges.values())
        return max((each for each in times_s if each is not None), default=None)

    @property
    def leader(self) -> int:
        """The leader's Raft ID according to the node with the latest term, or 0."""
        statuses = [each.status for each in self.probes if each.status]
        return max(statuses, key=lambda each: each.term).leader_raft_id if statuses else 0


def read_nodes(client: Client, metrics: Sequence[str] = ()) -> ClusterStatus:
    gauges = _read_gauges(metrics)
    probes = [
        Probe(each.address, error=ConfigurationError("it serves a different ledger."))
        if each.status and each.status.ledger_id != client.ledger_id
        else each
        for each in probe_all(client, with_digest=False)
    ]
    if not any(each.status for each in probes):
        return ClusterStatus(probes, gauges=gauges)
    voters = None if client.genesis is None else client.node_history.newest.voters
    health, proposals = ClusterHealth(probes, voters), None
    if health.details:  # proposals need the same kind of key
        with suppress(TallystickError):
            proposals = client.orders(deadline_s=_DEADLINE_S)
    problems = tuple(health.problems(_MAX_BACKUP_AGE_S))
    return ClusterStatus(probes, health, problems, proposals, gauges)


def problems_of(found: ClusterStatus, now_s: int) -> list[Problem]:
    """Returns the problems of a ledger that somebody else than a shop runs."""
    if found.health is None:
        return [ProblemKind.LEDGER_UNREACHABLE.of()]
    reached = {each.status.raft_id for each in found.probes if each.status}
    prefixes = {x: f"Node {x} does not take part" for x in sorted(found.health.voters - reached)}
    absent = {x: y for x, y in prefixes.items() if any(z.startswith(y) for z in found.problems)}
    is_local = all(each.address.startswith(_LOOPBACK) for each in found.probes)
    kind = ProblemKind.LOCAL_NODE_ABSENT if is_local else ProblemKind.NODE_ABSENT
    problems = [kind.of(node=each) for each in absent]
    explained = (*absent.values(), "No status from") if absent else ()
    others = (each for each in found.problems if not each.startswith(explained))
    problems += (finding(ProblemKind.OPERATORS_FINDING, each) for each in others)
    if found.backup_time_s is not None and now_s - found.backup_time_s > _MAX_BACKUP_AGE_S:
        problems.append(ProblemKind.NO_RECENT_BACKUP.of())
    return problems


def finding(kind: ProblemKind, sentence: str) -> Problem:
    """Returns a sentence of `tallystick status` as a problem, whose ID ignores its figures."""
    return kind.of(reason=sentence, topic=_FIGURE.sub("", sentence))


async def node_problems(
    client: AsyncClient, database: AsyncDatabase, settings: Settings
) -> AsyncIterator[Problem]:
    """Yields the problems that outlast an election. A shop reports those of its nodes itself."""
    metrics = settings.console.node_metrics if settings.console else ()
    if await database.run(partial(is_in_shop, database.blocking)):
        return
    if not (metrics or (await client.status()).peers):
        return  # all that this key can see of a single node is whether it responds

    def read() -> dict[str, Problem]:
        with Client.from_profile(settings.profile, key=settings.file(settings.key)) as blocking:
            found = problems_of(read_nodes(blocking, metrics), client.now_ns() // 10**9)
        return {each.id: each for each in found}

    if first := await asyncio.to_thread(read):
        await asyncio.sleep(limits.NODE_RECHECK_S)
        for problem in (await asyncio.to_thread(read)).values():
            if problem.id in first:
                yield problem


def _read_gauges(addresses: Sequence[str]) -> dict[str, dict[str, int]]:
    """Returns each node's gauges without their prefix; none if it does not respond.

    These need an OPERATE or AUDIT key over gRPC, but no key over Prometheus.
    """
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    found: dict[str, dict[str, int]] = {address: {} for address in addresses}
    for address in addresses:
        with (
            suppress(OSError, ValueError, OverflowError, HTTPException),
            opener.open(f"http://{address}/metrics", timeout=_DEADLINE_S) as page,
        ):
            families = text_string_to_metric_families(page.read().decode())
            samples = [x for each in families if each.name in _GAUGES for x in each.samples]
            found[address] = {x.name.removeprefix("tallystick_"): int(x.value) for x in samples}
    return found
