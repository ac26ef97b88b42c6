"""`tallystick status`: shows the state of the cluster, and what needs a person."""

from dataclasses import asdict
from typing import Annotated, Any

import typer

from tallystick.profile import find_profile
from tallystick.reading.node_health import NodeCapacity
from tallystick.reading.node_status import NodeStatus
from tallystick_cli.commands.status.renewals_due import renewals_due
from tallystick_cli.support.formatting import counted, format_duration, moment
from tallystick_cli.support.operators import capacity
from tallystick_cli.support.operators.cluster_health import DAY_S, ClusterHealth, Probe, probe_all
from tallystick_cli.support.operators.group import Group, backup_problems
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed, Table, format_age, json_fields

app = typer.Typer(help="Show the status of all nodes.")


@app.command()
def status(
    options: Options,
    digest: Annotated[
        bool,
        typer.Option("--digest", help="Compare the nodes' state digests to detect divergence."),
    ] = False,
    check: Annotated[
        bool, typer.Option("--check", help="Exit with code 1 if something needs a person.")
    ] = False,
    max_backup_hours: Annotated[
        float,
        typer.Option(min=0, help="Age in hours above which a backup is a problem; 0 for no limit."),
    ] = 26,
) -> None:
    """Show the nodes' roles, quorum, lag, round trips, alarms, capacity, certificates and backup.

    The last four require an OPERATE or AUDIT key; other keys see their own quotas. Also shows what
    is due for renewal. Exits with code 5 if no node is reachable, or 1 for a different ledger.
    """
    with options.session() as opened:
        client = opened.client
        probes = probe_all(client, with_digest=digest)
        _require_ledger(probes, client.ledger_id)
        proved_voters = None if client.genesis is None else client.node_history.newest.voters
        health = ClusterHealth(probes, proved_voters)
        excluded = sum(probe.excluded is not None for probe in probes)
        can_read = health.has_quorum and not excluded  # or the other ledger might respond
        due = [*renewals_due(opened)] if can_read else []
        powers = Providers.read(opened).powers if can_read and health.details else None
        group = Group.of(probes, powers)
        name_of = opened.book.principal_name
        if can_read and not health.details:
            health.quotas = capacity.own_quotas(client)
    nodes = [_node_data(probe, health) for probe in probes]
    answering = [node for node in nodes if node.get("counted")]
    leader = next((node["raft_id"] for node in answering if node["role"] == "leader"), None)
    problems = [*health.problems(max_backup_hours * 3_600, name_of), *due]
    problems += backup_problems(health) if max_backup_hours else ()
    if excluded:
        problems.append("Renewals, own quotas and operators are unchecked while epochs differ.")
    if check and (reasons := sorted({probe.unchecked for probe in probes} - {""})):
        problems.append(f"Some nodes could not be checked: {'; '.join(reasons)}.")
    data: dict[str, Any] = {
        "ledger_id": client.ledger_id.hex(),
        "leader": leader,
        "preferred_leader": health.preferred_leader,
        "nodes": nodes,
        **_health_data(health),
        "waiting": [*group.waiting.values()],
        "warnings": group.warnings,
        "problems": problems,
    }
    facts, summary = [("profile", str(find_profile(options.profile) or "environment"))], ""
    window_ns = max((node["reference_window_ns"] for node in answering), default=0)
    if window_ns:
        facts.append(("idempotency keys", f"kept for {format_duration(window_ns)}"))
    if digest:
        data["digests_agree"], summary = compare_digests(answering, len(nodes))
        facts += [(f"node {node['raft_id']}", node["state_digest"]) for node in answering]
        if data["digests_agree"] is False:
            problems.append("The nodes' state digests differ.")
    if excluded:
        summary += f" Not counted: {counted(excluded, 'node')} outside this restore epoch."
    if check:
        summary += f" Found {counted(len(problems), 'problem')}."
    facts += [*_health_facts(health, name_of), *group.facts]
    facts += [("warning", each) for each in group.warnings]
    options.report(
        data,
        f"{len(answering)} of {len(nodes)} nodes respond, "
        f"{_describe_leader(leader, answering)}.{summary}",
        [*facts, *(("problem", each) for each in problems)],
        _node_table(nodes),
    )
    if check and problems:
        raise typer.Exit(1)


def _node_table(nodes: list[dict[str, Any]]) -> Table:
    keys = ("raft_id", "address", "role", "term", "commit_index", "next_sequence", "accounts")
    shown = (x if x.get("counted", True) else x | {"role": "other epoch"} for x in nodes)
    return Table(
        ("node", "address", "role", "term>", "commit>", "next sequence>", "accounts>"),
        [[str(node.get(key, "-")) for key in keys] for node in shown],
    )


def _require_ledger(probes: list[Probe], ledger_id: bytes) -> None:
    """Raises an error unless a node has responded, and all that did serve this ledger."""
    statuses = [probe.status for probe in probes if probe.status]
    if not statuses and probes[-1].error is not None:
        raise probes[-1].error
    for each in statuses:
        if each.ledger_id != ledger_id:
            raise CommandFailed(
                f"{each.address} serves a different ledger: {each.ledger_id.hex()}.",
                advice="Check the profile's endpoints and genesis.",
            )


def _node_data(probe: Probe, health: ClusterHealth) -> dict[str, Any]:
    if (node := probe.status or probe.excluded) is None:
        return {"address": probe.address, "error": probe.error and probe.error.code}
    details = probe.health.details if probe.health else None
    return _status_json(node) | {
        "restore_epoch": probe.epoch and probe.epoch.time_ns,
        "counted": probe.excluded is None,
        "ready": not probe.not_ready,
        "not_ready": probe.not_ready or None,
        "lag_entries": probe.status and health.lag[node.raft_id],
        "round_trips_ms": probe.health and dict(probe.health.round_trips_ms),
        "preferred_leader": probe.health and probe.health.preferred_leader,
        "details": details and asdict(details, dict_factory=_json_object),
    }


def _health_data(health: ClusterHealth) -> dict[str, Any]:
    quotas = health.quotas.items()
    return {
        "quorum": {
            "ok": health.has_quorum,
            "voters": sorted(health.voters),
            "active": sorted(health.active),
            "needed": health.majority,
        },
        "backup_age_s": health.backup_age_s,
        "quotas": {name: asdict(each, dict_factory=_json_object) for name, each in quotas},
        "unchecked": sorted(health.unchecked),
    }


def _json_object(fields: list[tuple[str, object]]) -> dict[str, object]:
    return {name: value.hex() if isinstance(value, bytes) else value for name, value in fields}


def _health_facts(health: ClusterHealth, name_of: capacity.PrincipalName) -> list[tuple[str, str]]:
    taking_part = f"{len(health.active)} of {counted(len(health.voters), 'voter')} taking part"
    quorum = f"{'yes' if health.has_quorum else 'NO'}: {taking_part}, {health.majority} needed"
    lag = {raft_id: f"{entries:,}" for raft_id, entries in health.lag.items()}
    facts = [("quorum", quorum), ("lag in entries", _format_per_node(lag))]
    if round_trips := health.round_trips_ms.items():
        pairs = (f"nodes {first} and {second}: {ms:.0f} ms" for (first, second), ms in round_trips)
        facts.append(("round trips", "; ".join(pairs)))
    if any(health.preferences.values()):
        named = {
            raft_id: f"node-{each}" if each else "none"
            for raft_id, each in health.preferences.items()
        }
        facts.append(("preferred leader", _format_per_node(named)))
    if details := health.details.items():
        alarms = {raft_id: ", ".join(each.alarms) for raft_id, each in details if each.alarms}
        disks = {raft_id: capacity.format_gib(each.disk_free_bytes) for raft_id, each in details}
        days = {
            raft_id: f"{counted(min(each.certificate_left_s, each.ca_left_s) // DAY_S, 'day')} left"
            for raft_id, each in details
        }
        age_s = health.backup_age_s
        facts += [
            ("alarms", _format_per_node(alarms) or "none"),
            ("free disk", _format_per_node(disks)),
            *_capacity_facts(health.capacities),
            ("certificates", _format_per_node(days)),
            (
                "last backup",
                "none reported" if age_s is None else f"{format_age(age_s * 10**9)} ago",
            ),
        ]
    facts += _old_log_facts(health)
    if health.quotas:
        title = "fullest quotas" if health.details else "own quotas"
        facts.append((title, capacity.describe_quotas(health.quotas, name_of)))
    if health.unchecked:
        facts.append(("no details", _format_per_node(health.unchecked)))
    return facts


def _old_log_facts(health: ClusterHealth) -> list[tuple[str, str]]:
    """Describes how much log each node with an archive keeps, and what blocks its deletion."""
    extents, reasons = {}, {}
    for raft_id, details in health.details.items():
        if (old_log := details.old_log) is None:
            continue
        first_local_ns = health.first_local_ns[raft_id]
        since = f"from {moment(first_local_ns)}" if first_local_ns else "all"
        agreement = "agreed" if old_log.short_logs_agreed else "not agreed"
        extents[raft_id] = f"{since} (keep_days {old_log.keep_days}, short logs {agreement})"
        if old_log.not_deleting:
            reasons[raft_id] = old_log.not_deleting
    facts = (("local log", extents), ("not deleting", reasons))
    return [(title, _format_per_node(by_node)) for title, by_node in facts if by_node]


def _capacity_facts(nodes: dict[int, NodeCapacity]) -> list[tuple[str, str]]:
    if not nodes:
        return []
    trends = {raft_id: capacity.describe_disk_trend(each) for raft_id, each in nodes.items()}
    memory = {raft_id: capacity.describe_memory(each) for raft_id, each in nodes.items()}
    return [
        ("disk full in", _format_per_node(trends)),
        ("memory", _format_per_node(memory)),
        ("state", capacity.describe_state(max(nodes.values(), key=lambda each: each.state_bytes))),
    ]


def _format_per_node(values: dict[int, str]) -> str:
    """Formats one value per node, listing nodes with the same value together."""
    nodes: dict[str, list[str]] = {}
    for raft_id, value in sorted(values.items()):
        nodes.setdefault(value, []).append(str(raft_id))
    return "; ".join(
        f"node{'s' if len(ids) > 1 else ''} {', '.join(ids)}: {value}"
        for value, ids in nodes.items()
    )


def _describe_leader(leader: int | None, nodes: list[dict[str, Any]]) -> str:
    """Describes which node is the leader, according to the nodes that responded.

    The leader itself may be unreachable or missing from the profile.
    """
    if leader is not None:
        return f"node {leader} leads"
    latest = max(nodes, key=lambda node: int(node["term"]))
    return f"node {latest['leader']} is their leader" if latest["leader"] else "no leader"


def compare_digests(nodes: list[dict[str, Any]], node_count: int) -> tuple[bool | None, str]:
    """Compares the nodes' state digests and returns the result and a message.

    Args:
        nodes: The status of each node that responded.
        node_count: The total number of nodes.

    Returns:
        Whether the digests agree, and a message. The result is None if the nodes are at different
        sequence numbers or too few responded. This is not reported as agreement, because a diverged
        node may never reach the others' sequence number.
    """
    found: dict[int, set[str]] = {}
    for node in nodes:
        found.setdefault(node["next_sequence"], set()).add(node["state_digest"])
    if any(len(digests) > 1 for digests in found.values()):
        return False, " State digests DIFFER at one sequence number."
    if len(found) > 1:
        places = ", ".join(f"node {each['raft_id']} at {each['next_sequence']}" for each in nodes)
        return None, (f" State digests cannot be compared yet: {places}. Try again.")
    if len(nodes) < min(2, node_count):
        return None, " No state digests to compare."
    return True, " State digests agree."


def _status_json(status: NodeStatus) -> dict[str, Any]:
    return {
        **json_fields(status, "raft_id address role term"),
        "leader": status.leader_raft_id or None,
        **json_fields(status, "last_index commit_index applied_index next_sequence log_time_ns"),
        **json_fields(status, "tree_size tree_root"),
        "state_digest": status.state_digest.hex() or None,
        **json_fields(status, "ledger_id accounts=account_count open_holds=open_hold_count"),
        **json_fields(status, "live_ids=live_id_count signatures_verified log_syncs uptime_ms"),
        **json_fields(status, "version rules_version reference_window_ns"),
    }
