"""`tallystick cluster`: starts, stops and changes a local cluster.

All state is in the cluster's directory, so the commands work from any terminal. `up` creates the
cluster if needed and starts any stopped nodes.
"""

import shlex
import shutil
import sys
import time
from pathlib import Path
from typing import Annotated, Any

import typer

from tallystick.errors import InvalidArgument
from tallystick.marketplace import PLAN_FILE
from tallystick.profile import PATH_VARIABLE, find_profile
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.options import HoldRetentionOption, ReferenceDaysOption
from tallystick_admin.genesis_parameters import (
    DAY_NS,
    DEFAULT_HOLD_RETENTION_S,
    DEFAULT_REFERENCE_DAYS,
    GenesisParameters,
)
from tallystick_admin.node_status import STATUS_TIMEOUT_S
from tallystick_cli.commands.status.command import compare_digests
from tallystick_cli.support.output import Report, Table
from tallystick_cli.support.progress import progress
from tallystick_cluster import manage
from tallystick_cluster.errors import NodeStateError
from tallystick_cluster.layout import (
    CLUSTER_FILE,
    ClusterLayout,
    create_cluster,
    write_client_profile,
)
from tallystick_cluster.membership import add_node, remove_node, replace_node
from tallystick_cluster.port_reassignment import reassign_taken_ports
from tallystick_cluster.rolling_restart import CATCH_UP_TIMEOUT_S, restart_nodes
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import NS_PER_S
from tallystick_node.admin.key_backup import (
    KEEP_DIRECTORY,
    back_up_keys,
    key_backup_path,
)

app = typer.Typer(no_args_is_help=True, help="Start and stop a local cluster.")

_SAVE_KEYS = (
    "Before you use real money, save secret copies off this machine: the key backup {keep}, the "
    "rest of the profile with your operator key, and the ledger backup from `tallystick backup`."
)
_NODES = 3
_Json = Annotated[bool, typer.Option("--json", help="Print the result as one JSON object.")]
_Directory = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        "-d",
        envvar="TALLYSTICK_CLUSTER",
        help="Directory of the local cluster. Default: ./tallystick-cluster",
    ),
]
_Node = Annotated[int, typer.Option("--node", "-n", min=1, help="Raft ID of the node.")]


@app.command()
def up(
    nodes: Annotated[
        int | None,
        typer.Option(min=1, max=9, help=f"Number of nodes in a new cluster. Default: {_NODES}."),
    ] = None,
    reference_days: ReferenceDaysOption = None,
    hold_retention_s: HoldRetentionOption = None,
    directory: _Directory = None,
    timeout_s: Annotated[
        float, typer.Option(help="Seconds to wait for a leader to be elected.")
    ] = 60.0,
    as_json: _Json = False,
) -> None:
    """Start a local cluster, creating it first if it does not exist.

    A new cluster gets its own keys, certificates and genesis. --nodes, --reference-days and
    --hold-retention-s apply only to a new cluster.
    """
    where = manage.cluster_directory(directory)
    moved: dict[str, str] = {}
    with command_errors():
        if (where / CLUSTER_FILE).exists():
            layout = ClusterLayout.open(where)
            genesis = Genesis.decode(layout.genesis)
            _require_same(where, "--nodes", nodes, len(layout.nodes))
            days_there = genesis.reference_window_ns / DAY_NS
            _require_same(where, "--reference-days", reference_days, days_there)
            retention_s = genesis.hold_retention_ns / NS_PER_S
            _require_same(where, "--hold-retention-s", hold_retention_s, retention_s)
            if moved := reassign_taken_ports(layout):
                layout = ClusterLayout.open(where)
        else:
            terms = GenesisParameters(
                reference_days=reference_days or DEFAULT_REFERENCE_DAYS,
                hold_retention_s=hold_retention_s or DEFAULT_HOLD_RETENTION_S,
            )
            layout = make_cluster(where, nodes or _NODES, terms)
        directories = [layout.node_directory(node.raft_id) for node in layout.nodes]
        kept = [back_up_keys(each) for each in directories if not key_backup_path(each).exists()]
        leader = manage.start_all(layout, timeout_s)
        write_client_profile(layout)
    report = _status_report(layout, with_digest=False)
    count = len(layout.nodes)
    running = f"{count} nodes are running" if count > 1 else "1 node is running"
    is_new = all(node.get("next_sequence") == 1 for node in report.data["nodes"])
    for old, new in ({} if as_json else moved).items():
        typer.echo(f"Another program uses {old}, so the cluster uses {new} now.")
    Report(
        report.data | {"leader": leader, "moved": moved},
        f"{running} in {where}; node {leader} leads.",
        table=report.table,
    ).print(as_json=as_json)
    if kept and not as_json:
        typer.echo(_SAVE_KEYS.format(keep=where / KEEP_DIRECTORY))
    if not as_json:
        typer.echo(_next_steps(where, is_new=is_new))


def _require_same(where: Path, option: str, wanted: int | None, there: float) -> None:
    """Raises `InvalidArgument` if an option conflicts with the existing cluster."""
    if wanted not in {None, there}:
        raise InvalidArgument(
            f"The cluster in {where} was created with {option} {there:g}, which cannot be changed.",
            advice=f"Omit {option}, or choose another directory with --dir.",
        )


def _next_steps(where: Path, *, is_new: bool) -> str:
    """Returns the suggested command to print after the cluster has started.

    It works exactly as printed, from the current directory.
    """
    title, step = "To see the nodes' status:", "status"
    if (where / PLAN_FILE).exists():
        title, step = "To set up the marketplace from its plan:", "marketplace set-up"
    elif is_new:
        title, step = "To register a bank, a customer and a seller:", "principal new bank acme shop"
    program = "tallystick" if shutil.which("tallystick") else shlex.quote(sys.argv[0])
    lines = [f"{program} {step}"]
    found = find_profile()
    if found is None or found.parent.resolve() != where.resolve():
        lines.insert(0, f"export {PATH_VARIABLE}={shlex.quote(str(where.resolve()))}")
    return "\n".join([title, *(f"  {line}" for line in lines)])


def make_cluster(directory: Path, nodes: int, terms: GenesisParameters) -> ClusterLayout:
    """Creates a local cluster and an operator profile, without starting any node.

    Raises:
        CommandFailed: The cluster cannot be created in the directory.
        InvalidArgument: The genesis parameters are invalid.
    """
    try:
        with command_errors(directory):
            return create_cluster(directory, node_count=nodes, now_ns=time.time_ns(), terms=terms)
    except LedgerError as error:
        raise InvalidArgument(f"Invalid genesis: {error}.") from error


@app.command()
def status(
    directory: _Directory = None,
    digest: Annotated[
        bool,
        typer.Option("--digest", help="Compare the nodes' state digests to detect divergence."),
    ] = False,
    as_json: _Json = False,
) -> None:
    """Show the process and Raft state of each node in the local cluster.

    Exits with code 0 even if no node is running.
    """
    _status_report(_load_layout(directory), with_digest=digest).print(as_json=as_json)


@app.command()
def down(directory: _Directory = None, as_json: _Json = False) -> None:
    """Stop all nodes of the local cluster. Their data is kept."""
    layout = _load_layout(directory)
    with command_errors():
        stopped = manage.stop_nodes(layout)
    Report({"stopped": stopped}, f"Stopped {_format_node_ids(stopped)}.").print(as_json=as_json)


@app.command()
def restart(
    rolling: Annotated[
        bool,
        typer.Option(
            "--rolling/--at-once",
            help="Restart one node at a time without downtime, or all nodes at once.",
        ),
    ] = True,
    directory: _Directory = None,
    timeout_s: Annotated[
        float, typer.Option(help="Seconds to wait for each node to restart and catch up.")
    ] = CATCH_UP_TIMEOUT_S,
    as_json: _Json = False,
) -> None:
    """Restart all nodes of the local cluster, one at a time by default.

    The leader restarts last. If a node fails to come back, the remaining nodes are not restarted.
    """
    layout = _load_layout(directory)
    with command_errors():
        if rolling:
            restarted = restart_nodes(layout, timeout_s)
        else:
            manage.stop_nodes(layout)
            restarted = [node.raft_id for node in layout.nodes]
        leader = manage.start_all(layout, timeout_s)
    Report(
        {"restarted": restarted, "leader": leader},
        f"Restarted {_format_node_ids(restarted)}; node {leader} leads.",
    ).print(as_json=as_json)


@app.command()
def kill(node: _Node, directory: _Directory = None, as_json: _Json = False) -> None:
    """Kill a node of the local cluster with SIGKILL, to simulate a crash."""
    with command_errors():
        pid = manage.kill_node(_load_layout(directory), node)
    Report({"killed": node, "pid": pid}, f"Killed node {node} (process {pid}).").print(
        as_json=as_json
    )


@app.command()
def start(node: _Node, directory: _Directory = None, as_json: _Json = False) -> None:
    """Start a stopped node of the local cluster."""
    with command_errors():
        layout = _load_layout(directory)
        process = manage.start_node(layout, node)
        answers = manage.wait_answer(layout, node)
    said = (
        f"Started node {node}." if answers else f"Node {node} has started and is replaying its log."
    )
    Report({"started": node, "pid": process.pid}, said).print(as_json=as_json)


@app.command()
def add(directory: _Directory = None, as_json: _Json = False) -> None:
    """Add a node to the running local cluster and wait until it can vote."""
    layout = _load_layout(directory)
    with command_errors(), progress("copying the log") as on_copied:
        larger = add_node(layout, on_copied)
    raft_id = larger.nodes[-1].raft_id
    Report(
        {"added": raft_id, "nodes": [node.raft_id for node in larger.nodes]},
        f"Node {raft_id} has joined: {len(larger.nodes)} nodes vote.",
    ).print(as_json=as_json)


@app.command()
def remove(node: _Node, directory: _Directory = None, as_json: _Json = False) -> None:
    """Permanently remove a node from the running local cluster.

    The node's directory is not deleted.
    """
    layout = _load_layout(directory)
    with command_errors():
        smaller = remove_node(layout, node)
    Report(
        {"removed": node, "nodes": [each.raft_id for each in smaller.nodes]},
        f"Node {node} has left: {len(smaller.nodes)} nodes vote. "
        f"{layout.node_directory(node)} is no longer needed.",
    ).print(as_json=as_json)


@app.command()
def replace(node: _Node, directory: _Directory = None, as_json: _Json = False) -> None:
    """Replace a node of the local cluster: add a new node, then remove the old one.

    The old node need not be running. It is removed once the new node can vote.
    """
    layout, began_s = _load_layout(directory), time.monotonic()
    with command_errors():
        if node not in [each.raft_id for each in layout.nodes]:
            raise NodeStateError(f"node {node} not found in {layout.directory}")
        with progress("copying the log") as on_copied:
            changed = replace_node(layout, node, on_copied)
    raft_id, seconds = changed.nodes[-1].raft_id, time.monotonic() - began_s
    Report(
        {"removed": node, "added": raft_id, "seconds": round(seconds, 1)},
        f"Node {raft_id} replaced node {node} after {seconds:.1f} s.",
    ).print(as_json=as_json)


def _load_layout(directory: Path | None) -> ClusterLayout:
    where = manage.cluster_directory(directory)
    is_inside = directory is None and not where.exists() and Path(CLUSTER_FILE).exists()
    with command_errors():
        return ClusterLayout.open(Path() if is_inside else where)


def _status_report(layout: ClusterLayout, *, with_digest: bool) -> Report:
    timeout_s = manage.DIGEST_TIMEOUT_S if with_digest else STATUS_TIMEOUT_S
    states = manage.node_states(layout, with_digest=with_digest, timeout_s=timeout_s)
    nodes: list[dict[str, Any]] = []
    for state in states:
        entry: dict[str, Any] = {
            "raft_id": state.raft_id,
            "address": state.address,
            "pid": state.pid,
        }
        if state.status is not None:
            entry |= {
                "role": state.status.role,
                "term": state.status.term,
                "commit_index": state.status.commit_index,
                "applied_index": state.status.applied_index,
                "next_sequence": state.status.next_sequence,
                "tree_size": state.status.tree_size,
                "accounts": state.status.account_count,
                "open_holds": state.status.open_hold_count,
            }
            if with_digest:
                entry["state_digest"] = state.status.state_digest.hex()
        nodes.append(entry)
    answering = [entry for entry in nodes if "role" in entry]
    leader = next((entry["raft_id"] for entry in answering if entry["role"] == "leader"), None)
    led = "no leader" if leader is None else f"node {leader} leads"
    summary = f"{len(answering)} of {len(nodes)} nodes respond, {led}."
    data: dict[str, Any] = {"directory": str(layout.directory), "leader": leader, "nodes": nodes}
    if with_digest:
        data["digests_agree"], verdict = compare_digests(answering, len(nodes))
        summary += verdict
    columns = ("node", "address", "process>", "role", "term>", "commit>", "next sequence>")
    keys = ("raft_id", "address", "pid", "role", "term", "commit_index", "next_sequence")
    rows = [["-" if entry.get(key) is None else str(entry[key]) for key in keys] for entry in nodes]
    return Report(data, summary, table=Table(columns, rows))


def _format_node_ids(raft_ids: list[int]) -> str:
    if not raft_ids:
        return "nothing: no node was running"
    return f"node{'s' if len(raft_ids) > 1 else ''} {', '.join(map(str, raft_ids))}"
