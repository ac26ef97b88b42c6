"""Runs a gateway's workers and its console as child processes, and restarts those that die.

A child's standard input is a socket to its parent. It reads a `StartMessage` from it, replies once
it serves or has failed, and exits at once if the parent dies. The parent owns the listening
sockets, so requests wait while a child starts.

Each worker has its own journal, so the worker that replaces a dead one charges what that one had
served. The console has a lower priority, so that its reports cannot delay paid calls.
"""

import asyncio
import logging
import os
import socket
import subprocess
import sys
import tempfile
import threading
import urllib.request
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from importlib.util import find_spec
from typing import Final

from prometheus_client import CollectorRegistry, Metric
from prometheus_client.parser import text_string_to_metric_families
from pydantic import BaseModel

from tallystick import TallystickError
from tallystick.errors.missing_extras import not_installed
from tallystick.texts.settings_files import listen
from tallystick_gateway import background, limits, metrics
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings import Settings, require_stripe_secret
from tallystick_gateway.store.directory import lock_directory

_LOG: Final = logging.getLogger("tallystick.gateway")
LISTEN_ADVICE: Final = "Choose another address: listen in gateway.toml."
ADMIN_ADVICE: Final = "Choose another address: admin_listen in gateway.toml."
LOG_FORMAT: Final = "%(asctime)s %(levelname)s %(message)s"
_WORKER_PROGRAM: Final = "from tallystick_gateway.runtime.server import run_worker; run_worker()"
_CONSOLE_COMMAND: Final = (sys.executable, "-P", "-m", "tallystick_console")
_CONSOLE_PACKAGES: Final = ("jinja2", "babel", "stripe")
_CONSOLE_NICENESS: Final = 5
_MAX_TMPDIR_BYTES: Final = 64  # a socket's whole path has at most 103 bytes on macOS, 107 on Linux
# The gauges that count things. Each of the others is a state, so the highest value is the
# gateway's.
_SUMMED: Final = {f"{metrics.PREFIX}{x}" for x in ("calls", "waiting", "ending", "uncharged")}
_Series = tuple[str, tuple[tuple[str, str], ...]]  # a sample's name and labels


@dataclass(frozen=True, slots=True)
class Worker:
    """A process's place among the workers of a gateway's directory.

    Attributes:
        index: Its number. Worker 0 also does the work that only one may do.
        count: How many workers there are.
        socket: The descriptor of the supervisor's listening socket; None without a supervisor.
        is_first: Whether no other worker has started yet.
        file_settings: What `gateway.toml` said when the supervisor started.
        console: The path of the console's socket; empty without a console.
        admin_socket: Like `socket`, for the admin API's own listener.
    """

    index: int = 0
    count: int = 1
    socket: int | None = None
    is_first: bool = True
    file_settings: Settings | None = None
    console: str = ""
    admin_socket: int | None = None


class StartMessage(BaseModel):
    """What a child needs. `socket` is the descriptor on which it listens."""

    settings: Settings
    socket: int
    worker: Worker = Worker()
    releases_strangers: bool = False


class _StartResult(BaseModel):
    metrics_port: int = 0
    error: str = ""
    advice: str = ""


def run_child(serve: Callable[[StartMessage], object]) -> None:
    """Runs this process as a child. `serve` calls `notify_ready` once it accepts requests."""

    def exit_with_parent() -> None:
        with suppress(OSError):
            os.read(0, 1)
        os._exit(1)

    logging.basicConfig(format=LOG_FORMAT, level=logging.INFO)
    message = StartMessage.model_validate_json(sys.stdin.buffer.readline())
    threading.Thread(target=exit_with_parent, daemon=True).start()
    try:
        serve(message)
    except TallystickError as error:
        os.write(0, _encode(_StartResult(error=error.message, advice=error.advice)))
        raise SystemExit(1) from None


def notify_ready(metrics_port: int = 0) -> None:
    os.write(0, _encode(_StartResult(metrics_port=metrics_port)))


def _encode(message: BaseModel) -> bytes:
    return message.model_dump_json().encode() + b"\n"


@dataclass
class _ChildProcess:
    """A child process. `on_exit` is awaited before each restart."""

    name: str
    command: Sequence[str]
    message: StartMessage
    on_exit: Callable[[], Awaitable[None]]
    descriptors: tuple[int, ...] = ()
    niceness: int = 0
    kill_after_s: float | None = None
    metrics_port: int = 0
    _process: subprocess.Popen[bytes] | None = None
    _pipe: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def start(self) -> None:
        """Starts the process, and waits until it serves. Raises ConfigurationError if it fails."""
        result = _StartResult(error=f"{self.name} exited during startup.")
        try:
            ours, theirs = socket.socketpair()
            with theirs:
                reader, writer = self._pipe = await asyncio.open_connection(sock=ours)
                # Its own group keeps Ctrl-C away. In its own session, Linux would ignore niceness.
                self._process = subprocess.Popen(  # noqa: ASYNC220 - uvloop has no `process_group`
                    self.command,
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    pass_fds=[self.message.socket, *self.descriptors],
                    process_group=0,
                )
            with suppress(OSError):
                os.setpriority(os.PRIO_PROCESS, self._process.pid, os.nice(0) + self.niceness)
            writer.write(_encode(self.message))
            with suppress(ConnectionError):
                if line := await reader.readline():
                    result = _StartResult.model_validate_json(line)
        except OSError as error:
            result.error = f"{self.name} has no process: {error.strerror}."
        if result.error:
            await self.stop()
            raise ConfigurationError(result.error, advice=result.advice)
        self.metrics_port = result.metrics_port

    async def keep_running(self) -> None:
        """Starts the process whenever it is not running, until this is cancelled."""
        while True:
            if self._pipe is not None:
                with suppress(ConnectionError):
                    await self._pipe[0].read()
                _LOG.error("%s ended with status %s. Restarting.", self.name, await self.stop())
                await self.on_exit()
            try:
                await self.start()
            except ConfigurationError as error:
                _LOG.error("%s cannot start: %s", self.name, error)
                await asyncio.gather(self.on_exit(), asyncio.sleep(limits.LONGEST_PAUSE_S))

    async def stop(self) -> int | None:
        """Ends the process, and returns its exit status."""
        process, self.metrics_port = self._process, 0
        if process is not None:
            process.terminate()
            try:
                await asyncio.to_thread(process.wait, self.kill_after_s)
            except subprocess.TimeoutExpired:
                process.kill()
                await asyncio.to_thread(process.wait)
        if self._pipe is not None:
            self._pipe[1].close()  # only now, because it makes the child exit at once
        self._process = self._pipe = None
        return process.returncode if process else None


class ConsoleProcess:
    """The console's Unix socket at `path`, which only this user can reach, and its process."""

    def __init__(self, stack: AsyncExitStack, settings: Settings, listening: socket.socket) -> None:
        self.path: str = listening.getsockname()
        self._stack = stack
        self._settings = settings
        self._listening = listening

    def start(self, url: str) -> None:
        """Starts the console in the background. `url` is where the gateway listens."""
        address = url.removeprefix("http://").removesuffix("/v1")
        settings = self._settings.model_copy(update={"listen": address})
        child = _ChildProcess(
            "The console",
            _CONSOLE_COMMAND,
            StartMessage(settings=settings, socket=self._listening.fileno()),
            self._refuse_requests,
            niceness=_CONSOLE_NICENESS,
            kill_after_s=limits.STOP_MARGIN_S,
        )
        self._stack.push_async_callback(child.stop)
        background.start(self._stack, child.keep_running)

    async def _refuse_requests(self) -> None:
        with suppress(OSError):  # the timeout, too
            async with asyncio.timeout(limits.CONSOLE_RESTART_S):
                while True:
                    (await asyncio.get_running_loop().sock_accept(self._listening))[0].close()


@asynccontextmanager
async def open_console(settings: Settings) -> AsyncIterator[ConsoleProcess]:
    """Opens the console's socket, and stops its process on exit.

    Raises:
        ConfigurationError: A package or a secret is missing, or the socket cannot be opened.
    """
    needed = list(_CONSOLE_PACKAGES)
    if settings.console and settings.console.oidc:
        needed.append("authlib")
    if missing := [name for name in needed if find_spec(name) is None]:
        raise not_installed("The console", ModuleNotFoundError(name=", ".join(missing)), "console")
    require_stripe_secret(settings)
    if settings.console and settings.console.oidc:
        settings.console.oidc.read_secret()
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
        async with AsyncExitStack() as stack:
            yield ConsoleProcess(stack, settings, listening)


class Supervisor:
    """Runs several workers behind one port. It holds the directory's lock, and serves no calls."""

    def __init__(self, settings: Settings, count: int, *, releases_strangers: bool) -> None:
        self._settings = settings
        self._count = count
        self._releases_strangers = releases_strangers
        self._workers: list[_ChildProcess] = []
        self._metrics = _SummedMetrics(self._workers)

    async def run(self, ready: Callable[[str], None] | None, stop: asyncio.Event) -> None:
        """Runs the workers until `stop` is set.

        Raises:
            ConfigurationError: The gateway cannot start.
        """
        settings = self._settings
        async with AsyncExitStack() as stack:
            lock = lock_directory(settings.directory, was_moved=self._releases_strangers)
            stack.callback(os.close, lock)
            listening, url = listen(settings.listen, "The gateway", LISTEN_ADVICE)
            stack.enter_context(listening)
            if settings.metrics is not None:
                stack.enter_context(metrics.serve_metrics(settings.metrics, self._metrics.registry))
            console = None
            if settings.console is not None:
                console = await stack.enter_async_context(open_console(settings))
            first = Worker(
                0, self._count, listening.fileno(), console=console.path if console else ""
            )
            sockets = [listening]
            if settings.admin_listen is not None:
                admin, _ = listen(settings.admin_listen, "The admin API", ADMIN_ADVICE)
                sockets.append(stack.enter_context(admin))
                first = replace(first, admin_socket=admin.fileno())
            inherited = lock, *(each.fileno() for each in sockets[1:])
            with suppress(TallystickError):  # the settings came from Python
                first = replace(first, file_settings=Settings.load(settings.directory))
            for index in range(self._count):
                message = StartMessage(
                    settings=settings,
                    socket=listening.fileno(),
                    worker=replace(first, index=index, is_first=index == 0),
                    releases_strangers=self._releases_strangers,
                )
                command = sys.executable, "-P", "-c", _WORKER_PROGRAM
                retire = partial(self._metrics.retire, index)
                self._workers.append(
                    _ChildProcess(f"Worker {index}", command, message, retire, inherited)
                )

            def announce() -> None:
                if console:
                    console.start(url)
                if ready:
                    ready(f"{url}/v1")

            work = asyncio.create_task(self._supervise(announce))
            stopped = asyncio.create_task(stop.wait())
            await asyncio.wait([work, stopped], return_when=asyncio.FIRST_COMPLETED)
            stopped.cancel()
            work.cancel()
            await asyncio.wait([work])
            for each in sockets:
                each.close()
            await asyncio.gather(*(worker.stop() for worker in self._workers))
            with suppress(asyncio.CancelledError):
                await work

    async def _supervise(self, announce: Callable[[], None]) -> None:
        first, *others = self._workers
        await first.start()  # alone, because it takes over all journals
        first.message.worker = replace(first.message.worker, is_first=False)
        await asyncio.gather(*(worker.start() for worker in others))
        announce()
        await asyncio.gather(*(background.supervise(x.keep_running) for x in self._workers))


class _SummedMetrics:
    """Adds up the workers' metrics at each scrape. The counters of a dead worker stay in the sum
    with their last known values, so that no total falls.
    """

    def __init__(self, workers: Sequence[_ChildProcess]) -> None:
        self._workers = workers
        self.registry = CollectorRegistry()
        self.registry.register(self)
        self._latest: dict[int, list[Metric]] = {}
        self._retired: list[Metric] = []
        self._lock = threading.Lock()
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    async def retire(self, index: int) -> None:
        with self._lock:
            counters = [each for each in self._latest.pop(index, []) if each.type != "gauge"]
            self._retired = _merge_samples([*self._retired, *counters])

    def collect(self) -> Iterator[Metric]:
        for index, worker in enumerate(self._workers):
            if not (port := worker.metrics_port):
                continue
            with (
                suppress(OSError),
                self._opener.open(f"http://127.0.0.1:{port}", timeout=5) as page,
            ):
                families = [*text_string_to_metric_families(page.read().decode())]
                with self._lock:
                    if worker.metrics_port == port:
                        self._latest[index] = families
        with self._lock:
            families = [*self._retired, *(x for each in self._latest.values() for x in each)]
        return iter(_merge_samples(families))


def _merge_samples(families: list[Metric]) -> list[Metric]:
    merged: dict[str, tuple[Metric, dict[_Series, float]]] = {}
    for family in (each for each in families if not each.name.endswith("_created")):
        empty = Metric(family.name, family.documentation, family.type)
        _, values = merged.setdefault(family.name, (empty, {}))
        combine = max if family.type == "gauge" and family.name not in _SUMMED else sum
        for sample in family.samples:
            series = sample.name, tuple(sample.labels.items())
            values[series] = combine((values.get(series, 0), sample.value))
    for family, values in merged.values():
        for (name, labels), value in values.items():
            family.add_sample(name, dict(labels), value)
    return [family for family, _ in merged.values()]
