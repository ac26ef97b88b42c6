"""`tallystick status`: shows the state of each node in the cluster."""

from typing import Annotated, Any

import typer

from tallystick.cli.support.formatting import duration
from tallystick.cli.support.options import JsonOption, ProfileOption, session
from tallystick.cli.support.output import CommandFailed, Report, Table, fields_of
from tallystick.errors import TallystickError
from tallystick.profile import find_profile
from tallystick.reading.node_status import NodeStatus

app = typer.Typer(help="Show the status of all nodes.")

_STATUS_DEADLINE_S = 5.0


@app.command()
def status(
    digest: Annotated[
        bool,
        typer.Option("--digest", help="Compare the nodes' state digests to detect divergence."),
    ] = False,
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show each node's Raft role, term and commit index.

    Exits with code 5 if no node is reachable, or 1 if a node serves a different ledger.
    """
    nodes: list[dict[str, Any]] = []
    failure: TallystickError | None = None
    with session(profile) as opened:
        ledger_id = opened.client.ledger_id
        for endpoint in opened.client.endpoints:
            try:
                answer = opened.client.status(
                    endpoint, with_state_digest=digest, deadline_s=_STATUS_DEADLINE_S
                )
            except TallystickError as error:
                failure = error
                nodes.append({"address": endpoint, "error": error.code})
            else:
                nodes.append(_data(answer))
    answering = [node for node in nodes if "role" in node]
    if not answering and failure is not None:
        raise failure
    strangers = [node for node in answering if node["ledger_id"] != ledger_id.hex()]
    if strangers:
        raise CommandFailed(
            f"{strangers[0]['address']} serves a different ledger: {strangers[0]['ledger_id']}.",
            advice="Check the profile's endpoints and genesis.",
        )
    leader = next((node["raft_id"] for node in answering if node["role"] == "leader"), None)
    keys = ("raft_id", "address", "role", "term", "commit_index", "next_sequence", "accounts")
    data: dict[str, Any] = {
        "ledger_id": ledger_id.hex(),
        "leader": leader,
        "nodes": nodes,
    }
    facts, summary = [("profile", str(find_profile(profile) or "environment"))], ""
    window_ns = max((node["reference_window_ns"] for node in answering), default=0)
    if window_ns:
        facts.append(("references", f"with --idempotency-key refused for {duration(window_ns)}"))
    if digest:
        data["digests_agree"], summary = compare_digests(answering, len(nodes))
        facts += [(f"node {node['raft_id']}", node["state_digest"]) for node in answering]
    Report(
        data,
        f"{len(answering)} of {len(nodes)} nodes answer, {_led(leader, answering)}.{summary}",
        facts,
        table=Table(
            ("node", "address", "role", "term>", "commit>", "next sequence>", "accounts>"),
            [[str(node.get(key, "-")) for key in keys] for node in nodes],
        ),
    ).print(as_json=as_json)


def _led(leader: int | None, nodes: list[dict[str, Any]]) -> str:
    """Describes which node is the leader, according to the nodes that responded.

    The leader itself may be unreachable or missing from the profile.
    """
    if leader is not None:
        return f"node {leader} leads"
    latest = max(nodes, key=lambda node: int(node["term"]))
    return f"node {latest['leader']} is their leader" if latest["leader"] else "nobody leads"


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


def _data(status: NodeStatus) -> dict[str, Any]:
    return {
        **fields_of(status, "raft_id address role term"),
        "leader": status.leader_raft_id or None,
        **fields_of(status, "last_index commit_index applied_index next_sequence log_time_ns"),
        **fields_of(status, "tree_size tree_root"),
        "state_digest": status.state_digest.hex() or None,
        **fields_of(status, "ledger_id accounts=account_count open_holds=open_hold_count"),
        **fields_of(status, "live_ids=live_id_count signatures_verified log_syncs uptime_ms"),
        **fields_of(status, "version rules_version reference_window_ns"),
    }
