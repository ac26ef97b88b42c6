"""The readiness and operational details that a node reports."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from tallystick_proto.v1 import monitoring_pb2


@dataclass(frozen=True, slots=True)
class HealthDetails:
    """What a node tells only operators and auditors.

    Attributes:
        alarms: The kinds of alarm that the node raised in the last ten minutes.
        disk_free_bytes: The free space on the database's disk.
        disk_low: Whether that disk is nearly full, or full.
        disk_full: Whether the node rejects writes for lack of space.
        certificate_left_s: The time until the node's certificate expires.
        ca_left_s: The time until the CA that signed that certificate expires.
        backup_age_s: The time since a backup was last reported to the node, or None if never.
        silent_peers: The Raft IDs of the members that have not answered recent health probes.
    """

    alarms: tuple[str, ...]
    disk_free_bytes: int
    disk_low: bool
    disk_full: bool
    certificate_left_s: int
    ca_left_s: int
    backup_age_s: int | None
    silent_peers: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class NodeHealth:
    """The result of a node's readiness check.

    Attributes:
        not_ready: Why the node does not take part in the ledger, or empty if it does.
        voters: The Raft IDs of the voters, as far as the node has applied the log.
        details: None unless requested.
        round_trips_ms: The round trip to each member that responds to the node, by Raft ID.
        preferred_leader: The Raft ID in the node's `preferred_leader` setting, or None.
    """

    not_ready: str
    voters: frozenset[int]
    details: HealthDetails | None
    round_trips_ms: Mapping[int, float] = field(default_factory=dict, hash=False)
    preferred_leader: int | None = None


def decode_health(response: monitoring_pb2.GetHealthResponse) -> NodeHealth:
    found = response.details
    details = HealthDetails(
        tuple(found.alarms),
        found.disk_free_bytes,
        found.disk_low,
        found.disk_full,
        found.certificate_left_s,
        found.ca_left_s,
        found.backup_age_s if found.HasField("backup_age_s") else None,
        tuple(found.silent_peers),
    )
    has_details = response.HasField("details")
    return NodeHealth(
        response.not_ready,
        frozenset(response.voters),
        details if has_details else None,
        {peer: us / 1_000 for peer, us in sorted(response.round_trips_us.items())},
        response.preferred_leader or None,
    )
