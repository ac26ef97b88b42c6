"""Samples the resource use of the client and the nodes."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, TypeVar

import psutil

from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import node_states, process_of
from tallystick_loadtests.errors import NodeUnresponsiveError
from tallystick_node.storage.disk_space import RESERVE_FILE

Count = TypeVar("Count", int, float)
MIB: Final = 1 << 20
# The unit of `st_blocks`, regardless of the file system's block size.
STAT_BLOCK_BYTES: Final = 512
# After heavy load, a node that is waiting for its disk responds slowly.
PATIENCE_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class Usage:
    """A snapshot of the CPU, memory, disk and counters of the client and nodes.

    Processes are named `client`, `node1` and so on.

    Attributes:
        signatures: Number of signatures verified so far, by node.
        syncs: Number of log fsyncs so far, by node.
        cpu_s: User plus system CPU time so far, by process.
        rss_mib: Resident memory, by process.
        disk_bytes: Disk use of node 1, excluding its reserved free space.
        leader: The leader's name, or empty if there is none.
        leader_threads_s: The CPU time of each of the leader's threads so far, by thread id.
    """

    signatures: dict[str, int]
    syncs: dict[str, int]
    cpu_s: dict[str, float]
    rss_mib: dict[str, float]
    disk_bytes: int
    leader: str
    leader_threads_s: dict[int, float] = field(default_factory=dict)

    @classmethod
    def of(cls, layout: ClusterLayout, client: psutil.Process | None = None) -> "Usage":
        """Takes a snapshot, raising `NodeUnresponsiveError` if a node does not respond.

        `client` is the load-generating process, by default the current one.
        """
        process = psutil.Process() if client is None else client
        cpu_s = {"client": cpu_seconds(process)}
        rss_mib = {"client": rounded_mib(process)}
        signatures, syncs, leader, threads_s = {}, {}, "", {}
        for state in node_states(layout, timeout_s=PATIENCE_S):
            node = process_of(layout, state.raft_id)
            if state.status is None or node is None:
                raise NodeUnresponsiveError(f"node {state.raft_id} is not responding")
            name = f"node{state.raft_id}"
            signatures[name] = state.status.signatures_verified
            syncs[name] = state.status.log_syncs
            cpu_s[name] = cpu_seconds(node)
            rss_mib[name] = rounded_mib(node)
            if state.status.role == "leader":
                leader, threads_s = name, thread_seconds(node)
        disk_bytes = directory_bytes(layout.node_directory(1))
        return cls(signatures, syncs, cpu_s, rss_mib, disk_bytes, leader, threads_s)


def cpu_seconds(process: psutil.Process) -> float:
    """Returns a process's user plus system CPU time in seconds."""
    times = process.cpu_times()
    return float(times.user + times.system)


def thread_seconds(process: psutil.Process) -> dict[int, float]:
    """Returns each thread's CPU time by its id, or nothing where only root may read it (macOS)."""
    try:
        return {each.id: each.user_time + each.system_time for each in process.threads()}
    except psutil.AccessDenied:
        return {}


def busiest_thread_s(after: dict[int, float], before: dict[int, float]) -> float:
    """Returns the most CPU time that a thread has used between two calls of `thread_seconds`."""
    return max((used_s - before.get(thread, 0) for thread, used_s in after.items()), default=0)


def rounded_mib(process: psutil.Process) -> float:
    return round(process.memory_info().rss / MIB, 1)


def directory_bytes(directory: Path) -> int:
    """Returns the disk space that a directory uses, excluding the file that only reserves space."""
    total = 0
    for path in directory.rglob("*"):
        if path.name == RESERVE_FILE:
            continue
        try:
            status = path.stat()
        except FileNotFoundError:  # a running node may delete files during the scan
            continue
        total += status.st_blocks * STAT_BLOCK_BYTES
    return total


def growth(after: dict[str, Count], before: dict[str, Count]) -> dict[str, Count]:
    return {name: round(after[name] - before[name], 2) for name in after}
