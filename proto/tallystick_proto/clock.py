"""A wall clock that ignores a short jump into the future (ADR 0010).

Servers date blocks and delete expired data by the wall clock, and can undo neither. So each reading
is compared with the time since boot, which nobody can set. After a jump ahead, the clock goes on
counting elapsed time until the system clock returns, or until the jump has lasted or is confirmed.
"""

import select
import socket
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

# A smaller step is taken for a correction. Idempotency keys are kept much longer by default.
MAX_STEP_NS: Final = 86_400 * 10**9
# A jump that lasts longer is accepted, because a paused virtual machine looks the same.
JUMP_WAIT_NS: Final = 600 * 10**9
# The two system clocks are not read at the same instant.
_JITTER_NS: Final = 10_000_000
# Unlike Linux's monotonic clock, that of macOS counts the time in suspension.
_BOOT_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))


def since_boot_ns() -> int:
    if _BOOT_CLOCK is None:  # Windows, whose monotonic clock counts the time in suspension
        return time.monotonic_ns()
    return time.clock_gettime_ns(_BOOT_CLOCK)


class _Step(NamedTuple):
    """An offset between the two system clocks, and the time since boot at which it was noted."""

    offset_ns: int
    noted_ns: int


class GuardedClock:
    """Returns the system clock unchanged until `guard` is called. It is thread-safe.

    Attributes:
        witness_ns: Returns a time for `confirm`. It is called at each reading during a jump.
    """

    def __init__(
        self, system_ns: Callable[[], int], elapsed_ns: Callable[[], int] = since_boot_ns
    ) -> None:
        self.witness_ns: Callable[[], int] = lambda: 0
        self._system_ns = system_ns
        self._elapsed_ns = elapsed_ns
        self._lock = threading.RLock()
        self._offset_ns: int | None = None  # the trusted Unix time of the boot
        self._jump: _Step | None = None
        self._before_step_back: _Step | None = None

    def guard(self, offset_ns: int | None = None) -> None:
        """Starts to ignore jumps. Later calls do nothing.

        `offset_ns` is the Unix time of the boot according to an older process on this machine.
        Without it, the system clock's present time is trusted.
        """
        with self._lock:
            if self._offset_ns is None:
                self._offset_ns = offset_ns or self._system_ns() - self._elapsed_ns()

    def now_ns(self) -> int:
        """Returns the time in Unix nanoseconds. Like the system clock, it can go backwards."""
        system_ns, offset_ns = self._system_ns(), self._offset_ns
        if offset_ns is None or (
            self._jump is None and abs(system_ns - self._elapsed_ns() - offset_ns) < _JITTER_NS
        ):
            return system_ns
        with self._lock:
            return self._read_after_step()

    def jump_ns(self) -> int:
        """Returns the size of the jump that is being ignored, or 0."""
        with self._lock:
            self.now_ns()
            return self._jump.offset_ns - (self._offset_ns or 0) if self._jump else 0

    def jump_left_ns(self) -> int:
        """Returns how long a jump will be ignored unless it is confirmed, or 0 without a jump."""
        with self._lock:
            self.now_ns()
            if self._jump is None:
                return 0
            return max(1, self._jump.noted_ns + JUMP_WAIT_NS - self._elapsed_ns())

    def accepts_jump_within(self, span_s: float) -> bool:
        """Returns whether a jump that an earlier reading has found will be accepted so soon."""
        if self._jump is not None:
            self.now_ns()  # the jump may have ended
        if (jump := self._jump) is None:
            return False
        return self._elapsed_ns() + span_s * 10**9 - jump.noted_ns > JUMP_WAIT_NS

    def confirm(self, time_ns: int) -> None:
        """Accepts a jump at once if it leads to about `time_ns`, which has another source."""
        with self._lock:
            if self._jump and _is_near(self._jump.offset_ns + self._elapsed_ns(), time_ns):
                self._offset_ns, self._jump = self._jump.offset_ns, None

    def _read_after_step(self) -> int:
        system_ns, elapsed_ns = self._system_ns(), self._elapsed_ns()
        found, trusted_ns = _Step(system_ns - elapsed_ns, elapsed_ns), self._offset_ns or 0
        if found.offset_ns < trusted_ns - MAX_STEP_NS:
            self._before_step_back = _Step(trusted_ns, elapsed_ns)
        elif found.offset_ns > trusted_ns + MAX_STEP_NS and not self._undoes_step_back(found):
            if self._jump is None or not _is_near(self._jump.offset_ns, found.offset_ns):
                self._jump = found
            is_recent = elapsed_ns - self._jump.noted_ns <= JUMP_WAIT_NS
            if is_recent and not _is_near(system_ns, self.witness_ns()):
                return trusted_ns + elapsed_ns
        self._offset_ns, self._jump = found.offset_ns, None
        return system_ns

    def _undoes_step_back(self, found: _Step) -> bool:
        before = self._before_step_back
        return (
            before is not None
            and found.noted_ns - before.noted_ns <= JUMP_WAIT_NS
            and _is_near(found.offset_ns, before.offset_ns)
        )


def _is_near(first_ns: int, second_ns: int) -> bool:
    return abs(first_ns - second_ns) <= MAX_STEP_NS


class MonotonicEvent(threading.Event):
    """An event for one waiting thread, whose timeout ignores the wall clock.

    Some builds of Python, such as conda-forge's, time locks by the wall clock. A pause that begins
    during a jump would then last as long as the jump was large.
    """

    def __init__(self) -> None:
        super().__init__()
        self._receiver, self._sender = socket.socketpair()
        self._sender.settimeout(0)
        for each in (self._receiver, self._sender):
            weakref.finalize(self, each.close).atexit = False

    def set(self) -> None:
        super().set()
        with suppress(BlockingIOError):  # earlier bytes will wake the thread
            self._sender.send(b"\0")

    def wait(self, timeout: float | None = None) -> bool:
        if timeout is None:
            return super().wait()
        deadline_s, poll = time.monotonic() + timeout, select.poll()
        poll.register(self._receiver, select.POLLIN)
        while not self.is_set() and (left_s := deadline_s - time.monotonic()) > 0:
            if poll.poll(left_s * 1_000):
                self._receiver.recv(4_096)
        return self.is_set()


# The SDK's default clock. Only a gateway's processes guard it: other clients delete nothing, and
# must follow a corrected clock at once.
PROCESS_CLOCK: Final = GuardedClock(time.time_ns)
