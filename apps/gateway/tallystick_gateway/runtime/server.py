"""Runs a gateway from its settings.

    run(Settings.load("gateway"))                      # until SIGTERM or Ctrl-C

    async with Gateway(settings) as gateway:           # inside a program, such as a test
        print(gateway.url)                             # http://127.0.0.1:8080/v1

Startup validates settings, keys, names and prices, and settles what an earlier process left open,
before the port opens. Shutdown lets calls finish for `stop_after_s`, then cuts off the rest, and
charges all of them.
"""

import asyncio
import gc
import logging
import resource
import signal
import socket
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from typing import Final, Self, cast

import uvicorn
import uvloop

from tallystick import ConnectionFailed
from tallystick.environment import MACHINE, Environment
from tallystick.texts.settings_files import listen
from tallystick_gateway import background, limits, metrics
from tallystick_gateway.asgi.connection_limits import Connection, IdleConnections
from tallystick_gateway.calls.pipeline import Pipeline
from tallystick_gateway.http.admin_routes import PREFIX
from tallystick_gateway.http.app import GatewayApp
from tallystick_gateway.http.console_proxy import ConsoleProxy
from tallystick_gateway.http.routes import split_admin
from tallystick_gateway.isolation.fairness import CallSlots
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.runtime.components import open_components
from tallystick_gateway.runtime.supervisor import (
    ADMIN_ADVICE,
    LISTEN_ADVICE,
    StartMessage,
    Supervisor,
    Worker,
    notify_ready,
    open_console,
    run_child,
)
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import shared_clock
from tallystick_gateway.upstreams.client import Upstreams

_LOG: Final = logging.getLogger("tallystick.gateway")
_ALONE: Final = Worker()


class Gateway:
    """A gateway that runs for the duration of an `async with` statement.

    Attributes:
        settings: What it was created with.
        url: The base URL for clients, up to `/v1`; empty before the block.
        admin_url: The same for the admin API, up to `/admin/v1`.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        releases_strangers: bool = False,
        worker: Worker = _ALONE,
        environment: Environment = MACHINE,
    ) -> None:
        """Creates a gateway that has not started.

        Args:
            settings: Its settings.
            releases_strangers: Start although the directory is a copy or has lost its journal, and
                release the open holds on its account that the journal does not list.
            worker: Its place among a supervisor's workers. Internal.
            environment: Its clock and randomness. The console's process keeps the system's.
        """
        self.settings = settings
        self.url = self.admin_url = ""
        self._releases_strangers = releases_strangers
        self._worker = worker
        self._environment = environment
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        """Starts the gateway.

        Raises:
            ConfigurationError: Its directory is incomplete, invalid, or used by another process.
            TallystickError: The ledger does not answer, or refuses the keys.
        """
        async with AsyncExitStack() as stack:
            upstreams = Upstreams()
            stack.push_async_callback(upstreams.close)
            settings, worker, releases = self.settings, self._worker, self._releases_strangers
            console = None
            if settings.console is not None and worker.socket is None:
                console = await stack.enter_async_context(open_console(settings))
            parts = await open_components(
                stack, settings, upstreams, worker, releases=releases, environment=self._environment
            )
            proxy = None
            if path := console.path if console else worker.console:
                proxy = ConsoleProxy(path, settings.console)
                stack.push_async_callback(proxy.close)
            pipeline = parts.create_pipeline(upstreams)
            stack.push_async_callback(pipeline.close)
            routes = parts.create_routes(pipeline, upstreams, proxy)
            if settings.admin_listen is not None:
                routes, own = split_admin(routes)
                self._start_admin(stack, settings.admin_listen, GatewayApp(own, (), parts.metrics))
            application = GatewayApp(routes, settings.cors_origins, parts.metrics)
            idle = _share_open_files(settings, parts.budgets.slots, proxy)
            background.start(stack, idle.expire)
            server = _HttpServer(self.settings, application, idle, pipeline)
            origin = server.start(worker.socket, settings.listen, "The gateway", LISTEN_ADVICE)
            self.url, self.admin_url = f"{origin}/v1", self.admin_url or origin + PREFIX
            stack.push_async_callback(server.stop)
            if console is not None:
                console.start(self.url)
            if worker.socket is not None:
                scraped = metrics.serve_metrics("127.0.0.1:0", parts.metrics.registry)
                notify_ready(stack.enter_context(scraped) if settings.metrics else 0)
            self._stack = stack.pop_all()
        return self

    def _start_admin(self, stack: AsyncExitStack, address: str, app: GatewayApp) -> None:
        idle = IdleConnections(limits.MAX_IDLE_ADMIN_CONNECTIONS)
        background.start(stack, idle.expire)
        server = _HttpServer(self.settings, app, idle)
        origin = server.start(self._worker.admin_socket, address, "The admin API", ADMIN_ADVICE)
        self.admin_url = origin + PREFIX
        stack.push_async_callback(server.stop)

    async def __aexit__(self, *_: object) -> None:
        """Stops the gateway, and charges for the calls that it has served."""
        await self._stack.aclose()


def run(
    settings: Settings,
    *,
    releases_strangers: bool = False,
    ready: Callable[[str], None] | None = None,
    workers: int = 1,
) -> None:
    """Runs a gateway from the main thread until SIGTERM or SIGINT, first waiting for the ledger and
    PostgreSQL to become reachable.

    Calls `ready` with the base URL once clients can connect. With several `workers`, each is a
    process of its own. For `releases_strangers`, see `Gateway`.

    Raises:
        ConfigurationError, TallystickError: It cannot start; see `Gateway`.
    """
    with shared_clock.publishing(settings.directory):
        if workers > 1:
            supervisor = Supervisor(settings, workers, releases_strangers=releases_strangers)
            asyncio.run(_until_signal(partial(supervisor.run, ready)))
        else:
            _run_in_process(
                partial(Gateway, settings, releases_strangers=releases_strangers), ready
            )


def run_worker() -> None:
    """Runs this process as one of a supervisor's workers."""

    def serve(message: StartMessage) -> None:
        settings, worker, releases = message.settings, message.worker, message.releases_strangers
        _run_in_process(
            partial(Gateway, settings, releases_strangers=releases, worker=worker), None
        )

    run_child(serve)


def _run_in_process(create: Callable[[], Gateway], ready: Callable[[str], None] | None) -> None:
    async def serve(stop: asyncio.Event) -> None:
        async with AsyncExitStack() as stack:
            while not stop.is_set():
                try:
                    gateway = await stack.enter_async_context(create())
                except (ConnectionFailed, DatabaseUnavailable) as error:
                    # What was served before must be charged first.
                    what = "ledger" if isinstance(error, ConnectionFailed) else "database"
                    _LOG.warning("The gateway waits for the %s: %s", what, error)
                    with suppress(TimeoutError):
                        await asyncio.wait_for(stop.wait(), limits.PROBE_EVERY_S)
                    continue
                # Calls leave no reference cycles, so frequent collections would find nothing.
                gc.collect()
                gc.freeze()
                gc.set_threshold(limits.GC_THRESHOLD)
                if ready is not None:
                    ready(gateway.url)
                await stop.wait()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_until_signal(serve))


async def _until_signal(serve: Callable[[asyncio.Event], Awaitable[None]]) -> None:
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    await serve(stop)


def raise_open_file_limit(count: int) -> int:
    """Raises this process's limit of open files to `count` if it can; returns the limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return count
    wanted = count if hard == resource.RLIM_INFINITY else min(count, hard)
    if soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return max(soft, wanted)


def _share_open_files(
    settings: Settings, calls: CallSlots, console: ConsoleProxy | None
) -> IdleConnections:
    """Fits concurrent requests, which take two file descriptors each, to the open-file limit.

    Returns:
        The idle connections, which get the rest.
    """
    wanted = settings.max_calls + (limits.MAX_CONSOLE_REQUESTS if console else 0)
    needed = 2 * wanted + limits.OWN_FILES + limits.MAX_IDLE_CONNECTIONS
    allowed = raise_open_file_limit(needed + limits.MAX_IDLE_CONNECTIONS)
    idle = min(limits.MAX_IDLE_CONNECTIONS, allowed // 4)
    possible = (allowed - idle - min(limits.OWN_FILES, allowed // 4)) // 2
    if possible < wanted:
        max_calls = max(1, settings.max_calls * possible // wanted)
        calls.lower_total(max_calls)
        if console:
            console.slots.lower_total(max(1, possible - max_calls))
        _LOG.warning(
            "The limit of %d open files allows only %d concurrent calls. Raise it to %d.",
            allowed,
            max_calls,
            needed,
        )
    # With the files of free slots, a burst of clients gets status 429 instead of resets.
    missing = limits.MAX_IDLE_CONNECTIONS - idle
    return IdleConnections(idle, lambda: min(missing, 2 * calls.free_count))


class _HttpServer(uvicorn.Server):
    """The web server, without signal handlers of its own."""

    def __init__(
        self,
        settings: Settings,
        app: GatewayApp,
        idle: IdleConnections,
        pipeline: Pipeline | None = None,
    ) -> None:
        self._reuse_s = min(limits.REUSE_WAIT_S, settings.stop_after_s)
        abort_after_s = self._reuse_s + settings.stop_after_s
        config = uvicorn.Config(
            app,
            access_log=False,
            http=partial(Connection, idle),  # type: ignore[arg-type]
            interface="asgi3",
            lifespan="off",
            log_config=None,
            log_level="error",  # anybody can cause its warnings
            proxy_headers=False,
            server_header=False,
            timeout_graceful_shutdown=int(abort_after_s) + limits.STOP_MARGIN_S,
            timeout_keep_alive=int(limits.IDLE_TIMEOUT_S),
            ws="none",
        )
        super().__init__(config)
        self._stop_after_s = settings.stop_after_s
        self._pipeline = pipeline
        self._serving: asyncio.Task[None] | None = None

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield

    def start(self, inherited: int | None, address: str, who: str, advice: str) -> str:
        """Opens the port unless its socket is `inherited`, and returns its URL.

        Raises:
            ConfigurationError: The address is in use, or not this machine's.
        """
        if inherited is None:
            listening, url = listen(address, who, advice)
        else:
            listening, url = socket.socket(fileno=inherited), ""
        self._serving = asyncio.get_running_loop().create_task(self.serve([listening]))
        return url

    async def stop(self) -> None:
        """Closes the port, and soon refuses calls on open connections too.

        The grace period starts only then, so that each accepted call gets all of it.
        """
        self.should_exit = True
        if self._serving is not None:
            if self._pipeline:
                self._pipeline.buffer_streams()
            await asyncio.wait([self._serving], timeout=self._reuse_s)
            if self._pipeline:
                self._pipeline.refuse_calls()
            await asyncio.wait([self._serving], timeout=self._stop_after_s)
            for connection in list(self.server_state.connections):
                cast("Connection", connection).end_keep_alive()
            if self._pipeline:
                self._pipeline.abort_calls()
            await self._serving
