"""Collects the state of all nodes for `tallystick status`, and finds what needs a person.

A voter counts toward the quorum if it passes its readiness check. If that request fails, it must
serve a linearizable read instead. A voter that this client cannot reach, for example behind a load
balancer, counts if a ready leader is replicating its log to it.

Nodes of different restore epochs are different ledgers, so only those of one epoch are counted.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import combinations
from typing import Final

from tallystick.client import Client
from tallystick.errors import AccessDenied, ConfigurationError, TallystickError
from tallystick.limits import SUPPORTED_ROUND_TRIP_S
from tallystick.reading.node_health import HealthDetails, NodeHealth
from tallystick.reading.node_status import NodeStatus
from tallystick.transport.tls_failures import TlsFailure
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.operators import capacity
from tallystick_cli.support.operators.restore_epochs import NodeEpoch, read_epoch
from tallystick_cli.support.output import format_age

DAY_S: Final = 86_400
_DEADLINE_S: Final = 5.0
# A digest takes seconds for each gigabyte of state, and a node rests between two digests.
_DIGEST_DEADLINE_S: Final = 900.0
# The same thresholds as in deploy/prometheus/alerts.yml.
_MAX_LAG_ENTRIES: Final = 1_000
MIN_CERTIFICATE_S: Final = 60 * DAY_S
_OTHER_TIME: Final = "its time differs from this machine's clock, which may have jumped"
_SUPPORTED_MS: Final = SUPPORTED_ROUND_TRIP_S * 1_000
# A measured round trip includes the time that both nodes take to handle the probe.
_MEASURING_ERROR_MS: Final = 20


@dataclass(frozen=True, slots=True)
class Probe:
    """What one address responded.

    Attributes:
        address: The `host:port` that was queried.
        status: The node's status, or None if the request failed with `error`.
        error: The error of the status request.
        health: None if the request failed.
        not_ready: Why the node does not take part in the ledger, or empty if it does.
        unchecked: Why a node that has details did not return them.
        epoch: The node's restore epoch, if it is known.
        excluded: Replaces `status` if the node is not in the epoch that is counted.
    """

    address: str
    status: NodeStatus | None = None
    error: TallystickError | None = None
    health: NodeHealth | None = None
    not_ready: str = ""
    unchecked: str = ""
    epoch: NodeEpoch | None = None
    excluded: NodeStatus | None = None


def probe_all(client: Client, *, with_digest: bool) -> list[Probe]:
    """Queries the profile's endpoints, and then the members that it does not list."""
    probe = partial(_probe, client, with_digest=with_digest)
    with ThreadPoolExecutor(len(client.endpoints)) as threads:
        listed = client.endpoints
        probes = list(threads.map(probe, listed))
        has_unknown_ca = any(map(_has_unknown_ca, probes))
        if has_unknown_ca or any(each.status for each in probes):
            with suppress(TallystickError):  # for example, the profile has no genesis
                client.proofs.members(deadline_s=_DEADLINE_S)
        if has_unknown_ca:  # the members file may have proved a new CA
            probes = list(threads.map(probe, listed))
        probes += threads.map(probe, [a for a in client.endpoints if a not in listed])
    return exclude_other_epochs(probes, client.ledger_id)


def exclude_other_epochs(probes: Sequence[Probe], ledger_id: bytes) -> list[Probe]:
    """Keeps the latest restore epoch that two nodes report, or else the latest of all."""
    nodes: dict[NodeEpoch, set[int]] = {}
    for each in probes:
        if each.status and each.epoch:
            nodes.setdefault(each.epoch, set()).add(each.status.raft_id)
    if not any(epoch.decisions for epoch in nodes):
        return [*probes]
    kept = max(nodes, key=lambda epoch: (len(nodes[epoch]) > 1, epoch))

    def judge(probe: Probe) -> Probe:
        node = probe.status
        if not node or not node.tree_size or node.ledger_id != ledger_id or probe.epoch == kept:
            return probe
        error = ConfigurationError(_describe_exclusion(node, probe.epoch, kept))
        return replace(probe, status=None, excluded=node, error=error)

    return [*map(judge, probes)]


def _describe_exclusion(node: NodeStatus, epoch: NodeEpoch | None, kept: NodeEpoch) -> str:
    name = f"Node {node.raft_id} at {node.address}"
    if epoch is None:
        return f"{name} is not counted, because it has shown no valid restore epoch."
    difference = f"it was {epoch}, but the counted nodes were {kept}"
    if epoch < kept:
        return (
            f"{name} is superseded: {difference}. A majority of such nodes accepts payments on a "
            "second ledger. Unless that restore was a rehearsal, stop this node, and keep its "
            "directory."
        )
    return (
        f"{name} reports a later restore epoch: {difference}. Two ledgers may be accepting "
        "payments. If the operators confirm that restore, stop the counted nodes. Otherwise stop "
        "this node."
    )


def _has_unknown_ca(probe: Probe) -> bool:
    return probe.error is not None and TlsFailure.UNKNOWN_CA.problem in probe.error.details


def _probe(client: Client, address: str, *, with_digest: bool) -> Probe:
    try:
        status = client.status(address, deadline_s=_DEADLINE_S)
        if with_digest:  # only a node that responds is worth a long wait
            status = client.status(address, with_state_digest=True, deadline_s=_DIGEST_DEADLINE_S)
    except TallystickError as error:
        return Probe(address, error=error)
    found = Probe(address, status, epoch=read_epoch(client, status))
    try:
        try:
            health = client.health(address, with_details=True, deadline_s=_DEADLINE_S)
        except (AccessDenied, ConfigurationError) as error:
            why = "a registered OPERATE or AUDIT key is required (-k)"
            is_clock = isinstance(error, AccessDenied) and error.is_token_invalid
            found = replace(found, unchecked=_OTHER_TIME if is_clock else why)
            health = client.health(address, deadline_s=_DEADLINE_S)
        return replace(found, health=health, not_ready=health.not_ready)
    except TallystickError as error:
        found = replace(found, unchecked=error.details.rstrip("."))
    try:
        client.status(address, linearizable=True, deadline_s=_DEADLINE_S)
    except TallystickError:
        return replace(found, not_ready="it cannot confirm a read with a majority")
    return found


class ClusterHealth:
    """The state of a cluster, from probes of which at least one has a status.

    Attributes:
        details: The details of each node that returned them, by Raft ID.
        capacities: The capacity of each node that reported it, by Raft ID.
        quotas: The highest usage of each quota by any principal.
        voters: The Raft IDs of the current voters.
        active: The voters that take part.
        lag: The number of committed log entries that each node lacks, where it is known.
        first_local_ns: The time at which each node's own log starts, or 0 if it has all.
    """

    def __init__(self, probes: Sequence[Probe], proved_voters: frozenset[int] | None) -> None:
        """`proved_voters` come from the members file, and are None without a genesis."""
        self._failed = [each for each in probes if not (each.status or each.excluded)]
        self._excluded = [(x.excluded.raft_id, x.error) for x in probes if x.excluded and x.error]
        self._probes = {each.status.raft_id: each for each in probes if each.status}
        statuses = {each.status.raft_id: each.status for each in probes if each.status}
        self._healths = {
            raft_id: each.health for raft_id, each in sorted(self._probes.items()) if each.health
        }
        self.details = {
            raft_id: each.health.details
            for raft_id, each in sorted(self._probes.items())
            if each.health and each.health.details
        }
        self.capacities = {
            raft_id: each.capacity for raft_id, each in self.details.items() if each.capacity
        }
        self.first_local_ns = {raft_id: each.first_local_ns for raft_id, each in statuses.items()}
        self.quotas = capacity.fullest_quotas(self.capacities.values())
        newest = max(statuses.values(), key=lambda each: each.applied_index)
        health = self._probes[newest.raft_id].health
        self._members = {newest.raft_id, *(peer.raft_id for peer in newest.peers)}
        self.voters = health.voters if health else proved_voters or frozenset(self._members)
        self._members |= self.voters
        ready = {raft_id for raft_id, each in self._probes.items() if not each.not_ready}
        self.lag = {
            raft_id: max(0, newest.commit_index - each.applied_index)
            for raft_id, each in statuses.items()
        }
        leaders = {statuses[each].leader_raft_id for each in ready} - {0}
        self._unknown: frozenset[int] = frozenset()
        if leaders and leaders.isdisjoint(statuses):  # a ready follower vouches for its leader only
            ready |= leaders
            self._unknown = self.voters - leaders - statuses.keys()
        for leader in [statuses[each] for each in leaders & ready & statuses.keys()]:
            details = self.details.get(leader.raft_id)
            for peer in (each for each in leader.peers if each.raft_id not in statuses):
                if not (peer.connected or peer.match_index):
                    continue  # its lag is unknown, because an election resets `match_index`
                lag = self.lag[peer.raft_id] = max(0, leader.commit_index - peer.match_index)
                is_responsive = peer.connected and not (
                    details and peer.raft_id in details.silent_peers
                )
                if is_responsive and peer.state == "replicate" and lag <= _MAX_LAG_ENTRIES:
                    ready.add(peer.raft_id)
        self.active = self.voters & ready

    @property
    def majority(self) -> int:
        return len(self.voters) // 2 + 1

    @property
    def has_quorum(self) -> bool:
        """Whether a majority takes part, including voters that only the leader could name."""
        return len(self.active | self._unknown) >= self.majority

    @property
    def backup_age_s(self) -> int | None:
        """The age of the newest backup that was reported to any node."""
        ages_s = (each.backup_age_s for each in self.details.values())
        return min((each for each in ages_s if each is not None), default=None)

    @property
    def round_trips_ms(self) -> dict[tuple[int, int], float]:
        """The round trip between each pair of nodes: the shorter of their two measurements."""
        found: dict[tuple[int, int], float] = {}
        for raft_id, health in self._healths.items():
            for peer, round_trip_ms in health.round_trips_ms.items():
                pair = min(raft_id, peer), max(raft_id, peer)
                found[pair] = min(round_trip_ms, found.get(pair, round_trip_ms))
        return dict(sorted(found.items()))

    @property
    def preferences(self) -> dict[int, int | None]:
        """The `preferred_leader` setting of each voter that reported its health."""
        return {
            raft_id: health.preferred_leader
            for raft_id, health in self._healths.items()
            if raft_id in self.voters
        }

    @property
    def preferred_leader(self) -> int | None:
        """The voter that a majority of the voters prefer, if any."""
        votes = Counter(self.preferences.values())
        return next((each for each in self.voters if votes[each] >= self.majority), None)

    @property
    def unchecked(self) -> dict[int, str]:
        """The reason why each of the other members' details is missing."""
        reasons = {}
        for raft_id in sorted(self._members - self.details.keys()):
            probe = self._probes.get(raft_id)
            reasons[raft_id] = probe.unchecked if probe else self._why_missing(raft_id)
        return reasons

    def _why_missing(self, raft_id: int) -> str:
        is_excluded = raft_id in dict(self._excluded)
        return "not reached in this restore epoch" if is_excluded else "not reached"

    def problems(
        self, max_backup_age_s: float, name_of: capacity.PrincipalName = bytes.hex
    ) -> Iterator[str]:
        """Yields a sentence for each thing that needs a person. An age of 0 allows any backup."""
        for raft_id, error in self._excluded:
            removed = (
                f" Node {raft_id} is no longer a member: delete its endpoint from the profile."
            )
            yield error.details + ("" if raft_id in self._members else removed)
        if not self.has_quorum:
            yield f"The ledger has no quorum: it needs {self.majority} voters to accept payments."
        yield from self._divergence_problems()
        for raft_id in sorted(self._members):
            yield from self._node_problems(raft_id)
        if self._members - self._probes.keys():  # otherwise they are addresses of former members
            for each in self._failed:
                yield f"No status from {each.address}: {each.error and each.error.details}"
        yield from self._placement_problems()
        yield from capacity.quota_problems(self.quotas, name_of)
        if max_backup_age_s and self.details:
            if self.backup_age_s is None:
                yield "No backup has been reported. Run `tallystick backup`."
            elif self.backup_age_s > max_backup_age_s:
                yield f"The last backup is {format_age(self.backup_age_s * 10**9)} old."

    def _divergence_problems(self) -> Iterator[str]:
        """Compares the nodes that are at the same block, which under load few are."""
        statuses = [each.status for _, each in sorted(self._probes.items()) if each.status]
        for first, second in combinations(statuses, 2):
            is_comparable = first.tree_size == second.tree_size
            if is_comparable and first.tree_root != second.tree_root:
                yield (
                    f"Nodes {first.raft_id} and {second.raft_id} have different logs: their roots "
                    f"differ at tree size {first.tree_size:,}. Keep their directories, and see "
                    "docs/operations/monitoring.md#check-that-nodes-agree."
                )

    def _placement_problems(self) -> Iterator[str]:
        for (first, second), round_trip_ms in self.round_trips_ms.items():
            if round_trip_ms > _SUPPORTED_MS + _MEASURING_ERROR_MS:
                yield (
                    f"The round trip between nodes {first} and {second} is {round_trip_ms:.0f} ms, "
                    f"above the supported {_SUPPORTED_MS:.0f} ms. Reads and elections may time out."
                )
        named = set(filter(None, self.preferences.values()))
        advice = (
            "Set `preferred_leader` to the same voter in each node.toml, and restart the nodes."
        )
        if len(named) > 1:
            yield f"The voters prefer different leaders. {advice}"
        elif named - self.voters:
            yield f"The preferred leader, node {min(named)}, is not a voter. {advice}"
        elif named and self.preferences.keys() == self.voters and not self.preferred_leader:
            yield f"Fewer than {self.majority} voters prefer node {min(named)} as leader. {advice}"

    def _node_problems(self, raft_id: int) -> Iterator[str]:
        probe, lag = self._probes.get(raft_id), self.lag.get(raft_id, 0)
        if raft_id in self._unknown:
            yield f"Node {raft_id} could not be checked: neither it nor the leader was reached."
        elif raft_id in self.voters - self.active:
            missing = f"it was {self._why_missing(raft_id)}, and no leader replicates to it"
            why = probe.not_ready if probe else missing
            yield f"Node {raft_id} does not take part: {why}."
        if probe and probe.unchecked == _OTHER_TIME:
            yield f"Node {raft_id} refuses reads: {_OTHER_TIME}. Check the clocks."
        if lag > _MAX_LAG_ENTRIES:
            yield f"Node {raft_id} is {lag:,} log entries behind."
        if raft_id in self.capacities:
            yield from capacity.node_problems(raft_id, self.capacities[raft_id])
        if raft_id in self.details:
            yield from (
                f"Node {raft_id} {each}." for each in _health_problems(self.details[raft_id])
            )


def _health_problems(details: HealthDetails) -> Iterator[str]:
    if details.alarms:
        yield f"raised alarms in the last ten minutes: {', '.join(details.alarms)}"
    if details.disk_low:
        state = "a full disk and rejects writes" if details.disk_full else "a nearly full disk"
        room_mib = details.old_log.deletion_bytes >> 20 if details.old_log else 0
        room = f", of which {room_mib:,} MiB are set aside for deleting old log" if room_mib else ""
        yield f"has {state}: {details.disk_free_bytes >> 20:,} MiB are free{room}"
        if details.disk_full and details.old_log is None:
            yield "reports no [archive] section, and so keeps its whole log. Enlarge the disk"
    is_filling = details.disk_low or (details.capacity and details.capacity.disk_filling)
    if is_filling and details.old_log and details.old_log.not_deleting:
        yield f"deletes no old log: {details.old_log.not_deleting}"
    for what, left_s in (("certificate", details.certificate_left_s), ("CA", details.ca_left_s)):
        if left_s <= 0:
            yield f"has an expired {what}"
        elif left_s < MIN_CERTIFICATE_S:
            yield f"has a {what} that expires in {counted(left_s // DAY_S, 'day')}"
