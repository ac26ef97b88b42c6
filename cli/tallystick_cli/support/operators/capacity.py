"""Describes memory, disks and quotas for `tallystick status`, and warns before they are full."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from tallystick.client import Client
from tallystick.errors import TallystickError
from tallystick.reading.node_health import NodeCapacity
from tallystick.reading.quotas import Quota
from tallystick_cli.support.output import format_age
from tallystick_ledger.ids import PrincipalId

PrincipalName = Callable[[PrincipalId], str]

# The same thresholds as in deploy/prometheus/alerts.yml.
_NEARLY_FULL: Final = 0.8
# Holds under mandates are refused at half the limit, and more keys need the operators' signatures.
_LOWER_THRESHOLDS: Final = {"open_holds": 0.4, "idempotency_keys": 0.5}
_DAY_S: Final = 86_400
_DEADLINE_S: Final = 5.0
_LARGEST_TABLES: Final = 6
_QUOTA_CURES: Final = {
    "recent_envelopes": (
        "Its programs must send fewer envelopes: set the SDK's `batch_captures=True`, use "
        "`transfer_many`, or spread the load over more principals."
    ),
    "idempotency_keys": (
        "Its programs should omit keys that they do not need, as on most metered calls; the usage "
        "falls as keys expire. To gain time, operators can allow a million keys for each day of "
        "retention with `tallystick rules references DAYS`, or any number with the SDK's "
        "`rules.remember_references(days, cap=...)`. A million keys take 62 MB on every node."
    ),
    "open_holds": "Its payees must capture or release the holds that `tallystick hold list` shows.",
    "daily_log_bytes": (
        "Raise `daily_log_bytes` under `[work]` in each node.toml, and restart the nodes in turn."
    ),
}


def fullest_quotas(nodes: Iterable[NodeCapacity]) -> dict[str, Quota]:
    """Returns the highest usage of each quota that any of the nodes reports."""
    reported = [each for node in nodes for each in node.fullest_quotas.items()]
    highest = dict(sorted(reported, key=lambda each: each[1].ratio))
    return {name: highest[name] for name in _QUOTA_CURES if name in highest}


def own_quotas(client: Client) -> dict[str, Quota]:
    """Returns the quotas of the client's principal, or none if they cannot be read."""
    try:
        quotas = client.principals.quotas(deadline_s=_DEADLINE_S)
    except TallystickError:
        return {}
    return {name: getattr(quotas, name) for name in _QUOTA_CURES}


def quota_problems(quotas: Mapping[str, Quota], name_of: PrincipalName) -> Iterator[str]:
    for name, quota in quotas.items():
        if quota.ratio >= _LOWER_THRESHOLDS.get(name, _NEARLY_FULL):
            who = f"Principal {name_of(quota.principal)}" if quota.principal else "A principal"
            hint = "" if quota.principal else " An AUDIT key shows which principal it is."
            yield (
                f"{who} has used {quota.ratio:.0%} of its quota of {name.replace('_', ' ')} "
                f"({quota.used:,} of {quota.limit:,}). {_QUOTA_CURES[name]}{hint}"
            )


def node_problems(raft_id: int, node: NodeCapacity) -> Iterator[str]:
    needed_bytes = node.memory_bytes + node.state_bytes
    if needed_bytes >= _NEARLY_FULL * node.memory_limit_bytes > 0:
        yield (
            f"Node {raft_id} needs {format_gib(needed_bytes)} of memory to restart, and can get "
            f"{format_gib(node.memory_limit_bytes)}. Give it more memory before you restart it."
        )
    if node.disk_filling and node.disk_left_s:
        yield (
            f"Node {raft_id} will have a full disk in {_format_time_left(node.disk_left_s)} at the "
            "current rate, and then rejects writes. Enlarge the disk, or move the node."
        )


def describe_quotas(quotas: Mapping[str, Quota], name_of: PrincipalName) -> str:
    return "; ".join(
        f"{name.replace('_', ' ')} {quota.ratio:.0%}"
        + (f" ({name_of(quota.principal)})" if quota.principal else "")
        for name, quota in quotas.items()
    )


def describe_state(node: NodeCapacity) -> str:
    largest = sorted(node.table_rows.items(), key=lambda each: -each[1])[:_LARGEST_TABLES]
    rows = ", ".join(f"{table} {count:,}" for table, count in largest if count)
    return f"{node.state_bytes / 2**20:,.1f} MiB; rows: {rows}"


def describe_memory(node: NodeCapacity) -> str:
    if not node.memory_limit_bytes:
        return "unknown"
    return f"{format_gib(node.memory_bytes)} of {format_gib(node.memory_limit_bytes)}"


def describe_disk_trend(node: NodeCapacity) -> str:
    return "no trend" if node.disk_left_s is None else _format_time_left(node.disk_left_s)


def format_gib(size_bytes: int) -> str:
    return f"{size_bytes / 2**30:,.1f} GiB"


def _format_time_left(left_s: int) -> str:
    return format_age(left_s * 10**9) if left_s < 2 * _DAY_S else f"{left_s // _DAY_S:,} days"
