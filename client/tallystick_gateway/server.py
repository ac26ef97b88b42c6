"""Runs a gateway from its settings.

    run(Settings.load("gateway"))                      # until SIGTERM or Ctrl-C

    async with Gateway(settings) as gateway:           # within a program, such as a test
        print(gateway.url)                             # http://127.0.0.1:8080/v1

A start reads and checks everything before the port opens: settings, keys, names and prices, and it
ends what an earlier process left open. A stop lets answers finish for `stop_after_s`, then cuts
them, and charges all of them.
"""

import asyncio
import fcntl
import logging
import os
import resource
import signal
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import aiohttp
import uvicorn
import uvloop
from starlette.applications import Starlette

from tallystick import AsyncClient, ConnectionFailed, UnitId, read_key_file
from tallystick.texts.settings_files import listen
from tallystick_gateway import limits
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.app import Completions, application
from tallystick_gateway.errors import ConfigurationError
from tallystick_gateway.journal import Journal
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.service import Service
from tallystick_gateway.settings import Settings
from tallystick_gateway.strangers import Strangers
from tallystick_gateway.tariffs import Quotes
from tallystick_gateway.till import Till
from tallystick_gateway.tokenizer import load_all
from tallystick_gateway.turns import Turns

_LOG: Final = logging.getLogger("tallystick.gateway")
_JOURNAL: Final = "journal"
_LOCK: Final = "lock"
# Since this version of the rules a refused limit says whether holds use it up.
_LIMITS_NAME_HOLDS: Final = 3


class Gateway:
    """A gateway that runs within an `async with` block.

    Attributes:
        settings: What it was made with.
        url: Where clients come, up to `/v1`; empty before the block.
    """

    def __init__(self, settings: Settings, *, releases_strangers: bool = False) -> None:
        """Opens nothing yet.

        Args:
            settings: Everything about it.
            releases_strangers: Release open holds on its account although there is no journal, or
                the directory is a copy.
        """
        self.settings = settings
        self.url = ""
        self._releases_strangers = releases_strangers
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        """Starts it.

        Raises:
            ConfigurationError: Something in its directory is missing or wrong, or another process
                uses it.
            TallystickError: The ledger does not answer, or refuses the keys.
        """
        async with AsyncExitStack() as stack:
            await self._start(stack)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Stops it, and charges what was served."""
        await self._stack.aclose()

    async def _start(self, stack: AsyncExitStack) -> None:
        service, keys = await open_service(
            stack, self.settings, releases_strangers=self._releases_strangers
        )
        completions = Completions(service, keys)
        service.metrics.watch("calls", "Calls that run", lambda: completions.running)
        stack.push_async_callback(completions.close)
        server = _Server(self.settings, application(service, keys, completions))
        self.url = server.start()
        stack.push_async_callback(server.stop)


async def open_service(
    stack: AsyncExitStack, settings: Settings, *, releases_strangers: bool = False
) -> tuple[Service, ApiKeys]:
    """Opens what lies behind HTTP, and ends what an earlier process left open.

    Args:
        stack: Closes it, and charges what was served.
        settings: Everything about it.
        releases_strangers: See `Gateway`.

    Raises:
        ConfigurationError, TallystickError: See `Gateway`.
    """
    stack.callback(os.close, _lock(settings.directory / _LOCK, is_moved=releases_strangers))
    keys = ApiKeys(settings.directory)
    for route in settings.routes.values():
        _ = route.secret  # complains if it is missing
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
            advice="Run `tallystick gateway init`, which makes an account and a key for it.",
        )
    named = [route.tokenizer for route in settings.routes.values() if route.tokenizer]
    tokenizers = await load_all(named, settings.directory)
    quotes = await _quotes(settings, client, row.unit)
    status = await client.status()
    turns = Turns(limits_name_holds=status.rules_version >= _LIMITS_NAME_HOLDS)
    journal = Journal(settings.directory / _JOURNAL)
    till = Till(client, client.signer, row.account, journal, turns)
    stack.push_async_callback(till.close)
    await till.resume(releases_strangers=releases_strangers)
    session = await stack.enter_async_context(
        aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0),
            auto_decompress=False,  # nothing was asked for that could blow up
            cookie_jar=aiohttp.DummyCookieJar(),  # a server cannot mark one customer to another
        )
    )
    metrics = Metrics()
    metrics.watch("waiting", "Calls that wait for money", lambda: turns.waiting)
    metrics.watch("ending", "Holds that the ledger has not ended yet", lambda: till.ending)
    metrics.watch("ledger_away", "1 while the ledger does not answer", lambda: till.is_away)
    metrics.watch("uncharged", "Calls that were not charged", lambda: till.uncharged)
    if settings.metrics is not None:
        stack.callback(metrics.serve(settings.metrics))
    strangers = Strangers(client.ledger_id, row.account, row.unit) if settings.x402 else None
    service = Service(
        settings, client, client.signer, till, quotes, session, metrics, strangers, tokenizers
    )
    return service, keys


def run(
    settings: Settings,
    *,
    releases_strangers: bool = False,
    ready: Callable[[str], None] | None = None,
) -> None:
    """Runs a gateway until SIGTERM or SIGINT. Blocks; for the main thread.

    If the ledger is away at the start, it waits for it.

    Args:
        settings: Everything about it.
        releases_strangers: See `Gateway`.
        ready: Receives the URL once clients can come.

    Raises:
        ConfigurationError, TallystickError: It cannot start otherwise; see `Gateway`.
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
                except ConnectionFailed as error:  # what was served before has to be charged
                    _LOG.warning("The gateway waits for the ledger: %s", error)
                    with suppress(TimeoutError):
                        await asyncio.wait_for(stop.wait(), limits.PROBE_EVERY_S)
                    continue
                if ready is not None:
                    ready(gateway.url)
                await stop.wait()

    allow_files(2 * settings.max_calls + limits.OWN_FILES)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(serve())


def allow_files(count: int) -> None:
    """Lets this process open so many files, or as many as the system permits."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = count if hard == resource.RLIM_INFINITY else min(count, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


class _Server(uvicorn.Server):
    """The web server; signals are the caller's."""

    def __init__(self, settings: Settings, app: Starlette) -> None:
        config = uvicorn.Config(
            app,
            access_log=False,
            lifespan="off",
            log_config=None,
            log_level="warning",
            proxy_headers=False,
            server_header=False,
            timeout_graceful_shutdown=max(1, int(settings.stop_after_s)),
            ws="none",
        )
        super().__init__(config)
        self._address = settings.listen
        self._serving: asyncio.Task[None] | None = None

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leaves them alone."""
        yield

    def start(self) -> str:
        """Opens the port, and returns the URL.

        Raises:
            ConfigurationError: The address is taken, or not this machine's.
        """
        advice = "Choose another address: listen in gateway.toml."
        listening, url = listen(self._address, "The gateway", advice)
        self._serving = asyncio.get_running_loop().create_task(self.serve([listening]))
        return f"{url}/v1"

    async def stop(self) -> None:
        """Takes no more calls, and lets those that run finish for a while."""
        self.should_exit = True
        if self._serving is not None:
            await self._serving


async def _quotes(settings: Settings, client: AsyncClient, unit: UnitId) -> Quotes | None:
    """Prepares quotes for the routes that have prices."""
    names = settings.quoted_names
    if settings.price_key is None or not names:
        return None
    signer = read_key_file(settings.file(settings.price_key)).signer(client.principal)
    quotes = Quotes(client, signer, unit)
    await quotes.learn(names)
    return quotes


def _lock(path: Path, *, is_moved: bool) -> int:
    """Takes a gateway's directory for this process, until the file is closed.

    The file says its own number in the file system, so that a copy can be told: two gateways with
    one account would end each other's holds. `is_moved` says that only the copy is used.

    Raises:
        ConfigurationError: Another process has it, or it is a copy.
    """
    try:
        file = os.open(path, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be opened: {error.strerror}.") from error
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(file)
        raise ConfigurationError(f"Another gateway runs in {path.parent}.") from error
    number = str(os.fstat(file).st_ino).encode()
    if is_moved or not os.fstat(file).st_size:
        os.ftruncate(file, 0)
        os.pwrite(file, number, 0)
    if os.pread(file, len(number) + 1, 0) != number:
        os.close(file)
        raise ConfigurationError(
            f"{path.parent} was copied from another gateway, and has the same account.",
            advice="Make each gateway with `tallystick gateway init`. If the other one is gone for "
            "good, start this one with --release, once.",
        )
    return file
