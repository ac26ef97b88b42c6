"""Two LiteLLM proxies without Redis share one budget, in a separate virtual environment."""

import asyncio
import gc
import os
import re
import shutil
import subprocess
import sys
import venv
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Self

import aiohttp
import openai
import pytest
from tests.apps.gateway import fake_model
from tests.apps.gateway.fake_model import PROMPT_TOKENS, FakeModel
from tests.apps.gateway.processes import ACME, MONEY, ledger, sell, whose
from tests.apps.gateway.waiting import until

from tallystick import AsyncClient, Signer
from tallystick_cluster.layout import free_addresses
from tallystick_gateway import Settings
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.maintenance import back_up

pytestmark = [
    pytest.mark.install,
    pytest.mark.cluster,
    pytest.mark.timeout(1200),
    pytest.mark.extended,
]

BUDGET = 2_500_000  # 0.0025 USD
INPUT, OUTPUT = 1_000, 2_000  # per token
HELLO = [{"role": "user", "content": "Hello!"}]
REQUIREMENTS = Path(__file__).with_name("litellm-requirements.txt")


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory, repository_root: Path) -> Iterator[Path]:
    """An environment with LiteLLM and this checkout installed."""
    directory = tmp_path_factory.mktemp("litellm")
    venv.create(directory / "environment")
    pip = [sys.executable, "-m", "pip", "--quiet", "--python", directory / "environment/bin/python"]
    apart = directory / "setup.cfg"  # test_install.py builds a wheel in the checkout meanwhile
    apart.write_text(f"[build]\nbuild_base={directory}/build\n[egg_info]\negg_base={directory}\n")
    without_core = os.environ | {"TALLYSTICK_CORE": "no", "DIST_EXTRA_CONFIG": str(apart)}
    wheel = [sys.executable, "-m", "pip", "--quiet", "wheel", "--no-deps", "--no-build-isolation"]
    subprocess.run([*wheel, "-w", directory, repository_root], env=without_core, check=True)
    (built,) = directory.glob("tallystick-*.whl")
    subprocess.run(
        [*pip, "install", "--no-deps", "--no-compile", "-r", REQUIREMENTS, built], check=True
    )
    yield directory / "environment/bin"
    shutil.rmtree(directory)


class Proxy:
    """A LiteLLM proxy process, with its settings and the gateway directory of the same name.

    Attributes:
        read_tokens: The number of streamed tokens received.
    """

    read_tokens = 0

    def __init__(self, programs: Path, home: Path, name: str, api_key: str) -> None:
        """Starts the proxy, with its log file next to the settings."""
        (address,) = free_addresses(1)
        host, _, port = address.partition(":")
        own = {
            "LITELLM_OFFLINE_MODE": "true",  # it contacts only the model server
            "LITELLM_MASTER_KEY": "sk-" + os.urandom(16).hex(),
            "TALLYSTICK_GATEWAY": name,
            "PYTHONDONTWRITEBYTECODE": "",  # or each start compiles LiteLLM again
        }
        self._log = home / f"{name}.log"
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [programs / "litellm", "--config", "config.yaml", "--host", host, "--port", port],
                cwd=home,
                env=os.environ | own,
                stdout=log,
                stderr=log,
            )
        self._url = f"http://{address}"
        self._client = openai.AsyncOpenAI(
            base_url=f"{self._url}/v1", api_key=api_key, max_retries=0
        )

    async def ready(self) -> None:
        """Waits until the proxy responds."""
        async with aiohttp.ClientSession() as session:
            while True:
                assert self._process.poll() is None, self._log.read_text()
                with suppress(aiohttp.ClientConnectionError):
                    async with session.get(f"{self._url}/health/liveliness"):
                        return
                await asyncio.sleep(0.2)

    def __enter__(self) -> Self:
        """Returns the proxy, which is killed when the block exits."""
        return self

    def __exit__(self, *_: object) -> None:
        """Kills the proxy."""
        self.kill()

    def kill(self) -> None:
        """Kills the proxy without letting it clean up."""
        self._process.kill()
        self._process.wait()

    async def call(self, most: int = 200) -> int:
        """Makes a non-streaming call for the given number of tokens and returns its status."""
        try:
            await self._client.chat.completions.create(
                model="m",
                messages=HELLO,
                max_tokens=most,
                extra_body={"no-log": True},  # turns off LiteLLM's own accounting
            )
        except openai.APIStatusError as error:
            return error.status_code
        return 200

    async def read(self, most: int) -> None:
        """Streams the given number of tokens until the stream ends or the proxy dies."""
        with suppress(openai.APIError):
            parts = await self._client.chat.completions.create(
                model="m", messages=HELLO, max_tokens=most, stream=True
            )
            async for part in parts:
                self.read_tokens += bool(part.choices and part.choices[0].delta.content)


@asynccontextmanager
async def selling(home: Path, manual: str) -> AsyncIterator[tuple[FakeModel, AsyncClient, str]]:
    """A three-node ledger on which acme has the budget, and an API key for two proxies."""
    async with fake_model.running() as model:
        with ExitStack() as stack:
            await asyncio.to_thread(stack.enter_context, ledger(home, 3))
            key = await asyncio.to_thread(sell, home, model.url, "a")
            await asyncio.to_thread(sell, home, model.url, "b")
            gc.collect()  # closes the databases
            for file in (home / "b").glob("gateway.db*"):
                file.unlink()
            shutil.copy(home / "a/secret", home / "b")
            back_up(Database(home / "a"), home / "b/gateway.db")
            (config,) = re.findall(r"```yaml\n(.*?)```", manual, re.DOTALL)
            config = config.replace("http://127.0.0.1:8000/v1", model.url).replace("m-small", "m")
            (home / "config.yaml").write_text(config)
            owner = Signer(ACME, whose(home, "acme"))
            async with AsyncClient.from_profile(home, key=owner) as acme:
                shop = Settings.load(home / "a").account
                await acme.payments.transfer("acme.usd", shop, MONEY - BUDGET)
                yield model, acme, key


async def test_two_proxies_never_overspend_a_shared_budget(
    tmp_path: Path, programs: Path, repository_root: Path
) -> None:
    """LiteLLM alone admits ten of sixteen calls, for 0.0054 USD. Here five cost 0.002035."""
    home, manual = tmp_path / "ledger", repository_root / "docs/guides/gateway.md"
    async with selling(home, manual.read_text(encoding="utf-8")) as (model, acme, key):
        with ExitStack() as stack:
            a = stack.enter_context(Proxy(programs, home, "a", key))
            await a.ready()  # LiteLLM is now byte-compiled for both
            b = stack.enter_context(Proxy(programs, home, "b", key))
            await b.ready()

            # Sixteen calls at once, with money for five of them.
            model.tokens = 200
            statuses = await asyncio.gather(*(each.call() for each in [a, b] * 8))
            assert statuses.count(200) == 5
            assert set(statuses) <= {200, 402, 429}
            left = BUDGET - 5 * cost(200)
            assert await acme.accounts.balance("acme.usd") == left

            # The remainder is available immediately for a shorter call.
            assert await a.call(100) == 200
            left -= cost(100)

            # A proxy dies during a stream that holds the funds, and ends the hold after its
            # restart.
            model.stops_at = 20
            reading = asyncio.create_task(a.read(40))
            await until(lambda: a.read_tokens == 20)
            a.kill()
            await reading
            assert await b.call(40) in {402, 429}
            a = stack.enter_context(Proxy(programs, home, "a", key))
            await a.ready()
            async with asyncio.timeout(60):
                while await acme.holds.list_open("acme.usd"):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
            # The server never reported this prompt, so it is free.
            charged = left - await acme.accounts.balance("acme.usd")
            assert charged == 20 * OUTPUT
            left -= charged
            model.stops_at = None
            assert await b.call(40) == 200
            assert await acme.accounts.balance("acme.usd") == left - cost(40)


def cost(tokens: int) -> int:
    """Returns the cost of a response with the given number of tokens."""
    return PROMPT_TOKENS * INPUT + tokens * OUTPUT
