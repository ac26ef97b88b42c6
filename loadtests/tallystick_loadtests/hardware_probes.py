"""Measures the benchmark machine, so that results can be compared across machines.

Each probe runs for a fraction of a second. The disk probe uses the cluster's disk.
"""

import hashlib
import os
import platform
import re
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick_core import Kernel

from tallystick_loadtests.echo import echo_calls_per_s
from tallystick_loadtests.errors import UnsuitableDiskError

PROBE_S: Final = 0.5
SYNC_BYTES: Final = 512
MIB: Final = 1 << 20
MEMORY_FILE_SYSTEMS: Final = frozenset({"tmpfs", "ramfs", "devtmpfs"})
SEED: Final = bytes(32)


@dataclass(frozen=True, slots=True)
class Machine:
    """A machine's rates of signature checks, disk syncs, hashing and gRPC calls.

    Attributes:
        verify_per_s: Ed25519 verifications on one thread, batched per message.
        fdatasync_per_s: Synced appends of 512 bytes.
        sha256_mib_per_s: SHA-256 throughput on 1 MiB buffers.
        echo_calls_per_s: Calls to a gRPC echo server, with 64 in flight.
    """

    verify_per_s: float
    fdatasync_per_s: float
    sha256_mib_per_s: float
    echo_calls_per_s: float


def file_system_type(directory: Path) -> str:
    path = directory.resolve()
    best, kind = "", "unknown"
    for line in Path("/proc/mounts").read_text().splitlines():
        _, mount, mount_kind, *_ = line.split()
        inside = mount == "/" or path == Path(mount) or Path(mount) in path.parents
        if inside and len(mount) >= len(best):
            best, kind = mount, mount_kind
    return kind


def require_disk(directory: Path) -> None:
    """Raises `UnsuitableDiskError` if `directory` is on a memory file system."""
    kind = file_system_type(directory)
    if kind in MEMORY_FILE_SYSTEMS:
        raise UnsuitableDiskError(
            f"{directory} is on {kind}, where fsync has no effect; choose a real disk with --dir"
        )


def probe(directory: Path, kernel: Kernel, message: bytes, now_ns: int) -> Machine:
    """Measures the machine, using `message` for the signature verification rate.

    `directory` selects the disk to measure. `message` must contain small envelopes that `kernel`
    would admit at `now_ns`.
    """
    buffer = bytes(MIB)
    return Machine(
        verify_per_s=round(_verify_per_s(kernel, message, now_ns), 1),
        fdatasync_per_s=round(_fdatasync_per_s(directory), 1),
        sha256_mib_per_s=round(_measure_rate(lambda: hashlib.sha256(buffer).digest()), 1),
        echo_calls_per_s=round(echo_calls_per_s(PROBE_S), 1),
    )


def _measure_rate(work: Callable[[], object]) -> float:
    count = 0
    started_s = time.perf_counter()
    while (elapsed_s := time.perf_counter() - started_s) < PROBE_S:
        work()
        count += 1
    return count / elapsed_s


def _verify_per_s(kernel: Kernel, message: bytes, now_ns: int) -> float:
    def verify() -> int:
        return kernel.admit([message], now_ns).verify(SEED, 1)

    return verify() * _measure_rate(verify)


def _fdatasync_per_s(directory: Path) -> float:
    path = directory / "sync-probe"
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)

    def append() -> None:
        os.write(descriptor, bytes(SYNC_BYTES))
        os.fdatasync(descriptor)

    try:
        return _measure_rate(append)
    finally:
        os.close(descriptor)
        path.unlink()


def processor() -> str:
    """Returns this machine's CPU model and core count."""
    listed = re.search(r"^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    # /proc/cpuinfo has no model name on ARM.
    return f"{listed[1] if listed else platform.machine()}, {os.cpu_count()} cores"


def git_commit() -> str:
    try:
        done = subprocess.run(
            ["git", "rev-parse", "HEAD"],  # noqa: S607 - whichever git the user has
            cwd=Path(__file__).parent,
            capture_output=True,
            text=True,
            check=True,
        )
    except (OSError, subprocess.CalledProcessError):
        return "unknown"
    return done.stdout.strip()
