"""Closes connections before the process forks, and opens them again afterwards.

gRPC does not survive a fork: its threads stay in the parent, and a call in the child crashes or
hangs. But if gRPC is not running during the fork, the child can start it again. So clients close
their connections before a fork, and parent and child reconnect with their next call. Programs that
fork after their first call work: Celery, `gunicorn --preload`, `multiprocessing`.

gRPC may still be running, because of a call in another thread or another library's channel. Then
clients in the child raise an error that says so, instead of hanging. This needs gRPC's own fork
handlers to be off, which `tallystick/__init__.py` does before gRPC is loaded.
"""

import asyncio
import gc
import os
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

from tallystick.errors import ConfigurationError

# How long a fork may be held up: for an event loop to take its turn, and for gRPC to end.
_TURN_TIMEOUT_S: Final = 1.0
_END_TIMEOUT_S: Final = 0.5
_POLL_S: Final = 0.005
_TURNS_TO_CANCEL: Final = 4  # until a task that was cancelled has let go of its channel
# How the names of gRPC's threads begin, that of its shutdown included.
_GRPC_THREADS: Final = ("event_engine", "grpc_", "lifeguard")
_THREADS: Final = Path("/proc/self/task")


class Connections(Protocol):
    """What holds channels that belong to an event loop."""

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop of the channels, also of past ones; None if there was none."""

    def let_go(self) -> None:
        """Forgets all channels. Called in the event loop's thread, or where no loop runs."""


_ALL: Final["weakref.WeakSet[Connections]"] = weakref.WeakSet()


class _Process:
    """What this process knows of its last fork.

    Attributes:
        may_open: Held while the process forks: no channel is opened meanwhile.
        lost_grpc: Whether gRPC ran in the parent when this process was forked.
    """

    def __init__(self) -> None:
        self.may_open = threading.Lock()
        self.lost_grpc = False
        self._grpc_runs = False

    def before(self) -> None:
        """Lets go of all connections."""
        connected = [(each, each.loop) for each in list(_ALL)]
        blocked = set[asyncio.AbstractEventLoop | None]()
        for each, loop in connected:
            turns = (each.let_go, *[_do_nothing] * _TURNS_TO_CANCEL)
            if loop in blocked:
                _in_loop(loop, each.let_go, 0.0)
            elif not all(_in_loop(loop, work, _TURN_TIMEOUT_S) for work in turns):
                blocked.add(loop)
        self.may_open.acquire()
        self._grpc_runs = _outlives(_END_TIMEOUT_S if connected else 0.0)
        for loop in {loop for _, loop in connected} - (blocked if self._grpc_runs else set()):
            # One that just ends a channel would leave a lock behind.
            _in_loop(loop, _do_nothing, _TURN_TIMEOUT_S)

    def after_in_parent(self) -> None:
        """Lets channels be opened again."""
        self.may_open.release()

    def after_in_child(self) -> None:
        """Notes whether gRPC can be started here."""
        self.may_open = threading.Lock()
        self.lost_grpc = self.lost_grpc or self._grpc_runs
        _ALL.clear()


_PROCESS: Final = _Process()
os.register_at_fork(
    before=_PROCESS.before,
    after_in_parent=_PROCESS.after_in_parent,
    after_in_child=_PROCESS.after_in_child,
)


def watch(connections: Connections) -> None:
    """Has these connections end before the process forks."""
    _ALL.add(connections)


def may_open() -> threading.Lock:
    """Returns the lock to hold while a channel is opened."""
    return _PROCESS.may_open


def require_grpc() -> None:
    """Raises ConfigurationError in a forked process in which gRPC cannot run."""
    if _PROCESS.lost_grpc:
        raise ConfigurationError(
            "This process was forked while its parent used gRPC, which cannot run here.",
            advice="Make no calls in the parent while it forks, or start processes by 'spawn' "
            "(multiprocessing.set_start_method).",
        )


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Returns the event loop that runs in this thread, if one does."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _in_loop(
    loop: asyncio.AbstractEventLoop | None, work: Callable[[], None], patience_s: float
) -> bool:
    """Does something in a loop's thread; here, where no other thread runs it.

    Returns:
        False if the loop is blocked: it has not come to the work within `patience_s`.
    """
    if loop is None or not loop.is_running() or loop is running_loop():
        work()
        return True
    done = threading.Event()

    def do() -> None:
        work()
        done.set()

    with suppress(RuntimeError):  # the loop has just been closed
        loop.call_soon_threadsafe(do)
        return done.wait(patience_s)
    return True


def _do_nothing() -> None:
    """Shows that the loop's thread is through with what it did before."""


def _outlives(patience_s: float) -> bool:
    """Whether gRPC still runs after so long; it ends with its last channel."""
    if patience_s and _grpc_runs():
        gc.collect()  # errors that were raised keep channels in their tracebacks
    give_up_at = time.monotonic() + patience_s
    while _grpc_runs():
        if time.monotonic() >= give_up_at:
            return True
        time.sleep(_POLL_S)
    return False


def _grpc_runs() -> bool:
    if any("_poll_wrapper" in thread.name for thread in threading.enumerate()):
        return True
    return any(_name(thread).startswith(_GRPC_THREADS) for thread in _THREADS.glob("*/comm"))


def _name(thread: Path) -> str:
    try:
        return thread.read_text()
    except OSError:  # it has just ended
        return ""
