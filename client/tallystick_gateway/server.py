"""Runs a gateway from its settings.

    run(Settings.load("gateway"))                      # until SIGTERM or Ctrl-C

    async with Gateway(settings) as gateway:           # inside a program, such as a test
        print(gateway.url)                             # http://127.0.0.1:8080/v1

Startup validates settings, keys, names and prices, and settles what an earlier process left open,
before the port opens. Shutdown lets calls finish for `stop_after_s`, then cuts off the rest, and
charges all of them.
"""

import asyncio
import logging
import os
import resource
import signal
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from types import TracebackType
from typing import Any, Final, Self

import uvicorn
import uvloop

from tallystick import AsyncClient, ConnectionFailed, read_key_file
from tallystick.texts.settings_files import listen
from tallystick_gateway import limits
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.billing.journal import Journal
from tallystick_gateway.billing.pricing import Quotes
from tallystick_gateway.billing.wait_queue import WaitQueue
from tallystick_gateway.directory import JOURNAL, lock_directory
from tallystick_gateway.errors import ConfigurationError
from tallystick_gateway.http.app import Application
from tallystick_gateway.http.connections import Connection, IdleConnections
from tallystick_gateway.reload import Reloader
from tallystick_gateway.service import Service
from tallystick_gateway.settings import Settings
from tallystick_gateway.upstream import Upstreams
from tallystick_gateway.x402 import X402

_LOG: Final = logging.getLogger("tallystick.gateway")
# From this rules version on, a refusal by a limit says whether holds are the cause.
_LIMITS_REPORT_HOLDS: Final = 3


class Gateway:
    """A gateway that runs within an `async with` block.

    Attributes:
        settings: What it was created with.
        url: The base URL for clients, up to `/v1`; empty before the block.
    """

    def __init__(self, settings: Settings, *, releases_strangers: bool = False) -> None:
        """Creates a gateway that has not started.

        Args:
            settings: Its settings.
            releases_strangers: Start although the directory is a copy or has lost its journal, and
                release the open holds on its account that the journal does not list.
        """
        self.settings = settings
        self.url = ""
        self._releases_strangers = releases_strangers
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
            service, keys = await open_service(
                stack, self.settings, upstreams, releases_strangers=self._releases_strangers
            )
            application = Application(service, upstreams, keys)
            stack.push_async_callback(application.close)
            idle = IdleConnections(_idle_capacity(self.settings))
            _run_in_background(stack, idle.expire())
            server = _Server(self.settings, application, idle)
            self.url = server.start()
            stack.push_async_callback(server.stop)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Stops the gateway, and charges what it has served."""
        await self._stack.aclose()


async def open_service(
    stack: AsyncExitStack,
    settings: Settings,
    upstreams: Upstreams | None = None,
    *,
    releases_strangers: bool = False,
) -> tuple[Service, ApiKeys]:
    """Opens everything behind HTTP, and settles what an earlier process left open.

    `stack` closes it, after the pending charges. `upstreams` is asked for token counts; None if
    another program calls the model servers. For `releases_strangers`, see `Gateway`.

    Raises:
        ConfigurationError, TallystickError: See `Gateway`.
    """
    stack.callback(os.close, lock_directory(settings.directory, was_moved=releases_strangers))
    keys = ApiKeys(settings.directory)
    client = await stack.enter_async_context(
        AsyncClient.from_profile(
            settings.profile,
            key=settings.file(settings.key),
            read_deadline_s=limits.RESERVE_DEADLINE_S,
        )
    )
    row = await client.accounts.get(settings.account)
    if row is None or row.owner != client.principal:
        raise ConfigurationError(
            f"The key {settings.key} does not belong to the owner of {settings.account}.",
            advice="Run `tallystick gateway init`, which creates an account and a key for it.",
        )
    quotes = None
    if settings.price_key and (settings.quoted_names or settings.file(settings.price_key).exists()):
        signer = read_key_file(settings.file(settings.price_key)).signer(client.principal)
        quotes = Quotes(client, signer, row.unit, settings.unit)
    status = await client.status()
    queue = WaitQueue(limits_report_holds=status.rules_version >= _LIMITS_REPORT_HOLDS)
    journal = Journal(settings.directory / JOURNAL)
    holds = Holds(client, row.account, journal, queue)
    x402 = X402(client.ledger_id, row.account, row.unit) if settings.x402 else None
    service = Service(settings, holds, quotes, upstreams, x402)
    reloader = Reloader(service)
    await service.configure(settings)
    stack.push_async_callback(holds.close)
    await holds.recover(release_orphans=releases_strangers)
    gauge = service.metrics.gauge
    gauge("waiting", "Calls that wait for money", lambda: queue.waiting)
    gauge("ending", "Holds that the ledger has not ended yet", lambda: holds.ending)
    gauge("ledger_away", "1 while the ledger is unreachable", lambda: holds.is_unreachable)
    gauge("uncharged", "Calls that were not charged", lambda: holds.uncharged)
    gauge("journal_full", "1 while the journal cannot be written", lambda: journal.is_full)
    if settings.metrics is not None:
        stack.callback(service.metrics.serve(settings.metrics))
    _run_in_background(stack, reloader.run())
    _run_in_background(stack, service.monitor.run())
    return service, keys


def run(
    settings: Settings,
    *,
    releases_strangers: bool = False,
    ready: Callable[[str], None] | None = None,
) -> None:
    """Runs a gateway in the main thread until SIGTERM or SIGINT. It waits for the ledger.

    Calls `ready` with the base URL once clients can connect. For `releases_strangers`, see
    `Gateway`.

    Raises:
        ConfigurationError, TallystickError: It cannot start; see `Gateway`.
    """

    async def serve() -> None:
        stop = asyncio.Event()
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        async with AsyncExitStack() as stack:
            while not stop.is_set():
                gateway = Gateway(settings, releases_strangers=releases_strangers)
                try:
                    await stack.enter_async_context(gateway)
                except ConnectionFailed as error:  # what was served before must be charged first
                    _LOG.warning("The gateway waits for the ledger: %s", error)
                    with suppress(TimeoutError):
                        await asyncio.wait_for(stop.wait(), limits.PROBE_EVERY_S)
                    continue
                if ready is not None:
                    ready(gateway.url)
                await stop.wait()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(serve())


def allow_files(count: int) -> int:
    """Raises this process's limit of open files to `count` if it can; returns the limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return count
    wanted = count if hard == resource.RLIM_INFINITY else min(count, hard)
    if soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return max(soft, wanted)


def _idle_capacity(settings: Settings) -> int:
    """Returns how many idle connections fit beside the calls, each of which takes two files."""
    for_calls = 2 * settings.max_calls + limits.OWN_FILES
    allowed = allow_files(for_calls + 2 * limits.MAX_IDLE_CONNECTIONS)
    return min(limits.MAX_IDLE_CONNECTIONS, max(allowed - for_calls, allowed // 4))


def _run_in_background(stack: AsyncExitStack, work: Coroutine[Any, Any, None]) -> None:
    task = asyncio.create_task(work)
    stack.push_async_callback(asyncio.wait, [task])
    stack.callback(task.cancel)


class _Server(uvicorn.Server):
    """The web server, without signal handlers of its own."""

    def __init__(self, settings: Settings, app: Application, idle: IdleConnections) -> None:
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
            timeout_graceful_shutdown=int(settings.stop_after_s) + limits.STOP_MARGIN_S,
            timeout_keep_alive=int(limits.IDLE_TIMEOUT_S),
            ws="none",
        )
        super().__init__(config)
        self._address = settings.listen
        self._stop_after_s = settings.stop_after_s
        self._application = app
        self._serving: asyncio.Task[None] | None = None

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield

    def start(self) -> str:
        """Opens the port, and returns the base URL.

        Raises:
            ConfigurationError: The address is in use, or not this machine's.
        """
        advice = "Choose another address: listen in gateway.toml."
        listening, url = listen(self._address, "The gateway", advice)
        self._serving = asyncio.get_running_loop().create_task(self.serve([listening]))
        return f"{url}/v1"

    async def stop(self) -> None:
        """Accepts no more calls, and lets the running ones finish for a while."""
        self.should_exit = True
        if self._serving is not None:
            await asyncio.wait([self._serving], timeout=self._stop_after_s)
            self._application.abort_calls()
            await self._serving
