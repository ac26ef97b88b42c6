"""The relayer process, which runs its routes and HTTP servers.

    run(Settings.load("bridge.toml"))                  # until SIGTERM or Ctrl-C

    async with Relayer(settings) as relayer:           # within a program, such as a test
        await relayer.ready()

Each route starts as soon as its two ledgers have confirmed its settings, so an unreachable ledger
does not delay unrelated routes. Shutdown is immediate, which is safe because the relayer tolerates
crashes.
"""

import asyncio
import signal
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from types import TracebackType
from typing import Self, cast

import uvloop
from aiohttp import web
from prometheus_client import CONTENT_TYPE_LATEST, generate_latest

from tallystick import TallystickError
from tallystick.texts.settings_files import listen
from tallystick_bridge import limits
from tallystick_bridge.http_server import application
from tallystick_bridge.ledger_connections import LOG, Ledger, retrying
from tallystick_bridge.metrics import Metrics, RouteMetrics
from tallystick_bridge.payment_worker import PaymentWorker
from tallystick_bridge.refunds import Refunds
from tallystick_bridge.routes import Route, check_accounts, open_route
from tallystick_bridge.settings import Settings


class Relayer:
    """A relayer that carries payments between ledgers. Use it in `async with`.

    Attributes:
        settings: The relayer's settings.
        url: The URL that payers connect to. Empty until the relayer starts.
        metrics_url: The Prometheus endpoint, or empty if there is none.
    """

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.url = self.metrics_url = ""
        self._routes: dict[str, Route] = {}
        self._metrics = Metrics()
        self._stack = AsyncExitStack()
        self._tasks: list[asyncio.Task[None]] = []
        self._all_open = asyncio.Event()

    async def __aenter__(self) -> Self:
        """Opens the ledgers and the HTTP ports, and starts all routes.

        Raises:
            ConfigurationError: A profile, key or name is invalid, or an address is in use.
        """
        settings = self.settings
        async with AsyncExitStack() as stack:
            ledgers = await open_ledgers(stack, settings)
            self.url = await _serve(stack, application(self._routes), settings.listen)
            if settings.metrics is not None:
                app = web.Application()
                app.router.add_get("/metrics", self._serve_metrics)
                self.metrics_url = f"{await _serve(stack, app, settings.metrics)}/metrics"
            self._tasks = [
                asyncio.create_task(self._run(name, ledgers)) for name in settings.routes
            ]
            self._stack = stack.pop_all()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._stack.aclose()

    async def ready(self) -> None:
        """Waits until all routes have started.

        Raises:
            ConfigurationError: A route's settings do not match its ledgers.
        """
        await self.until(self._all_open)

    async def until(self, event: asyncio.Event) -> None:
        """Waits for `event`, or raises the error of a route that fails first."""
        waiting = asyncio.create_task(event.wait())
        try:
            done, _ = await asyncio.wait([waiting, *self._tasks], return_when="FIRST_COMPLETED")
        finally:
            waiting.cancel()
        for task in done:
            task.result()

    async def _run(self, name: str, ledgers: dict[str, Ledger]) -> None:
        metrics, route = RouteMetrics(self._metrics, name), None
        metrics.set(open=0, ledger_away=1)
        while route is None:
            async with retrying(f"Route {name}"):
                route = self._routes[name] = await open_route(self.settings, name, ledgers)
        if len(self._routes) == len(self.settings.routes):
            self._all_open.set()
        carrier = PaymentWorker(route, metrics)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(carrier.find())
            tasks.create_task(carrier.process_forever())
            tasks.create_task(Refunds(route).forward_forever(metrics))
            tasks.create_task(_monitor_route(route, metrics))

    async def _serve_metrics(self, _request: web.Request) -> web.Response:
        text = generate_latest(self._metrics.registry)
        return web.Response(body=text, headers={"Content-Type": CONTENT_TYPE_LATEST})


async def open_ledgers(stack: AsyncExitStack, settings: Settings) -> dict[str, Ledger]:
    """Creates a client for each configured ledger, and validates the routes' accounts.

    Raises:
        ConfigurationError: A profile, key or name is invalid.
    """
    ledgers = {}
    for name in settings.ledgers:
        ledgers[name] = Ledger(settings, name)
        await stack.enter_async_context(ledgers[name].client)
    check_accounts(settings, ledgers)
    return ledgers


def run(settings: Settings, *, ready: Callable[[str], None] | None = None) -> None:
    """Runs a relayer until SIGINT or SIGTERM.

    Blocks, and must be called from the main thread. `ready` is called with the URL once all routes
    have started, which waits for any unreachable ledger.

    Raises:
        ConfigurationError: A setting is invalid.
    """

    async def serve() -> None:
        async with Relayer(settings) as agent:
            await agent.ready()
            if ready is not None:
                ready(agent.url)
            await agent.until(asyncio.Event())

    async def until_stopped() -> None:
        serving = asyncio.create_task(serve())
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, serving.cancel)
        with suppress(asyncio.CancelledError):
            await serving

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(until_stopped())


async def _monitor_route(route: Route, metrics: RouteMetrics) -> None:
    """Periodically updates a route's metrics, and logs when the route closes or reopens."""
    said = ""
    while True:
        try:
            position = await route.position()
            obstacle = route.obstacle(position)
            metrics.set(ledger_away=0, room=position.room // route.terms.most)
        except TallystickError as error:
            obstacle = f"a ledger is unreachable ({error.code})"
            metrics.set(ledger_away=1)
        metrics.set(open=not obstacle)
        if obstacle and obstacle != said:
            LOG.warning("Route %s is not making offers: %s.", route.name, obstacle)
        elif said and not obstacle:
            LOG.info("Route %s is making offers again.", route.name)
        said = obstacle
        await asyncio.sleep(limits.POSITION_EVERY_S)


async def _serve(stack: AsyncExitStack, app: web.Application, address: str) -> str:
    """Serves an application at `address` and returns its URL.

    Raises:
        ConfigurationError: The address is in use, or does not belong to this machine.
    """
    listening, url = listen(address, "The relayer", "Choose another address in its settings.")
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=1, keepalive_timeout=30)
    await runner.setup()
    stack.push_async_callback(runner.cleanup)
    handlers = cast("web.Server", runner.server)

    def connected() -> asyncio.Protocol:
        for oldest in handlers.connections[: -limits.MAX_CONNECTIONS]:
            if oldest.transport is not None:
                oldest.transport.abort()
        return handlers()

    server = await asyncio.get_running_loop().create_server(connected, sock=listening)
    stack.callback(server.close)
    return url
