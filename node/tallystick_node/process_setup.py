"""Process setup: environment variables, and limits on CPU, memory and file descriptors.

By default, glibc returns a freed megabyte to the OS, and each new one then causes 256 page faults.
Blocks are allocated and freed hundreds of times per second, so the first malloc settings below add
15 to 20 % throughput (measured on bulk transfers). They only work if set before the process starts.
Launchers should merge `LAUNCH_ENV` into the environment; a node started without it re-executes
itself.

gRPC's own logging is reduced because it reports every closed connection.

The common limit of 1,024 open files is too low for a store and a few hundred clients, so the node
raises it, up to the hard limit.
"""

import math
import os
import resource
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path, PurePath
from typing import Final

from tallystick_node.errors import StartRefusedError
from tallystick_node.limits import FEWEST_FILES, MAX_CLIENT_LINKS, MAX_CONNECTIONS, OWN_FILES
from tallystick_node.portability import PROC, read_counters, resident_bytes, usable_processor_count

OWN_GROUPS_FILE: Final = Path("/proc/self/cgroup")
GROUPS_DIRECTORY: Final = Path("/sys/fs/cgroup")
# For cgroups v2 and v1: the file with the limit, and the counters of memory that cannot be freed.
_MEMORY_FILES: Final = {
    "memory.max": ("anon", "shmem"),
    "memory.limit_in_bytes": ("total_rss", "total_shmem"),
}
LAUNCH_ENV: Final[Mapping[str, str]] = {
    "MALLOC_MMAP_THRESHOLD_": str(32 * 1024 * 1024),  # the maximum that glibc before 2.35 accepts
    "MALLOC_TRIM_THRESHOLD_": str(1024 * 1024 * 1024),
    "MALLOC_TOP_PAD_": str(64 * 1024 * 1024),
    "MALLOC_ARENA_MAX": "2",  # each further arena keeps its own free pages, and that padding
    "GRPC_VERBOSITY": "ERROR",
}


def launch_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns `environment` with the node's defaults added for unset variables."""
    return {**LAUNCH_ENV, **environment}


def restart_with_environment() -> None:
    """Re-executes the process if it lacks the node's default environment variables.

    Keeps the process id. Does nothing if `sys.argv` is not the real command line, as in a test.
    """
    environment, arguments = launch_environment(os.environ), sys.argv[1:]
    is_own = sys.orig_argv[len(sys.orig_argv) - len(arguments) :] == arguments
    if is_own and environment != dict(os.environ):
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)  # noqa: S606


def reexec_process() -> None:
    """Re-executes this process, with the same process id and command line."""
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606


def processor_count() -> int:
    """Returns the number of usable CPUs, given CPU affinity and cgroup quotas."""
    groups = _control_groups("cpu")
    quotas = [math.ceil(quota) for group in groups if (quota := _cpu_quota(group)) > 0]
    return min([usable_processor_count(), *quotas])


def memory_limit_bytes() -> int:
    """Returns how large this process can grow beside the others, or 0 if that is unknown."""
    available_kib = read_counters(PROC / "meminfo").get("MemAvailable")
    if available_kib is None:
        return 0
    in_groups = map(_free_memory_bytes, _control_groups("memory"))
    return resident_bytes() + int(min([1024 * available_kib, *in_groups]))


def _free_memory_bytes(group: Path) -> float:
    """Returns what a cgroup's memory limit leaves. The page cache counts as free."""
    usage = read_counters(group / "memory.stat")
    for limit_file, counters in _MEMORY_FILES.items():
        with suppress(OSError, ValueError):  # no limit: the file is missing or contains `max`
            limit_bytes = int((group / limit_file).read_text())
            return max(0, limit_bytes - sum(usage.get(name, 0) for name in counters))
    return math.inf


def _control_groups(controller: str) -> Iterator[Path]:
    """Yields the directories of this process's cgroups for a controller, and their ancestors.

    A container may see its own cgroup as the root, although the listed path is the host's.
    """
    try:
        lines = OWN_GROUPS_FILE.read_text().splitlines()
    except OSError:
        lines = ["0::/"]
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if controller in controllers.split(","):  # cgroup v1 has a separate tree per controller
            root = GROUPS_DIRECTORY / controller
        elif not controllers:
            root = GROUPS_DIRECTORY
        else:
            continue
        inner = PurePath(path.lstrip("/"))
        yield from (root / each for each in (inner, *inner.parents))


def _cpu_quota(group: Path) -> float:
    """Returns a cgroup's quota in CPUs, or at most 0 if it has none."""
    try:
        if (group / "cpu.max").exists():
            quota, period = (group / "cpu.max").read_text().split()
        else:
            quota = (group / "cpu.cfs_quota_us").read_text()
            period = (group / "cpu.cfs_period_us").read_text()
        return int(quota) / int(period)
    except (OSError, ValueError):  # no limit: the file is missing or contains `max`
        return 0


def raise_file_limit() -> int:
    """Raises the soft limit on open files as far as needed and returns the limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = MAX_CONNECTIONS + OWN_FILES
    if hard != resource.RLIM_INFINITY:
        wanted = min(wanted, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        return wanted
    return wanted if soft == resource.RLIM_INFINITY else soft


def max_client_connections() -> int:
    """Returns how many client connections the open file limit allows.

    Raises:
        StartRefusedError: The limit is too low to run a node at all.
    """
    files = raise_file_limit()
    if files < FEWEST_FILES:
        raise StartRefusedError(
            f"the open file limit is {files}, but a node needs at least {FEWEST_FILES}: raise the "
            "limit (`ulimit -Hn`, LimitNOFILE for systemd)"
        )
    own = min(OWN_FILES, files * 3 // 4)
    return min(MAX_CONNECTIONS, files - own)


def max_direct_connections() -> int:
    return min(MAX_CLIENT_LINKS, max_client_connections() // 4)
