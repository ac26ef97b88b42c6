"""Runs an agent from its settings.

    run(Settings.load("bridge.toml"))                  # until SIGTERM or Ctrl-C

    async with Relayer(settings) as relayer:           # within a program, such as a test
        await agent.ready()

Each route begins as soon as its two ledgers have confirmed its settings, so a ledger that is away
holds up no route between others. A stop waits for nothing: it is as safe as a crash.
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
from tallystick_bridge.ledgers import LOG, Ledger, retrying
from tallystick_bridge.metrics import Metrics, RouteMetrics
from tallystick_bridge.payment_worker import PaymentWorker
from tallystick_bridge.refunds import Refunds
from tallystick_bridge.routes import Route, check_accounts, open_route
from tallystick_bridge.settings import Settings


class Relayer:
    """An agent that runs within an `async with` block.

    Attributes:
        settings: What it was made with.
        url: Where payers come; empty before the block.
        metrics_url: Where Prometheus reads; empty for nowhere.
    """

    def __init__(self, settings: Settings) -> None:
        """Opens nothing yet."""
        self.settings = settings
        self.url = self.metrics_url = ""
        self._routes: dict[str, Route] = {}
        self._metrics = Metrics()
        self._stack = AsyncExitStack()
        self._tasks: list[asyncio.Task[None]] = []
        self._all_open = asyncio.Event()

    async def __aenter__(self) -> Self:
        """Opens its ports, and starts its routes.

        Raises:
            ConfigurationError: A profile, key or name is wrong, or an address is taken.
        """
        settings = self.settings
        async with AsyncExitStack() as stack:
            ledgers = await open_ledgers(stack, settings)
            self.url = await _serve(stack, application(self._routes), settings.listen)
            if settings.metrics is not None:
                app = web.Application()
                app.router.add_get("/metrics", self._show_metrics)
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
        """Stops it."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._stack.aclose()

    async def ready(self) -> None:
        """Returns once the ledgers have confirmed all routes.

        Raises:
            ConfigurationError: They contradict the settings.
        """
        await self.until(self._all_open)

    async def until(self, event: asyncio.Event) -> None:
        """Returns when an event is set; raises what has ended a route before."""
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
            tasks.create_task(carrier.carry())
            tasks.create_task(Refunds(route).pass_on(metrics))
            tasks.create_task(_observe(route, metrics))

    async def _show_metrics(self, _request: web.Request) -> web.Response:
        text = generate_latest(self._metrics.registry)
        return web.Response(body=text, headers={"Content-Type": CONTENT_TYPE_LATEST})


async def open_ledgers(stack: AsyncExitStack, settings: Settings) -> dict[str, Ledger]:
    """Makes the clients of all ledgers, which `stack` closes.

    Raises:
        ConfigurationError: A profile, key or name is wrong.
    """
    ledgers = {}
    for name in settings.ledgers:
        ledgers[name] = Ledger(settings, name)
        await stack.enter_async_context(ledgers[name].client)
    check_accounts(settings, ledgers)
    return ledgers


def run(settings: Settings, *, ready: Callable[[str], None] | None = None) -> None:
    """Runs an agent until SIGTERM or SIGINT. Blocks; for the main thread.

    Args:
        settings: Everything about it.
        ready: Receives the URL once all routes are confirmed. The agent waits for ledgers that are
            away.

    Raises:
        ConfigurationError: Something in the settings is wrong.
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


async def _observe(route: Route, metrics: RouteMetrics) -> None:
    """Keeps the route's position fresh, and logs when it stops or resumes its offers."""
    said = ""
    while True:
        try:
            position = await route.position()
            obstacle = route.obstacle(position)
            metrics.set(ledger_away=0, room=position.room // route.terms.most)
        except TallystickError as error:
            obstacle = f"a ledger does not answer ({error.code})"
            metrics.set(ledger_away=1)
        metrics.set(open=not obstacle)
        if obstacle and obstacle != said:
            LOG.warning("Route %s makes no offers: %s.", route.name, obstacle)
        elif said and not obstacle:
            LOG.info("Route %s makes offers again.", route.name)
        said = obstacle
        await asyncio.sleep(limits.POSITION_EVERY_S)


async def _serve(stack: AsyncExitStack, app: web.Application, address: str) -> str:
    """Opens a port, and returns its URL.

    Raises:
        ConfigurationError: The address is taken, or not this machine's.
    """
    listening, url = listen(address, "The agent", "Choose another address in its settings.")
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
