"""The readiness and operational details that a node reports."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from tallystick.reading.quotas import Quota, decode_quota
from tallystick_proto.v1 import monitoring_pb2


@dataclass(frozen=True, slots=True)
class NodeCapacity:
    """How full a node's state, memory and disk and the principals' quotas are.

    Attributes:
        table_rows: The number of rows in each table of the state that can grow, by name.
        state_bytes: The approximate size of a snapshot. A start needs this much additional memory.
        memory_bytes: The node's resident memory, or 0 if its system does not report it.
        memory_limit_bytes: `memory_bytes`, plus what the machine and the cgroup still have free.
        disk_left_s: The time until the node rejects writes, or None if free space is not falling.
        disk_filling: Whether a lasting trend will fill the disk within three days.
        fullest_quotas: The highest usage of each quota by any principal, by its name in `Quotas`.
    """

    table_rows: Mapping[str, int] = field(hash=False)
    state_bytes: int
    memory_bytes: int
    memory_limit_bytes: int
    disk_left_s: int | None
    disk_filling: bool
    fullest_quotas: Mapping[str, Quota] = field(hash=False)


@dataclass(frozen=True, slots=True)
class OldLogStatus:
    """How a node with an archive deletes its old log.

    Attributes:
        keep_days: The node's setting of that name.
        short_logs_agreed: Whether all members have agreed that a node may keep fewer than 97 days.
        not_deleting: Why the node does not delete, with the cure, or empty if it does.
        deletion_bytes: The free space that payments must leave for the next step of deletion.
    """

    keep_days: int
    short_logs_agreed: bool
    not_deleting: str
    deletion_bytes: int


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
        capacity: None if the node's release does not report it.
        backup_outdated: Whether providers, rules, an issuer or a ceiling have changed since then.
        old_log: None if the node has no archive, or its release does not report this.
    """

    alarms: tuple[str, ...]
    disk_free_bytes: int
    disk_low: bool
    disk_full: bool
    certificate_left_s: int
    ca_left_s: int
    backup_age_s: int | None
    silent_peers: tuple[int, ...]
    capacity: NodeCapacity | None = None
    backup_outdated: bool = False
    old_log: OldLogStatus | None = None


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
        _decode_capacity(found.capacity) if found.HasField("capacity") else None,
        found.backup_outdated,
        _decode_old_log(found.old_log) if found.HasField("old_log") else None,
    )
    has_details = response.HasField("details")
    return NodeHealth(
        response.not_ready,
        frozenset(response.voters),
        details if has_details else None,
        {peer: us / 1_000 for peer, us in sorted(response.round_trips_us.items())},
        response.preferred_leader or None,
    )


def _decode_old_log(found: monitoring_pb2.OldLog) -> OldLogStatus:
    return OldLogStatus(
        found.keep_days, found.short_logs_agreed, found.not_deleting, found.deletion_bytes
    )


def _decode_capacity(found: monitoring_pb2.Capacity) -> NodeCapacity:
    return NodeCapacity(
        dict(sorted(found.table_rows.items())),
        found.state_bytes,
        found.memory_bytes,
        found.memory_limit_bytes,
        found.disk_left_s if found.HasField("disk_left_s") else None,
        found.disk_filling,
        {name: decode_quota(found.fullest_quotas[name]) for name in sorted(found.fullest_quotas)},
    )
