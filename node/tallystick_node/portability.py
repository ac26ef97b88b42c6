"""The calls that only Linux has, with weaker substitutes so that developers can use macOS.

On Linux, each function makes exactly the call that it is named for. Production needs Linux: on
macOS, RocksDB's fsync does not reach the disk.
"""

import ctypes
import os
import socket
from pathlib import Path
from typing import Final

PROC: Final = Path("/proc")
# The index of starttime in /proc/PID/stat, counted after the name: field 22 in proc(5).
_START_TICKS: Final = 19


def usable_processor_count() -> int:
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def descriptor_path(descriptor: int) -> str:
    """Returns a path that opens the file or pipe of one of this process's descriptors."""
    return f"{PROC}/self/fd/{descriptor}" if PROC.exists() else f"/dev/fd/{descriptor}"


def preallocate(descriptor: int, size_bytes: int) -> None:
    """Reserves disk space for a file, if the system can. Raises `OSError` if there is no room."""
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, 0, size_bytes)


def evict_from_page_cache(descriptor: int, size_bytes: int = 0) -> None:
    """Drops the start of a file from the page cache, or all of it if `size_bytes` is 0."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, 0, size_bytes, os.POSIX_FADV_DONTNEED)


def trim_heap() -> None:
    """Returns the allocator's free pages to the system, if the allocator is glibc's."""
    if malloc_trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        malloc_trim(ctypes.c_size_t(0))


def set_user_timeout(connection: socket.socket, timeout_ms: int) -> None:
    """Makes a connection end once its peer has not acknowledged data for this long."""
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)


def defer_accept(listening: socket.socket, timeout_s: int) -> None:
    """Makes a socket report a connection only once it has data, or after the timeout."""
    if hasattr(socket, "TCP_DEFER_ACCEPT"):
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, timeout_s)


def process_identity(pid: int) -> str:
    """Returns a process's boot ID and start time, which no change of the clock affects.

    Returns "" on a system without /proc.

    Raises:
        FileNotFoundError: The process does not exist.
    """
    if not PROC.exists():
        return ""
    fields = (PROC / f"{pid}/stat").read_text().rpartition(")")[2].split()
    boot = (PROC / "sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}/{fields[_START_TICKS]}"


def resident_bytes() -> int:
    """Returns the resident memory of this process, or 0 on a system without /proc."""
    return 1024 * read_counters(PROC / "self/status").get("VmRSS", 0)


def read_counters(path: Path) -> dict[str, int]:
    """Parses a kernel file with a name and a number on each line. A missing file has none."""
    try:
        lines = [line.split() for line in path.read_text(errors="replace").splitlines()]
    except OSError:
        return {}
    pairs = (words[:2] for words in lines if len(words) > 1)
    return {name.rstrip(":"): int(value) for name, value in pairs if value.isdecimal()}
