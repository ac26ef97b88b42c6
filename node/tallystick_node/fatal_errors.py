"""Exit codes, and immediate termination on unrecoverable errors.

A node exits only when it cannot safely apply or store the log: after a failed write or fsync (the
OS may have dropped the dirty pages, so a successful retry proves nothing), a panic in the kernel or
in Raft, or the death of a worker or task that these need. `fatal` then writes one line to stderr
and exits immediately, without running any handler that might still acknowledge something.

Code that only serves a request never calls it. That request fails, and the node raises an alarm.

Peers see a crashed node, which Raft is designed to tolerate.
"""

import asyncio
import contextlib
import os
import sys
from enum import IntEnum
from typing import NoReturn


class ExitCode(IntEnum):
    """How a node's process ends.

    Attributes:
        OK: The node was stopped by SIGTERM or SIGINT.
        USAGE: The command line is invalid.
        REFUSED: The node refuses to run: its settings are invalid, its store is missing or corrupt,
            or its peers reject it. Fix the cause before you restart the node.
        FATAL: A write, an fsync, the native core or another component failed. Automatic restarts
            are safe, but fail until the cause is fixed.
        TEMPORARY: The node cannot start yet: an address is in use or not yet assigned to the
            machine, another process has the store open, or the disk is too full. Restart the node
            automatically.
    """

    OK = 0
    USAGE = 2
    REFUSED = 3
    FATAL = 70
    TEMPORARY = 75


def fatal(part: str, error: BaseException | str, code: ExitCode = ExitCode.FATAL) -> NoReturn:
    """Writes one line to stderr and exits immediately, without cleanup.

    `part` names the component that failed, such as `persist`.
    """
    why = error if isinstance(error, str) else f"{type(error).__name__}: {error}"
    line = f"tallystick node stops: {part}: {' '.join(why.split())}\n"
    # Exit even if stderr is not writable.
    with contextlib.suppress(OSError, ValueError):
        os.write(sys.stderr.fileno(), line.encode(errors="replace"))
    os._exit(code)


def exit_if_task_failed(task: asyncio.Task[None]) -> None:
    """A done callback that terminates the process if the task raised an exception."""
    error = None if task.cancelled() else task.exception()
    if error is not None:
        fatal(f"task {task.get_name()}", error)


def is_failure(error: BaseException) -> bool:
    """Returns whether this is an error or a Rust panic, rather than a cancellation or an exit."""
    # PyO3 derives its class from BaseException, and no module exports it.
    return isinstance(error, Exception) or type(error).__name__ == "PanicException"
