"""The state of the ledger's nodes, as far as a client's key may read it."""

import urllib.request
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPException
from typing import Final

from prometheus_client.parser import text_string_to_metric_families

from tallystick import Client
from tallystick.errors import ConfigurationError, TallystickError
from tallystick.resources.proposals import Order
from tallystick_cli.support.operators.cluster_health import ClusterHealth, Probe, probe_all
from tallystick_console import limits

_GAUGES: Final = {
    f"tallystick_{name}"
    for name in ("disk_free_bytes", "disk_low", "certificate_seconds_left", "ca_seconds_left")
}


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """What `tallystick status` shows.

    Attributes:
        probes: What each address responded.
        health: None if no node of this ledger responded.
        problems: What needs a person, in English.
        proposals: Those that wait for signatures; None if they could not be read.
    """

    probes: list[Probe]
    health: ClusterHealth | None = None
    problems: tuple[str, ...] = ()
    proposals: list[Order] | None = None

    @property
    def leader(self) -> int:
        """The leader's Raft ID according to the node with the latest term, or 0."""
        statuses = [each.status for each in self.probes if each.status]
        return max(statuses, key=lambda each: each.term).leader_raft_id if statuses else 0


def read_nodes(client: Client) -> ClusterStatus:
    probes = [
        Probe(each.address, error=ConfigurationError("it serves a different ledger."))
        if each.status and each.status.ledger_id != client.ledger_id
        else each
        for each in probe_all(client, with_digest=False)
    ]
    if not any(each.status for each in probes):
        return ClusterStatus(probes)
    voters = None if client.genesis is None else client.node_history.newest.voters
    health, proposals = ClusterHealth(probes, voters), None
    if health.details:  # proposals need the same kind of key
        with suppress(TallystickError):
            proposals = client.orders(deadline_s=limits.LEDGER_DEADLINE_S)
    return ClusterStatus(probes, health, tuple(health.problems(limits.MAX_BACKUP_AGE_S)), proposals)


def read_gauges(addresses: Sequence[str]) -> dict[str, dict[str, int]]:
    """Returns each node's gauges without their prefix; none if it does not respond.

    Disks and certificates need an OPERATE or AUDIT key over gRPC, but no key over Prometheus.
    """
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    found: dict[str, dict[str, int]] = {address: {} for address in addresses}
    for address in addresses:
        with (
            suppress(OSError, ValueError, OverflowError, HTTPException),
            opener.open(f"http://{address}/metrics", timeout=limits.LEDGER_DEADLINE_S) as page,
        ):
            families = text_string_to_metric_families(page.read().decode())
            samples = [x for each in families if each.name in _GAUGES for x in each.samples]
            found[address] = {x.name.removeprefix("tallystick_"): int(x.value) for x in samples}
    return found
