"""Reads the processor time and the peak memory of processes. Needs Linux."""

import os
from dataclasses import dataclass

import psutil

from tallystick_node.portability import PROC, read_counters


@dataclass(frozen=True, slots=True)
class Cost:
    """A job's processor time, and the peak resident memory of the process that did it."""

    cpu_s: float
    peak_bytes: int


def peak_bytes(pid: int | None = None) -> int:
    """Returns the peak memory of a process, by default this one, or 0 if it has ended."""
    return 1024 * read_counters(PROC / f"{pid or os.getpid()}/status").get("VmHWM", 0)


def cost_so_far(process: psutil.Process) -> Cost:
    times = process.cpu_times()
    return Cost(times.user + times.system, peak_bytes(process.pid))
