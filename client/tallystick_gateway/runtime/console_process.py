"""Runs the web console in a process of its own, so that its reports cannot delay paid calls.

The console listens on a Unix socket that only this user can reach. The socket stays open across
restarts, so a request waits while the console is starting.
"""

import asyncio
import json
import logging
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from importlib.util import find_spec
from typing import Final

from tallystick.errors.missing_extras import not_installed
from tallystick_gateway import background, limits
from tallystick_gateway.errors import ConfigurationError
from tallystick_gateway.settings import Settings, require_stripe_secret

_LOG: Final = logging.getLogger("tallystick.gateway")
_COMMAND: Final = (sys.executable, "-P", "-m", "tallystick_console")
_PACKAGES: Final = ("jinja2", "babel", "stripe")
_NICENESS: Final = 5
_MAX_TMPDIR_BYTES: Final = 64  # a socket's whole path has at most 103 bytes on macOS, 107 on Linux


class ConsoleProcess:
    """The console's socket at `path`, and after `start` its process."""

    def __init__(self, settings: Settings, listening: socket.socket) -> None:
        self.path: str = listening.getsockname()
        self._settings = settings
        self._listening = listening
        self._task: asyncio.Task[None] | None = None

    def start(self, url: str) -> None:
        """Starts the console in the background. `url` is where the gateway listens."""
        address = url.removeprefix("http://").removesuffix("/v1")
        settings = self._settings.model_dump(mode="json") | {"listen": address}
        line = json.dumps({"settings": settings, "socket": self._listening.fileno()}) + "\n"
        job = partial(self._restart_forever, line.encode())
        self._task = asyncio.create_task(background.supervise(job))

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _restart_forever(self, line: bytes) -> None:
        while True:
            try:
                _LOG.error("The console ended with status %d. Restarting.", await self._run(line))
            except OSError as error:
                _LOG.error("The console cannot start: %s", error.strerror)
            with suppress(OSError):  # the timeout, too
                async with asyncio.timeout(limits.CONSOLE_RESTART_S):
                    while True:  # requests fail at once during the pause
                        (await asyncio.get_running_loop().sock_accept(self._listening))[0].close()
            await asyncio.sleep(limits.FIRST_PAUSE_S)

    async def _run(self, line: bytes) -> int:
        """Runs the console once, and returns its exit status. It exits when its input closes."""
        # Its own group keeps Ctrl-C away. In its own session, Linux would ignore its niceness.
        process = subprocess.Popen(  # noqa: ASYNC220 - uvloop has no `process_group`
            _COMMAND,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            pass_fds=[self._listening.fileno()],
            process_group=0,
        )
        try:
            await asyncio.to_thread(_initialize, process, line)
            while process.poll() is None:  # noqa: ASYNC110
                await asyncio.sleep(limits.RELOAD_EVERY_S)
        finally:
            process.terminate()
            await asyncio.to_thread(_reap, process)
        return process.returncode


@asynccontextmanager
async def open_console(settings: Settings) -> AsyncIterator[ConsoleProcess]:
    """Opens the console's socket, and stops its process on exit.

    Raises:
        ConfigurationError: A package or Stripe's secret is missing, or the socket cannot be opened.
    """
    if missing := [name for name in _PACKAGES if find_spec(name) is None]:
        raise not_installed("The console", ModuleNotFoundError(name=", ".join(missing)), "console")
    require_stripe_secret(settings)
    try:
        is_short = len(os.fsencode(tempfile.gettempdir())) <= _MAX_TMPDIR_BYTES
        parent = None if is_short else "/tmp"  # noqa: S108 - gets a private folder
        folder = tempfile.TemporaryDirectory(prefix="tallystick-", dir=parent)
        listening = socket.create_server(f"{folder.name}/console", family=socket.AF_UNIX)
    except OSError as error:
        raise ConfigurationError(
            f"Cannot open the console's socket: {error.strerror}.",
            advice="Set TMPDIR to a writable folder.",
        ) from error
    with folder, listening:
        listening.setblocking(False)
        console = ConsoleProcess(settings, listening)
        try:
            yield console
        finally:
            await console.stop()


def _initialize(process: "subprocess.Popen[bytes]", line: bytes) -> None:
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, process.pid, os.nice(0) + _NICENESS)
    if process.stdin is not None:
        with suppress(BrokenPipeError):
            process.stdin.write(line)
            process.stdin.flush()


def _reap(process: "subprocess.Popen[bytes]") -> None:
    with suppress(BrokenPipeError), process:  # closes the pipe, and waits
        with suppress(subprocess.TimeoutExpired):
            process.wait(limits.STOP_MARGIN_S)
        process.kill()
