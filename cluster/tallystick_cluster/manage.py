"""Start, inspect, kill and stop the node processes of a cluster directory.

Each node is a process of its own session, so it outlives the command that started it; what is
known of it is in its directory: `node.pid` (process id and start, so that a reused id is not taken
for the node) and `node.log`. Nothing here keeps state in memory: every command starts from
the directory.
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
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import psutil
from cryptography.x509 import load_pem_x509_certificate

from tallystick_cluster.errors import NodeFailedError, NodeStateError, NotReadyError
from tallystick_cluster.layout import ClusterLayout, NodeAddress
from tallystick_cluster.node_status import POLL_S, STATUS_METHOD, STATUS_TIMEOUT_S, ask_node
from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.signing.read_token import METADATA_KEY, sign
from tallystick_node.directory_sync import private
from tallystick_node.launch import launch_environment
from tallystick_node.peers.identity import CERTIFICATE_FILE, IDENTITY_DIRECTORY
from tallystick_proto.v1 import ledger_pb2

PID_FILE: Final = "node.pid"
LOG_FILE: Final = "node.log"
LOG_TAIL_BYTES: Final = 2_000
# How a node's process ends with a reason (tallystick_node's __main__.py and fatal_errors.py).
_REASON: Final = re.compile(r"tallystick node(?: stops)?: (?P<why>.+)")
# A node pauses between two digests of a large state.
DIGEST_TIMEOUT_S: Final = 30.0
# Half of what nodes take: their clocks may differ from this one's by as much.
TOKEN_LIFETIME_NS: Final = 30_000_000_000
STOP_TIMEOUT_S: Final = 30.0
# A node with a long log to read answers later than that.
START_TIMEOUT_S: Final = 10.0
START_TOLERANCE_S: Final = 1.0
_START_TICKS: Final = 19  # of /proc/PID/stat, behind the name: its field 22, see proc(5)


@dataclass(frozen=True, slots=True)
class NodeState:
    """One node as it is now.

    Attributes:
        raft_id: Its Raft id.
        address: host:port of its public interface.
        pid: Its process, None when it does not run.
        status: What it says of itself, None when it does not answer.
    """

    raft_id: int
    address: str
    pid: int | None
    status: ledger_pb2.GetStatusResponse | None


def process_of(layout: ClusterLayout, raft_id: int) -> psutil.Process | None:
    """The running process of a node, if there is one."""
    path = layout.node_directory(raft_id) / PID_FILE
    try:
        content = json.loads(path.read_text())
        process = psutil.Process(content["pid"])
        running = _is_same(process, content) and not _has_ended(process)
    except (FileNotFoundError, ProcessLookupError, psutil.NoSuchProcess, ValueError, KeyError):
        return None
    return process if running else None


def _is_same(process: psutil.Process, noted: dict[str, float | str]) -> bool:
    """Whether a process is the one that was noted, and not one that got its id later."""
    if "start" in noted:
        return _start_of(process.pid) == noted["start"]
    return abs(process.create_time() - float(noted["started"])) < START_TOLERANCE_S


def _start_of(pid: int) -> str:
    """When a process started: which boot, and how many ticks after it. No clock changes that.

    Raises:
        FileNotFoundError: There is no such process.
    """
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}/{fields[_START_TICKS]}"


def start_node(
    layout: ClusterLayout, raft_id: int, *, extra_env: dict[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Starts one node in the background.

    Args:
        layout: The cluster.
        raft_id: Which node.
        extra_env: Added to the process's environment.

    Raises:
        NodeStateError: It runs already, or there is no such node.
    """
    directory = layout.node_directory(raft_id)
    if not directory.is_dir():
        raise NodeStateError(
            f"there is no node {raft_id} in {layout.directory}; if its disk is lost, "
            f"`tallystick node recover {directory}` brings it back"
        )
    if process_of(layout, raft_id) is not None:
        raise NodeStateError(f"node {raft_id} runs already")
    environment = launch_environment(os.environ) | (extra_env or {})
    with open(directory / LOG_FILE, "ab", opener=private) as log:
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
        noted = {"pid": process.pid, "started": started, "start": _start_of(process.pid)}
        _note(directory / PID_FILE, json.dumps(noted), process)
    except BaseException:
        process.kill()  # nobody would find it again
        process.wait()
        raise
    return process


def _note(path: Path, text: str, process: subprocess.Popen[bytes]) -> None:
    """Writes down which process a node is; on a full disk, once the node has made room there."""
    deadline_s = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            path.write_text(text)
        except OSError as error:
            is_late = time.monotonic() > deadline_s or process.poll() is not None
            if error.errno != errno.ENOSPC or is_late:
                raise
        else:
            return
        time.sleep(POLL_S)


def kill_node(layout: ClusterLayout, raft_id: int, signal_number: int = signal.SIGKILL) -> int:
    """Sends a signal to a node and, for SIGKILL, waits until it is gone.

    Returns:
        The process id.

    Raises:
        NodeStateError: It does not run.
    """
    process = process_of(layout, raft_id)
    if process is None:
        raise NodeStateError(f"node {raft_id} does not run")
    _send(process, signal_number)
    if signal_number == signal.SIGKILL:
        _wait_gone(process, STOP_TIMEOUT_S)
    return int(process.pid)


def stop_nodes(layout: ClusterLayout, raft_ids: Collection[int] | None = None) -> list[int]:
    """Stops running nodes in good order; one that does not end in time is killed.

    Args:
        layout: The cluster.
        raft_ids: Which nodes; None for all.

    Returns:
        Raft ids of the nodes that ran.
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
    """Sends a signal; a process that has just ended is as good as one that got it."""
    with suppress(psutil.NoSuchProcess):
        process.send_signal(signal_number)


def _wait_gone(process: psutil.Process, timeout_s: float) -> bool:
    """Waits until the process is gone, even if it is no longer our child."""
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
    """Whether it has released its files, even if nobody has collected its exit status yet.

    A killed process is called a zombie as soon as its first thread is gone; until the last one is,
    it holds its files, and the lock of its store with them.

    Raises:
        psutil.NoSuchProcess: There is no trace of it left.
    """
    return process.status() == psutil.STATUS_ZOMBIE and process.num_threads() <= 1


def _reap(pid: int) -> None:
    """Collects the exit status if the process is our child; else that is somebody else's work."""
    try:
        os.waitpid(pid, os.WNOHANG)
    except ChildProcessError:
        return


def node_states(
    layout: ClusterLayout, *, with_digest: bool = False, timeout_s: float = STATUS_TIMEOUT_S
) -> list[NodeState]:
    """Asks every node for its status; for the state digest it signs as the cluster's operator."""
    states = []
    for node in layout.nodes:
        process = process_of(layout, node.raft_id)
        status = None
        if process is not None:
            status = ask_status(layout, node.client, with_digest=with_digest, timeout_s=timeout_s)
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
    """Returns the status of the node at an address; None if it does not answer."""
    request = ledger_pb2.GetStatusRequest(with_state_digest=with_digest).SerializeToString()
    metadata = ((METADATA_KEY, _token(layout, request)),) if with_digest else None
    return ask_node(layout.ca_pem, address, request, timeout_s, metadata)


def _token(layout: ClusterLayout, request: bytes) -> bytes:
    """Proves to a node that the cluster's operator asks."""
    expires_at_ns = TimestampNs(time.time_ns() + TOKEN_LIFETIME_NS)
    return sign(
        layout.operator_key, layout.ledger_id, STATUS_METHOD, request, expires_at_ns
    ).encode()


def wait_ready(layout: ClusterLayout, timeout_s: float = 30.0, *, nodes: int | None = None) -> int:
    """Waits until ``nodes`` nodes (default: all) answer and agree on a leader.

    Returns:
        The leader's Raft id.

    Raises:
        NodeFailedError: A node's process ended.
        NotReadyError: It took longer.
    """
    wanted = len(layout.nodes) if nodes is None else nodes
    deadline_s = time.monotonic() + timeout_s
    while time.monotonic() < deadline_s:
        statuses = _who_know_a_leader(layout, _running(layout, wanted), wanted)
        leaders = {status.leader.raft_id for status in statuses}
        is_led = any(status.role == "leader" for status in statuses)
        if len(statuses) >= wanted and len(leaders) == 1 and is_led:
            return leaders.pop()
        time.sleep(POLL_S)
    message = f"no leader within {timeout_s:.0f} s; see {LOG_FILE} in the node directories"
    if expired := _expired(layout):
        message = f"certificates have expired; renew them with `tallystick node renew`: {expired}"
    raise NotReadyError(message)


def start_all(layout: ClusterLayout, timeout_s: float = 30.0) -> int:
    """Starts stopped nodes; returns the leader. Raises what `wait_ready` does."""
    for node in layout.nodes:
        if process_of(layout, node.raft_id) is None:
            start_node(layout, node.raft_id)
    return wait_ready(layout, timeout_s)


def _expired(layout: ClusterLayout) -> str:
    """The certificates of nodes that are not valid any more."""
    directories = [layout.node_directory(node.raft_id) for node in layout.nodes]
    paths = [directory / IDENTITY_DIRECTORY / CERTIFICATE_FILE for directory in directories]
    now = datetime.now(UTC)
    return ", ".join(
        str(path)
        for path in paths
        if load_pem_x509_certificate(path.read_bytes()).not_valid_after_utc < now
    )


def wait_answer(layout: ClusterLayout, raft_id: int, timeout_s: float = START_TIMEOUT_S) -> bool:
    """Waits until a node that was just started answers; False if it is not ready by then.

    Raises:
        NodeFailedError: Its process ended.
    """
    deadline_s = time.monotonic() + timeout_s
    address = next(node.client for node in layout.nodes if node.raft_id == raft_id)
    while time.monotonic() < deadline_s:
        if process_of(layout, raft_id) is None:
            raise NodeFailedError(f"node {raft_id} ended at once: {log_tail(layout, raft_id)}")
        if ask_status(layout, address, with_digest=False, timeout_s=POLL_S * 5) is not None:
            return True
        time.sleep(POLL_S)
    return False


def _running(layout: ClusterLayout, wanted: int) -> list[NodeAddress]:
    """The nodes whose processes run.

    Raises:
        NodeFailedError: They are fewer than `wanted`.
    """
    running = [node for node in layout.nodes if process_of(layout, node.raft_id) is not None]
    if len(running) < wanted:
        tails = (
            f"node {node.raft_id} ended: {log_tail(layout, node.raft_id)}"
            for node in layout.nodes
            if node not in running
        )
        raise NodeFailedError("\n".join(tails))
    return running


def _who_know_a_leader(
    layout: ClusterLayout, nodes: Sequence[NodeAddress], wanted: int
) -> list[ledger_pb2.GetStatusResponse]:
    """Asks one node after the other, and stops when fewer than `wanted` can still know a leader.

    Each question costs a handshake, and nodes that start need the processor.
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
    """Why a node ended, if the last line of its log says so; else the last lines."""
    path = layout.node_directory(raft_id) / LOG_FILE
    if not path.exists():
        return "(no log)"
    with path.open("rb") as log:
        log.seek(0, os.SEEK_END)
        log.seek(max(0, log.tell() - LOG_TAIL_BYTES))
        if log.tell():
            log.readline()  # the rest of a line
        tail = log.read().decode(errors="replace").strip()
    reason = _REASON.fullmatch(tail.rpartition("\n")[2])
    return reason["why"] if reason else tail


def cluster_directory(given: Path | None) -> Path:
    """The cluster directory of a command: as given, or ./tallystick-cluster."""
    return Path("tallystick-cluster") if given is None else given
