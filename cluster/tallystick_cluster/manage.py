"""Starts, stops and monitors the node processes of a local cluster.

Each node runs in its own session, so it outlives the command that started it. Its directory holds
`node.pid` (the PID and start time, to detect PID reuse) and `node.log`. No state is kept in memory,
so every command works from the directory alone.
"""

import errno
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psutil

from tallystick_admin.errors import NodeFailedError, NotReadyError
from tallystick_admin.node_status import POLL_S, STATUS_METHOD, STATUS_TIMEOUT_S, request_status
from tallystick_cluster.certificate_dates import read_validities
from tallystick_cluster.errors import NodeStateError
from tallystick_cluster.layout import ClusterLayout, NodeAddress
from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.signing.read_token import METADATA_KEY, sign
from tallystick_node.limits import PROGRESS_INTERVAL_S
from tallystick_node.portability import process_identity
from tallystick_node.process_setup import launch_environment
from tallystick_proto.durable_files import owner_only_opener
from tallystick_proto.v1 import ledger_pb2

PID_FILE: Final = "node.pid"
LOG_FILE: Final = "node.log"
LOG_TAIL_BYTES: Final = 2_000
# Matches a node's exit message (tallystick_node's __main__.py and fatal_errors.py).
_REASON: Final = re.compile(r"tallystick node(?: stops)?: (?P<why>.+)")
# Matches the progress events of a start (tallystick_node's applying/replay.py).
_LOADING: Final = re.compile("loading the snapshot|snapshot loaded|replaying the log")
# A node rate-limits digests, and needs several seconds for each million recent calls.
DIGEST_TIMEOUT_S: Final = 900.0
# A node that gives no plain status within this time is not asked for its digest.
_RESPONSE_TIMEOUT_S: Final = 30.0
# Half the maximum that nodes accept, to allow for clock skew.
TOKEN_LIFETIME_NS: Final = 30_000_000_000
STOP_TIMEOUT_S: Final = 30.0
# A node with a long log to replay can take longer than this.
START_TIMEOUT_S: Final = 10.0
START_TOLERANCE_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class NodeState:
    """A local node's process ID and status, each None if unavailable."""

    raft_id: int
    address: str
    pid: int | None
    status: ledger_pb2.GetStatusResponse | None


def process_of(layout: ClusterLayout, raft_id: int) -> psutil.Process | None:
    path = layout.node_directory(raft_id) / PID_FILE
    try:
        content = json.loads(path.read_text())
        process = psutil.Process(content["pid"])
        running = _is_same(process, content) and not _has_ended(process)
    except (FileNotFoundError, ProcessLookupError, psutil.NoSuchProcess, ValueError, KeyError):
        return None
    return process if running else None


def _is_same(process: psutil.Process, noted: dict[str, float | str]) -> bool:
    """Returns whether a process is the one that the PID file recorded, and not a later process that
    reused the PID.
    """
    if noted.get("start"):
        return process_identity(process.pid) == noted["start"]
    return abs(process.create_time() - float(noted["started"])) < START_TOLERANCE_S


def start_node(
    layout: ClusterLayout, raft_id: int, *, extra_env: dict[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Starts a node as a detached process and writes its PID file.

    `extra_env` is added to the process's environment.

    Raises:
        NodeStateError: The node is already running or does not exist.
    """
    directory = layout.node_directory(raft_id)
    if not directory.is_dir():
        raise NodeStateError(
            f"node {raft_id} not found in {layout.directory}; if its disk is lost, run "
            f"`tallystick node recover {directory}`, or `tallystick restore` with a backup if most "
            "nodes are lost"
        )
    if process_of(layout, raft_id) is not None:
        raise NodeStateError(f"node {raft_id} is already running")
    environment = launch_environment(os.environ) | (extra_env or {})
    with open(directory / LOG_FILE, "ab", opener=owner_only_opener) as log:
        process = subprocess.Popen(
            [sys.executable, "-m", "tallystick_node", str(directory)],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            env=environment,
            start_new_session=True,
        )
    try:
        started = psutil.Process(process.pid).create_time()
        noted = {"pid": process.pid, "started": started, "start": process_identity(process.pid)}
        _write_pid_file(directory / PID_FILE, json.dumps(noted), process)
    except BaseException:
        process.kill()  # without a PID file, the process would be orphaned
        process.wait()
        raise
    return process


def _write_pid_file(path: Path, text: str, process: subprocess.Popen[bytes]) -> None:
    """Writes a node's PID file. If the disk is full, retries until the node has freed some
    space.
    """
    deadline_s = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            path.write_text(text)
        except OSError as error:
            is_late = time.monotonic() > deadline_s or process.poll() is not None
            if error.errno not in {errno.ENOSPC, errno.EDQUOT} or is_late:
                raise
        else:
            return
        time.sleep(POLL_S)


def kill_node(layout: ClusterLayout, raft_id: int, signal_number: int = signal.SIGKILL) -> int:
    """Sends a signal to a node and returns its PID. After SIGKILL, waits for the exit.

    Raises:
        NodeStateError: The node is not running.
    """
    process = process_of(layout, raft_id)
    if process is None:
        raise NodeStateError(f"node {raft_id} is not running")
    _send(process, signal_number)
    if signal_number == signal.SIGKILL:
        _wait_gone(process, STOP_TIMEOUT_S)
    return int(process.pid)


def stop_nodes(layout: ClusterLayout, raft_ids: Collection[int] | None = None) -> list[int]:
    """Stops nodes gracefully, killing any that do not exit in time.

    `raft_ids` defaults to all nodes. Returns the IDs of the nodes that were running.
    """
    running = {
        node.raft_id: process
        for node in layout.nodes
        if (raft_ids is None or node.raft_id in raft_ids)
        and (process := process_of(layout, node.raft_id)) is not None
    }
    for process in running.values():
        _send(process, signal.SIGTERM)
    for raft_id, process in running.items():
        if not _wait_gone(process, STOP_TIMEOUT_S):
            _send(process, signal.SIGKILL)
            _wait_gone(process, STOP_TIMEOUT_S)
        (layout.node_directory(raft_id) / PID_FILE).unlink(missing_ok=True)
    return list(running)


def _send(process: psutil.Process, signal_number: int) -> None:
    """Sends a signal, ignoring a process that has already exited."""
    with suppress(psutil.NoSuchProcess):
        process.send_signal(signal_number)


def _wait_gone(process: psutil.Process, timeout_s: float) -> bool:
    """Waits for a process to exit. Returns False on timeout."""
    deadline_s = time.monotonic() + timeout_s
    while time.monotonic() < deadline_s:
        try:
            if not process.is_running() or _has_ended(process):
                _reap(process.pid)
                return True
        except psutil.NoSuchProcess:
            return True
        time.sleep(POLL_S)
    return False


def _has_ended(process: psutil.Process) -> bool:
    """Returns whether a process is a zombie with no threads still running.

    A killed process becomes a zombie when its main thread exits, but keeps its files and database
    lock until its last thread exits.

    Raises:
        psutil.NoSuchProcess: The process no longer exists.
    """
    return process.status() == psutil.STATUS_ZOMBIE and process.num_threads() <= 1


def _reap(pid: int) -> None:
    """Reaps an exited process if it is a child of this one."""
    try:
        os.waitpid(pid, os.WNOHANG)
    except ChildProcessError:
        return


def node_states(
    layout: ClusterLayout, *, with_digest: bool = False, timeout_s: float = STATUS_TIMEOUT_S
) -> list[NodeState]:
    """Returns the process and status of each node.

    Digest requests are signed with the cluster's operator key.
    """
    states = []
    for node in layout.nodes:
        process = process_of(layout, node.raft_id)
        status = None
        if process is not None:
            first_s = min(timeout_s, _RESPONSE_TIMEOUT_S) if with_digest else timeout_s
            status = ask_status(layout, node.client, timeout_s=first_s)
        if status is not None and with_digest:
            status = ask_status(layout, node.client, with_digest=True, timeout_s=timeout_s)
        pid = None if process is None else process.pid
        states.append(NodeState(node.raft_id, node.client, pid, status))
    return states


def ask_status(
    layout: ClusterLayout,
    address: str,
    *,
    with_digest: bool = False,
    timeout_s: float = STATUS_TIMEOUT_S,
) -> ledger_pb2.GetStatusResponse | None:
    """Requests a node's status. Returns None if the node does not respond."""
    request = ledger_pb2.GetStatusRequest(with_state_digest=with_digest).SerializeToString()
    metadata = ((METADATA_KEY, _status_token(layout, request)),) if with_digest else None
    return request_status(layout.ca_pem, address, request, timeout_s, metadata)


def _status_token(layout: ClusterLayout, request: bytes) -> bytes:
    """Signs a status request with the operator's key, which a node requires before it reports its
    state digest.
    """
    expires_at_ns = TimestampNs(time.time_ns() + TOKEN_LIFETIME_NS)
    return sign(
        layout.operator_key, layout.ledger_id, STATUS_METHOD, request, expires_at_ns
    ).encode()


def wait_ready(layout: ClusterLayout, timeout_s: float = 30.0, *, nodes: int | None = None) -> int:
    """Waits until the nodes agree on a leader, and returns the leader's Raft ID.

    `nodes` is the number of nodes that must respond, and defaults to all. The timeout does not run
    while a node is loading its state.

    Raises:
        NodeFailedError: A node's process exited.
        NotReadyError: The timeout expired.
    """
    wanted = len(layout.nodes) if nodes is None else nodes
    deadline_s = time.monotonic() + timeout_s
    while time.monotonic() < deadline_s:
        statuses = _statuses_with_leader(layout, _require_running(layout, wanted), wanted)
        leaders = {status.leader.raft_id for status in statuses}
        is_led = any(status.role == "leader" for status in statuses)
        if len(statuses) >= wanted and len(leaders) == 1 and is_led:
            return leaders.pop()
        time.sleep(POLL_S)
        if is_loading(layout):
            deadline_s = time.monotonic() + timeout_s
    raise no_leader_error(layout, timeout_s)


def no_leader_error(layout: ClusterLayout, timeout_s: float) -> NotReadyError:
    """Returns the error for a cluster that has not elected a leader within `timeout_s`."""
    message = (
        f"no leader was elected within {timeout_s:.0f} s; see {LOG_FILE} in the node directories"
    )
    if expired := _expired_certificates(layout):
        message = f"certificates have expired; renew them with `tallystick node renew`: {expired}"
    return NotReadyError(message)


def is_loading(layout: ClusterLayout) -> bool:
    """Returns whether a node has just logged progress in loading its state."""
    for node in layout.nodes:
        if _LOADING.search(log_tail(layout, node.raft_id).rpartition("\n")[2]):
            logged_s = (layout.node_directory(node.raft_id) / LOG_FILE).stat().st_mtime
            if abs(time.time() - logged_s) < 2 * PROGRESS_INTERVAL_S:
                return True
    return False


def start_all(layout: ClusterLayout, timeout_s: float = 30.0) -> int:
    """Starts all stopped nodes, waits for a leader and returns its Raft ID.

    Raises the same errors as `wait_ready`.
    """
    # A node without a directory fails last, because its recovery needs the others to run.
    for node in sorted(layout.nodes, key=lambda x: not layout.node_directory(x.raft_id).is_dir()):
        if process_of(layout, node.raft_id) is None:
            start_node(layout, node.raft_id)
    return wait_ready(layout, timeout_s)


def _expired_certificates(layout: ClusterLayout) -> str:
    """Returns the paths of any expired node certificates, separated by commas."""
    found = read_validities(layout).values()
    return ", ".join(str(each.path) for each in found if each.ends_s < time.time())


def wait_answer(layout: ClusterLayout, raft_id: int, timeout_s: float = START_TIMEOUT_S) -> bool:
    """Waits until a node responds to status requests. Returns False on timeout.

    Raises:
        NodeFailedError: The node's process exited.
    """
    deadline_s = time.monotonic() + timeout_s
    address = next(node.client for node in layout.nodes if node.raft_id == raft_id)
    while time.monotonic() < deadline_s:
        if process_of(layout, raft_id) is None:
            raise NodeFailedError(
                f"node {raft_id} exited during startup: {log_tail(layout, raft_id)}"
            )
        if ask_status(layout, address, with_digest=False, timeout_s=POLL_S * 5) is not None:
            return True
        time.sleep(POLL_S)
    return False


def _require_running(layout: ClusterLayout, wanted: int) -> list[NodeAddress]:
    """Returns the running nodes, or raises `NodeFailedError` if fewer than `wanted`."""
    running = [node for node in layout.nodes if process_of(layout, node.raft_id) is not None]
    if len(running) < wanted:
        tails = (
            f"node {node.raft_id} exited: {log_tail(layout, node.raft_id)}"
            for node in layout.nodes
            if node not in running
        )
        raise NodeFailedError("\n".join(tails))
    return running


def _statuses_with_leader(
    layout: ClusterLayout, nodes: Sequence[NodeAddress], wanted: int
) -> list[ledger_pb2.GetStatusResponse]:
    """Returns the status of each node that knows of a leader.

    Stops early once `wanted` can no longer be reached, because each request costs a TLS handshake
    and starting nodes need the CPU.
    """
    statuses: list[ledger_pb2.GetStatusResponse] = []
    for place, node in enumerate(nodes):
        if len(statuses) + len(nodes) - place < wanted:
            break
        status = ask_status(layout, node.client, with_digest=False)
        if status is not None and status.HasField("leader"):
            statuses.append(status)
    return statuses


def log_tail(layout: ClusterLayout, raft_id: int) -> str:
    """Returns a node's exit reason from its log, or else the log's last lines."""
    path = layout.node_directory(raft_id) / LOG_FILE
    if not path.exists():
        return "(no log)"
    with path.open("rb") as log:
        log.seek(0, os.SEEK_END)
        log.seek(max(0, log.tell() - LOG_TAIL_BYTES))
        if log.tell():
            log.readline()  # skip the partial first line
        tail = log.read().decode(errors="replace").strip()
    reason = _REASON.fullmatch(tail.rpartition("\n")[2])
    return reason["why"] if reason else tail


def cluster_directory(given: Path | None) -> Path:
    return Path("tallystick-cluster") if given is None else given
