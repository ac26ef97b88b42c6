"""Reads the counters of the nodes and processes."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

import psutil

from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import node_states, process_of
from tallystick_loadtests.errors import NodeSilentError
from tallystick_node.storage.disk_space import RESERVE_FILE

Count = TypeVar("Count", int, float)
MIB: Final = 1 << 20
# What `stat` calls a block, whatever the file system's own.
STAT_BLOCK_BYTES: Final = 512
# A node that waits for its disk after a load answers late.
PATIENCE_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class Usage:
    """Counters at one moment; processes are `client`, `node1` and so on.

    Attributes:
        signatures: Verified so far, by node.
        syncs: fsyncs of the log so far, by node.
        cpu_s: User and system time so far, by process.
        rss_mib: Resident memory, by process.
        disk_bytes: Of node 1's directory, without free room that it keeps.
        leader: Name of the node that leads; empty if nobody does.
    """

    signatures: dict[str, int]
    syncs: dict[str, int]
    cpu_s: dict[str, float]
    rss_mib: dict[str, float]
    disk_bytes: int
    leader: str

    @classmethod
    def of(cls, layout: ClusterLayout, client: psutil.Process | None = None) -> "Usage":
        """Reads the counters.

        Args:
            layout: The cluster.
            client: The process that makes the load; None for this one.

        Raises:
            NodeSilentError: A node does not answer.
        """
        process = psutil.Process() if client is None else client
        cpu_s = {"client": cpu_seconds(process)}
        rss_mib = {"client": rounded_mib(process)}
        signatures, syncs, leader = {}, {}, ""
        for state in node_states(layout, timeout_s=PATIENCE_S):
            node = process_of(layout, state.raft_id)
            if state.status is None or node is None:
                raise NodeSilentError(f"node {state.raft_id} does not answer")
            name = f"node{state.raft_id}"
            signatures[name] = state.status.signatures_verified
            syncs[name] = state.status.log_syncs
            cpu_s[name] = cpu_seconds(node)
            rss_mib[name] = rounded_mib(node)
            if state.status.role == "leader":
                leader = name
        disk_bytes = directory_bytes(layout.node_directory(1))
        return cls(signatures, syncs, cpu_s, rss_mib, disk_bytes, leader)


def cpu_seconds(process: psutil.Process) -> float:
    """User and system time of a process."""
    times = process.cpu_times()
    return float(times.user + times.system)


def rounded_mib(process: psutil.Process) -> float:
    """Resident memory of a process."""
    return round(process.memory_info().rss / MIB, 1)


def directory_bytes(directory: Path) -> int:
    """Bytes on disk below a node's directory, without the free room that its store keeps."""
    total = 0
    for path in directory.rglob("*"):
        if path.name == RESERVE_FILE:
            continue
        try:
            status = path.stat()
        except FileNotFoundError:  # a running node removes files
            continue
        total += status.st_blocks * STAT_BLOCK_BYTES
    return total


def growth(after: dict[str, Count], before: dict[str, Count]) -> dict[str, Count]:
    """By how much counters grew; CPU times to a hundredth of a second."""
    return {name: round(after[name] - before[name], 2) for name in after}
