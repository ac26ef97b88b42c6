"""Three nodes and a gateway of the last release get the newest rules while they sell.

The order is that of docs/operations/upgrade.md.
"""

import asyncio
import json
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from subprocess import PIPE

import aiohttp
import pytest
from tests.apps.gateway import fake_model
from tests.apps.gateway.replica_processes import TIMEOUT_S, replica, until, until_settled
from tests.apps.gateway.runtime.worker_shop import CALL, cost
from tests.released import holder
from tests.released.programs import ROOT, TODAY, build_last
from tests.released.upgrade import Upgrade

from tallystick import AsyncClient, Meter, TallystickError, Usage
from tallystick_cluster.manage import stop_nodes
from tallystick_ledger.rules import NEWEST

pytestmark = [pytest.mark.install, pytest.mark.cluster, pytest.mark.timeout(1200)]

USD = 10**9
CALLERS, CALLS_PER_STEP = 3, 20
BACK_UP = "backup ../backup -k auditor"
SET_UP = (
    *(f"principal new {name}" for name in ("bank", "shop", "acme", "own")),
    "key add auditor --scope audit",
    "unit new USD --exponent 9 --issuer bank",
    *(f"account open --unit USD --name {name}.usd -k {name}" for name in ("acme", "own")),
    "account open --unit USD --name direct.usd -k shop",
    *(f"issue {name}.usd 10 USD -k bank" for name in ("acme", "own")),
)


@pytest.fixture(scope="module")
def release():
    return build_last()


class Load:
    """Calls the gateway at `url` without pause, and counts the outcomes."""

    def __init__(self, api_key):
        self.url, self.outcomes, self._api_key, self._is_over = "", Counter(), api_key, False

    @asynccontextmanager
    async def running(self):
        headers = {"Authorization": f"Bearer {self._api_key}"}
        async with aiohttp.ClientSession(headers=headers) as session:
            callers = asyncio.gather(*(self._call(session) for _ in range(CALLERS)))
            try:
                yield
            finally:
                self._is_over = True
                await callers

    async def _call(self, session):
        while not self._is_over:
            try:
                async with session.post(f"{self.url}/chat/completions", json=CALL) as response:
                    await response.read()
                    self.outcomes[response.status] += 1
            except aiohttp.ClientConnectionError:  # the gateway is restarting
                self.outcomes["unreachable"] += 1
            await asyncio.sleep(0.1)

    async def goes_on(self):
        wanted = self.outcomes[200] + CALLS_PER_STEP
        await until(lambda: self.outcomes[200] >= wanted)


async def command(program, line):
    return json.loads(await asyncio.to_thread(program.run, *line.split(), "--json"))


@pytest.mark.extended  # CI has test_upgrade.py, and a stored shop in mid-business
async def test_balances_and_bills_stay_exact(release, tmp_path, monkeypatch):
    home = tmp_path / "cluster"
    upgrade = Upgrade(release, home, [])
    async with AsyncExitStack() as stack:
        await command(release, f"cluster up --dir {home}")
        stack.callback(lambda: stop_nodes(upgrade.layout))
        monkeypatch.chdir(home)
        for line in SET_UP:
            await command(release, line)
        model = await stack.enter_async_context(fake_model.running())
        prices = "--price input=1,output=2 --max-output 200"
        await command(release, f"gateway init --model m --upstream {model.url} {prices} -k shop")
        key = await command(release, "gateway new-key acme --account acme.usd -k acme")
        load = Load(key["api_key"])
        await sell_throughout(upgrade, load)

        served = load.outcomes[200] * cost(output_tokens=5)
        print(dict(load.outcomes))
        assert load.outcomes.keys() <= {200, 503, "unreachable"}
        async with AsyncClient.from_profile(home, key="acme") as acme:
            assert await acme.accounts.balance("acme.usd") == 10 * USD - served
        direct = await serve_the_releases_payer(release, home)
        for options in ("", "--rebuild"):
            bills = (await command(TODAY, f"bill -k shop {options}"))["bills"]
            totals = {each["customer"]: int(each["total"]) for each in bills}
            assert totals == {"acme.usd": served, "own.usd": direct}
        await command(TODAY, BACK_UP)
        await command(TODAY, "audit ../backup")


async def sell_throughout(upgrade, load):
    release, gateway = upgrade.release, upgrade.directory / "gateway"
    async with AsyncExitStack() as old, AsyncExitStack() as new:
        program = [release.binaries / "tallystick"]
        load.url = (await old.enter_async_context(replica(gateway, 1, program))).url
        async with load.running():
            await load.goes_on()
            await command(release, "bill -k shop")  # leaves a cache of the release
            await command(release, BACK_UP)
            await command(TODAY, BACK_UP)
            await asyncio.to_thread(upgrade.replace_code)
            await load.goes_on()
            await old.aclose()
            load.url = (await new.enter_async_context(replica(gateway, 1))).url
            await load.goes_on()
            assert (await command(TODAY, "rules upgrade"))["version"] == NEWEST
            await load.goes_on()
        async with AsyncClient.from_profile(upgrade.directory, key="acme") as acme:
            await until_settled(acme, "acme.usd", acme.signer)


async def serve_the_releases_payer(release, home):
    """Serves a call that outlasts the first expiry of its hold, and returns what it must cost."""
    async with AsyncClient.from_profile(home, key="shop") as shop, asyncio.timeout(TIMEOUT_S):
        terms = (await card_in_effect(shop)).terms("m")
        payer = await asyncio.create_subprocess_exec(
            release.python, holder.__file__, home, "direct.usd", stdin=PIPE, stdout=PIPE
        )
        hold = (await payer.stdout.readline()).decode().strip()
        accounts = {"payer_account": "own.usd", "payee_account": "direct.usd"}
        async with shop.holds.accept(
            hold, **accounts, terms=terms, min_amount=holder.MAXIMUM, duration_s=1
        ) as call:
            assert (await shop.holds.get([call.id]))[0].is_taken
            await asyncio.sleep(holder.LIFE_S + 1)
            await call.observe_usage(Usage({Meter.INPUT: 1_000, Meter.OUTPUT: 100}))
            payer.stdin.write(b"\n")
            read = (await payer.stdout.readline()).decode()
        ended = (await payer.communicate(b"\n"))[0].decode().strip()
        print(read, ended)
        assert await shop.accounts.balance("direct.usd") == 1_200_000
    upgrading = (ROOT / "CHANGELOG.md").read_text().partition("## 0.12.0")[0]
    assert ended == "ok"
    assert f"`{read.split()[0]}`" in upgrading
    return 1_200_000


async def card_in_effect(shop):
    while True:
        try:
            return await shop.cards.current(shop.principal, "m")
        except TallystickError:  # its notice period has not ended
            await asyncio.sleep(1)
