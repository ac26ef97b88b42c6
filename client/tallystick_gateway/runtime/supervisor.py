"""Runs several gateway processes behind one port, and restarts those that die.

The supervisor holds the directory's lock and the listening socket, and serves no calls. Each worker
has its own journal, so the worker that replaces a dead one charges what that one had served.
Workers exit at once if the supervisor dies.
"""

import asyncio
import json
import logging
import os
import socket
import subprocess
import sys
import tempfile
import threading
import urllib.request
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from importlib.util import find_spec
from typing import Final

from prometheus_client import CollectorRegistry, Metric
from prometheus_client.parser import text_string_to_metric_families
from pydantic import TypeAdapter

from tallystick import TallystickError
from tallystick.errors.missing_extras import not_installed
from tallystick.texts.settings_files import listen
from tallystick_gateway import background, limits, metrics
from tallystick_gateway.errors import ConfigurationError
from tallystick_gateway.settings import Settings, require_stripe_secret
from tallystick_gateway.store.directory import lock_directory

_LOG: Final = logging.getLogger("tallystick.gateway")
LISTEN_ADVICE: Final = "Choose another address: listen in gateway.toml."
_PROGRAM: Final = "from tallystick_gateway.runtime.server import run_worker; run_worker()"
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
    """

    index: int = 0
    count: int = 1
    socket: int | None = None
    is_first: bool = True
    file_settings: Settings | None = None
    console: str = ""


_START_MESSAGE: Final = TypeAdapter(tuple[Settings, Worker, bool])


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
            _CONSOLE_COMMAND,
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
    if missing := [name for name in _CONSOLE_PACKAGES if find_spec(name) is None]:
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
        os.setpriority(os.PRIO_PROCESS, process.pid, os.nice(0) + _CONSOLE_NICENESS)
    if process.stdin is not None:
        with suppress(BrokenPipeError):
            process.stdin.write(line)
            process.stdin.flush()


def _reap(process: "subprocess.Popen[bytes]") -> None:
    with suppress(BrokenPipeError), process:  # closes the pipe, and waits
        with suppress(subprocess.TimeoutExpired):
            process.wait(limits.STOP_MARGIN_S)
        process.kill()


class Supervisor:
    def __init__(self, settings: Settings, count: int, *, releases_strangers: bool) -> None:
        self._settings = settings
        self._count = count
        self._releases_strangers = releases_strangers
        self._processes: dict[int, asyncio.subprocess.Process] = {}
        self._descriptors: tuple[int, ...] = ()
        self._metrics = _SummedMetrics()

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
            self._descriptors = lock, stack.enter_context(listening).fileno()
            if settings.metrics is not None:
                stack.enter_context(metrics.serving(settings.metrics, self._metrics.registry))
            console = None
            if settings.console is not None:
                console = await stack.enter_async_context(open_console(settings))
            first = Worker(
                0, self._count, listening.fileno(), console=console.path if console else ""
            )
            with suppress(TallystickError):  # the settings came from Python
                first = replace(first, file_settings=Settings.load(settings.directory))

            def announce() -> None:
                if console:
                    console.start(url)
                if ready:
                    ready(f"{url}/v1")

            work = asyncio.create_task(self._supervise(first, announce))
            stopped = asyncio.create_task(stop.wait())
            await asyncio.wait([work, stopped], return_when=asyncio.FIRST_COMPLETED)
            stopped.cancel()
            work.cancel()
            listening.close()
            for process in self._processes.values():
                with suppress(ProcessLookupError):
                    process.terminate()
            await asyncio.gather(*(each.wait() for each in self._processes.values()))
            with suppress(asyncio.CancelledError):
                await work

    async def _supervise(self, first: Worker, announce: Callable[[], None]) -> None:
        await self._start(first)  # alone, because it takes over all journals
        workers = [replace(first, index=index, is_first=False) for index in range(self._count)]
        await asyncio.gather(*map(self._start, workers[1:]))
        announce()
        await asyncio.gather(*map(self._restart_forever, workers))

    async def _restart_forever(self, worker: Worker) -> None:
        while True:
            code = await self._processes[worker.index].wait()
            self._metrics.retire(worker.index)
            _LOG.error("Worker %d ended with status %d, and is restarted.", worker.index, code)
            try:
                await self._start(worker)
            except ConfigurationError as error:
                _LOG.error("Worker %d cannot start: %s", worker.index, error)
                await asyncio.sleep(limits.LONGEST_PAUSE_S)

    async def _start(self, worker: Worker) -> None:
        """Starts a worker, and waits until it serves. It reads its settings from a pipe that then
        stays open, and reports on its standard output.
        """
        pipe, command = asyncio.subprocess.PIPE, (sys.executable, "-P", "-c", _PROGRAM)
        process = self._processes[worker.index] = await asyncio.create_subprocess_exec(
            *command, stdin=pipe, stdout=pipe, pass_fds=self._descriptors, start_new_session=True
        )
        report = {"error": f"Worker {worker.index} exited during startup."}
        if process.stdin is not None and process.stdout is not None:
            process.stdin.write(
                _START_MESSAGE.dump_json((self._settings, worker, self._releases_strangers)) + b"\n"
            )
            report = json.loads(await process.stdout.readline() or json.dumps(report))
        if "error" in report:
            raise ConfigurationError(report["error"], advice=report.get("advice", ""))
        self._metrics.ports[worker.index] = int(report["metrics_port"])


def read_start_message() -> tuple[Settings, Worker, bool]:
    """Reads what the supervisor has sent, and makes this worker exit when the supervisor does."""
    orders = _START_MESSAGE.validate_json(sys.stdin.buffer.readline())

    def exit_with_supervisor() -> None:
        os.read(0, 1)
        os._exit(1)

    threading.Thread(target=exit_with_supervisor, daemon=True).start()
    return orders


def send_start_result(**values: object) -> None:
    sys.stdout.write(json.dumps(values) + "\n")
    sys.stdout.flush()


class _SummedMetrics:
    """Adds up the workers' metrics at each scrape. The counters of a dead worker stay in the sum
    with their last known values, so that no total falls.
    """

    def __init__(self) -> None:
        self.ports: dict[int, int] = {}
        self.registry = CollectorRegistry()
        self.registry.register(self)
        self._latest: dict[int, list[Metric]] = {}
        self._retired: list[Metric] = []
        self._lock = threading.Lock()
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def retire(self, index: int) -> None:
        with self._lock:
            self.ports.pop(index, None)
            counters = [each for each in self._latest.pop(index, []) if each.type != "gauge"]
            self._retired = _merged([*self._retired, *counters])

    def collect(self) -> Iterator[Metric]:
        for index, port in [*self.ports.items()]:
            with (
                suppress(OSError),
                self._opener.open(f"http://127.0.0.1:{port}", timeout=5) as page,
            ):
                families = [*text_string_to_metric_families(page.read().decode())]
                with self._lock:
                    if self.ports.get(index) == port:
                        self._latest[index] = families
        with self._lock:
            families = [*self._retired, *(x for each in self._latest.values() for x in each)]
        return iter(_merged(families))


def _merged(families: list[Metric]) -> list[Metric]:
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
