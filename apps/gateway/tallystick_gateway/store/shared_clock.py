"""Gives all processes in a gateway's directory the same time while the system clock has jumped.

A worker or a command that starts during a jump cannot see the jump. So a running gateway keeps its
time in the file `clock`, and holds a lock on that file. Without the file, each process still
ignores the jumps that it sees itself.
"""

import os
import socket
import struct
import threading
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.store.directory import is_locked
from tallystick_proto.clock import PROCESS_CLOCK, MonotonicEvent, since_boot_ns
from tallystick_proto.file_locks import lock

_FILE: Final = "clock"
_CONTENT: Final = struct.Struct("<qqI")  # the time, the time of the boot, and the host


def follow(directory: Path) -> None:
    """Guards this process's clock, starting from the time of the directory's running gateway."""
    path = directory.absolute() / _FILE
    _, offset_ns, host = _read(path)
    PROCESS_CLOCK.guard(offset_ns if host == _this_host() and is_locked(path) else None)
    PROCESS_CLOCK.witness_ns = lambda: _read(path)[0]


@contextmanager
def publishing(directory: Path) -> Iterator[None]:
    """Keeps this process's time in the directory."""
    follow(directory)
    stop, last_run_ns = MonotonicEvent(), _read(directory / _FILE)[0]

    def keep_writing(descriptor: int) -> None:
        while not stop.wait(limits.SHARE_CLOCK_EVERY_S):
            PROCESS_CLOCK.confirm(last_run_ns)  # the machine may have booted in the past
            _write(descriptor)

    with ExitStack() as stack:
        with suppress(OSError):  # the gateway reports an unusable directory or a full disk
            descriptor = os.open(directory / _FILE, os.O_RDWR | os.O_CREAT, 0o600)
            stack.callback(os.close, descriptor)
            _write(descriptor)
            thread = threading.Thread(target=keep_writing, args=[descriptor], daemon=True)
            thread.start()
            stack.callback(thread.join)
            stack.callback(stop.set)
        yield


def _write(descriptor: int) -> None:
    now_ns = PROCESS_CLOCK.now_ns()
    with suppress(OSError):  # the disk is full, or another process has the lock
        lock(descriptor, wait=False)
        os.pwrite(descriptor, _CONTENT.pack(now_ns, now_ns - since_boot_ns(), _this_host()), 0)


def _read(path: Path) -> tuple[int, ...]:
    with suppress(OSError, struct.error):
        return _CONTENT.unpack(path.read_bytes())
    return 0, 0, 0


def _this_host() -> int:
    return zlib.crc32(os.fsencode(socket.gethostname()))
