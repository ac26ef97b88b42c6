"""Turns what `tallystick status` finds into problems for the seller.

Certificates, clocks, disks and quotas have a cure of their own. Any other finding is listed as
`status` words it, so a new check there reaches the seller without a change here.
"""

import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Final

from tallystick import Client, Signer, TallystickError
from tallystick.environment import MACHINE
from tallystick.limits import MAX_AHEAD_NS
from tallystick.reading.node_health import HealthDetails
from tallystick_admin.certificates import parse_ca_bundle
from tallystick_admin.file_names import LATER_AUTHORITY_PREFIX
from tallystick_cli.support.formatting import moment
from tallystick_cli.support.operators.capacity import quota_problems
from tallystick_cli.support.operators.cluster_health import (
    DAY_S,
    MIN_CERTIFICATE_S,
    ClusterHealth,
    Probe,
    probe_all,
)
from tallystick_cluster.certificate_dates import read_validities
from tallystick_cluster.shop.directory import Shop
from tallystick_gateway.monitoring.node_check import finding
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind, translatable
from tallystick_ledger.ids import NO_ID, PrincipalId
from tallystick_node.consensus.actions import AlarmKind
from tallystick_node.errors import NodeError
from tallystick_node.limits import CLOCK_LEAP_NS
from tallystick_node.peers.identity import NodeIdentity

_CLOCK_ALARMS: Final = {
    AlarmKind.WRONG_CLOCK,
    AlarmKind.BLOCK_FROM_THE_FUTURE,
    AlarmKind.CLOCK_LEAP,
    AlarmKind.LOG_TIME_AHEAD,
}
# Where the cure that `status` prints is not one for a seller.
_QUOTA_CURES: Final = {
    "recent_envelopes": translatable("Lower the rate limits of the busiest API keys."),
    "open_holds": translatable("Lower `max_calls` in gateway.toml, and restart the shop."),
    "daily_log_bytes": translatable(
        "Raise `daily_log_bytes` under `[work]` in each node.toml, and restart the shop."
    ),
}


def probe(shop: Shop) -> list[Probe]:
    """Queries all nodes with a local node's key, because only a backed up shop has an AUDIT key."""
    layout, signer = shop.layout, None
    for node in layout.nodes:
        with suppress(NodeError, OSError, ValueError):
            identity = NodeIdentity.load(layout.node_directory(node.raft_id), node.raft_id)
            signer = Signer(identity.ledger_key, PrincipalId(NO_ID))
    with (
        suppress(TallystickError),
        Client.from_profile(shop.directory, key=signer) if signer else shop.auditor() as client,
    ):
        return probe_all(client, with_digest=False)
    return []


def find(shop: Shop, probes: list[Probe]) -> list[Problem]:
    """Returns the problems in the nodes' responses, and in the local nodes' certificates."""
    if not any(each.status for each in probes):  # the gateway lists an unreachable ledger
        return [*_certificate_problems(shop, {})]
    health = ClusterHealth(probes, None)
    log_time_ns = max(each.status.log_time_ns for each in probes if each.status)
    found = [*_certificate_problems(shop, health.details)]
    for raft_id, details in health.details.items():
        found += (_alarm_problem(raft_id, each, log_time_ns) for each in details.alarms)
        if details.disk_low:
            left = f"{details.disk_free_bytes >> 20:,} MiB"
            found.append(ProblemKind.NODE_DISK_LOW.of(node=raft_id, left=left))
        health.details[raft_id] = replace(
            details,
            alarms=(),
            disk_low=False,
            certificate_left_s=MIN_CERTIFICATE_S,
            ca_left_s=MIN_CERTIFICATE_S,
        )
    for name, cure in _QUOTA_CURES.items():
        if (quota := health.quotas.pop(name, None)) and any(quota_problems({name: quota}, str)):
            percent = f"{quota.ratio:.0%}"
            found.append(ProblemKind.QUOTA_LOW.of(quota=name, percent=percent, state=cure))
    others = health.problems(max_backup_age_s=0)
    found += (finding(ProblemKind.LEDGER_FINDING, each) for each in others)
    return [*{each.id: each for each in found}.values()]


def invalid_certificates(shop: Shop) -> dict[int, Problem]:
    """Returns a problem for each local node that nobody can connect to, by Raft ID."""
    layout, home, now_s, found = shop.layout, shop.directory.absolute(), time.time(), {}
    for raft_id, each in read_validities(layout).items():
        if not each.starts_s <= now_s <= each.ends_s:
            kind, time_s = ProblemKind.CERTIFICATE_EXPIRED, each.ends_s
            if now_s < each.starts_s:
                kind, time_s = ProblemKind.CERTIFICATE_NOT_YET_VALID, each.starts_s
            directory, when = layout.node_directory(raft_id).absolute(), moment(time_s * 10**9)
            found[raft_id] = kind.of(node=raft_id, time=when, directory=directory, profile=home)
    return found


def _certificate_problems(shop: Shop, details: dict[int, HealthDetails]) -> Iterator[Problem]:
    if invalid := invalid_certificates(shop):
        yield from invalid.values()
        return
    layout, now_s = shop.layout, int(time.time())
    lefts_s = [min(each.certificate_left_s, each.ca_left_s) for each in details.values()]
    lefts_s += (each.ends_s - now_s for each in read_validities(layout).values())
    ca_end = max(each.not_valid_after_utc for each in parse_ca_bundle(layout.ca_pem))
    if (left_s := int(ca_end.timestamp()) - now_s) <= MIN_CERTIFICATE_S:
        successor = shop.offline_folder.absolute() / f"{LATER_AUTHORITY_PREFIX}{ca_end.year}"
        yield ProblemKind.AUTHORITY_DUE.of(count=left_s // DAY_S, directory=successor)
    elif lefts_s and min(lefts_s) <= MIN_CERTIFICATE_S:
        yield ProblemKind.CERTIFICATE_DUE.of(count=min(lefts_s) // DAY_S)


def _alarm_problem(raft_id: int, alarm: str, log_time_ns: int) -> Problem:
    ahead_ns = log_time_ns - MACHINE.now_ns()  # an alarm outlasts its cause by ten minutes
    if alarm == AlarmKind.CLOCK_LEAP and -ahead_ns > CLOCK_LEAP_NS:
        return ProblemKind.CLOCK_LEAP.of(time=moment(log_time_ns))
    if alarm == AlarmKind.LOG_TIME_AHEAD and ahead_ns > MAX_AHEAD_NS:
        return ProblemKind.LOG_TIME_FAR_AHEAD.of(time=moment(log_time_ns - MAX_AHEAD_NS))
    if alarm == AlarmKind.LOG_TIME_AHEAD and ahead_ns > 0:
        return ProblemKind.LOG_TIME_AHEAD.of(time=moment(log_time_ns))
    if alarm in _CLOCK_ALARMS:
        return ProblemKind.NODE_CLOCK.of(node=raft_id)
    return ProblemKind.NODE_ALARM.of(node=raft_id, alarm=alarm)
