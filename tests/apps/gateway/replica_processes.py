"""Runs `tallystick gateway run --workers N`, and finds, addresses and kills its workers."""

import asyncio
import signal
import subprocess
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import aiohttp
import psutil
from prometheus_client.parser import text_string_to_metric_families
from tests.apps.gateway.processes import TALLYSTICK

from tallystick import AccountId, AsyncClient, Signer
from tallystick_cluster.layout import free_addresses
from tallystick_gateway.metrics import PREFIX
from tallystick_gateway.store.directory import journal_path

TIMEOUT_S = 120  # for anything that must happen eventually
SECRET = "the-secret-of-the-tests-0123456789"


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():  # noqa: ASYNC110 - other processes change it
            await asyncio.sleep(0.05)


async def until_settled(client: AsyncClient, account: AccountId | str, owner: Signer) -> None:
    """Waits until an account has no open hold."""
    async with asyncio.timeout(TIMEOUT_S):
        while await client.holds.list_open(account, signer=owner):  # noqa: ASYNC110
            await asyncio.sleep(0.2)


class Replica:
    """A gateway's supervisor, or its only process. It inherits the test's environment."""

    def __init__(self, directory: Path, workers: int, program: Sequence[str]) -> None:
        address, self._metrics = free_addresses(2)
        self.url = f"http://{address}/v1"
        self.directory = directory
        self._count = workers
        self._log = directory.with_name(f"{directory.name}.log")
        options = f"--dir . --workers {workers} --listen {address} --metrics {self._metrics}"
        with self._log.open("wb") as log:
            command = [*program, "gateway", "run", *options.split()]
            self.process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)

    @property
    def log(self) -> str:
        """Its standard output and error so far."""
        return self._log.read_text()

    def workers(self) -> dict[int, psutil.Process]:
        """Returns the workers that have opened their journals, by index."""
        journals = {str(journal_path(self.directory, x).resolve()): x for x in range(self._count)}
        found = {}
        for child in psutil.Process(self.process.pid).children():
            with suppress(psutil.Error):
                paths = (each.path for each in child.open_files() if each.mode == "a")
                found |= {journals[path]: child for path in paths if path in journals}
        return found

    async def kill_workers(self, *indexes: int) -> None:
        """Sends SIGKILL to workers at once, and waits until others have replaced them."""
        workers = self.workers()
        killed = {workers[index] for index in indexes}
        for each in killed:
            each.kill()
        await until(lambda: len({*self.workers().values()} - killed) == self._count)

    async def exit_code(self) -> int:
        await until(lambda: self.process.poll() is not None)
        return self.process.returncode

    async def metric(self, name: str, **labels: str) -> float:
        """Returns the sum of a metric's samples that have these labels."""
        async with (
            aiohttp.ClientSession() as session,
            session.get(f"http://{self._metrics}/metrics") as response,
        ):
            families = text_string_to_metric_families(await response.text())
        samples = [x for family in families for x in family.samples if x.name == PREFIX + name]
        return sum(each.value for each in samples if labels.items() <= each.labels.items())

    @asynccontextmanager
    async def connection_to(self, index: int) -> AsyncIterator[aiohttp.ClientSession]:
        """Yields a session with one connection, which this worker has accepted."""
        others = [worker for number, worker in self.workers().items() if number != index]
        connector = aiohttp.TCPConnector(limit=1, keepalive_timeout=TIMEOUT_S)
        async with aiohttp.ClientSession(f"{self.url}/", connector=connector) as session:
            try:
                for each in others:
                    each.suspend()
                await until(lambda: all(x.status() == psutil.STATUS_STOPPED for x in others))
                async with session.get("/health") as response:
                    await response.read()
            finally:
                for each in others:
                    each.resume()
            yield session

    def kill(self) -> None:
        """Kills the supervisor and its workers."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGSTOP)  # so that it restarts none
            for each in psutil.Process(self.process.pid).children():
                with suppress(psutil.NoSuchProcess):
                    each.kill()
            self.process.kill()
            self.process.wait()


@asynccontextmanager
async def replica(
    directory: Path, workers: int = 2, program: Sequence[str] = (TALLYSTICK,)
) -> AsyncIterator[Replica]:
    """Runs a gateway, and yields it once it serves. Creates the directory if necessary."""
    await asyncio.to_thread(directory.mkdir, exist_ok=True)
    started = Replica(directory, workers, program)
    try:
        await until(lambda: "Serving at" in started.log or started.process.poll() is not None)
        assert started.process.poll() is None, started.log
        yield started
        assert "Traceback" not in started.log
    except BaseException:
        print(f"The log of {directory.name}:\n{started.log}")
        raise
    finally:
        started.kill()
