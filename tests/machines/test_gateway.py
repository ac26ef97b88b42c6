"""The gateway's unit, beside a node: a power cut during streams, and an orderly shutdown."""

import asyncio
import re
from decimal import Decimal

import aiohttp
import pytest
from tests.apps.gateway.fake_model import FakeModel
from tests.cluster.nodes import until
from tests.containers.callers import Callers, is_busy
from tests.machines.ledger import Ledger, manual_commands
from tests.machines.machine import LONG_TICKS, SLOW_S, Machine, boot, cut_power
from tests.operations.model_server import model_server
from tests.operations.network import ROUTER_ADDRESS, Network

pytestmark = [pytest.mark.machines, pytest.mark.extended, pytest.mark.timeout(3_600)]

# USD for a million tokens. Each prompt has 7 tokens, but the model says so only at the end, so the
# prompt of a call that was cut is free.
PRICES = "model,input,output\nm-small,1,2\n"
TOKENS, DELIVERED_TOKENS, STREAM_COUNT = 20, 10, 4
WHOLE_CALL, CUT_CALL = Decimal("0.000047"), Decimal("0.000020")


def install_gateway(ledger: Ledger, machine: Machine) -> str:
    """Follows the manual, and returns an API key of `acme`."""
    files = "tallystick.toml", "tallystick-book.json", "ca.pem", "genesis.bin", "keys"
    ledger.copy_profile(machine, "ledger", *files)
    machine.upload("prices.csv", PRICES.encode())
    lines = [
        line.replace(
            "--upstream http://127.0.0.1",
            f"--listen 0.0.0.0:8080 --upstream http://{ROUTER_ADDRESS}",
        )
        for line in manual_commands("Run a gateway or relayer as a service")
    ]
    home = "/var/lib/tallystick-gateway"
    output = machine.type(
        "export TALLYSTICK_PROFILE=ledger",
        *lines,
        f"tallystick gateway new-key acme --dir {home} -k acme --account acme.usd --daily '5 USD'",
        f"chown -R tallystick-gateway: {home}",
        "sync",
    )
    return re.search(r"sk-tally-\S+", output)[0]


class Shop:
    def __init__(self, ledger: Ledger, network: Network, model: FakeModel) -> None:
        self.ledger, self.network, self.model = ledger, network, model
        self.machine = ledger.machines[1]
        self.callers = Callers(self.machine.address, install_gateway(ledger, self.machine))
        self._customer = ledger.client("acme")

    def is_ready(self) -> bool:
        return bool(self.network.get(f"http://{self.machine.address}:8080/ready/gateway"))

    async def paid(self) -> Decimal:
        """Returns what the customer has paid, by its balance on the ledger."""
        account = await asyncio.to_thread(self._customer.accounts.get, "acme.USD")
        return 100 - Decimal(account.balance) / 10**9

    async def wait(self, condition, what: str) -> None:
        await asyncio.to_thread(until, condition, what, SLOW_S, 1)

    async def call(self) -> Decimal:
        """Repeats a call that a stalled machine refuses. Such a call must cost nothing."""
        async with aiohttp.ClientSession() as http, asyncio.timeout(SLOW_S):
            while True:
                try:
                    return await self.callers.stream(http, TOKENS)
                except AssertionError as error:
                    if not is_busy(error):
                        raise
                await asyncio.sleep(10)

    async def start_streams(self) -> list[asyncio.Task]:
        """Returns calls that wait for the model after `DELIVERED_TOKENS`."""
        self.model.goes_on.clear()
        goal = self.model.sent + STREAM_COUNT * DELIVERED_TOKENS
        calls = [asyncio.create_task(self.call()) for _ in range(STREAM_COUNT)]
        await self.wait(lambda: self.model.sent == goal, "the streams to start")
        return calls

    async def restore_power(self) -> None:
        await asyncio.to_thread(boot, self.machine)
        await self.wait(self.is_ready, "the gateway")

    async def cut_streams(self, age_s: float) -> Decimal:
        """Returns what the cut streams have cost, once a new call has been paid."""
        before, calls = await self.paid(), await self.start_streams()
        await asyncio.sleep(age_s)
        cut_power(self.machine)
        for each in calls:
            each.cancel()
        self.model.goes_on.set()
        await self.restore_power()
        assert await self.call() == WHOLE_CALL
        return await self.paid() - before - WHOLE_CALL


async def shut_down_during_streams(shop: Shop) -> None:
    cut_power(shop.ledger.machines[3])  # the ledger now needs the node beside the gateway
    before, calls = await shop.paid(), await shop.start_streams()
    shop.machine.type("systemd-run --on-active=1 --timer-property=AccuracySec=1ms poweroff")
    await shop.wait(lambda: not shop.is_ready(), "the gateway to stop")
    await asyncio.sleep(5)  # for a node that wrongly stops at the same time
    shop.model.goes_on.set()
    assert await asyncio.gather(*calls) == [WHOLE_CALL] * STREAM_COUNT
    await shop.wait(lambda: not shop.machine.is_on, "the machine to turn off")

    await asyncio.to_thread(boot, shop.ledger.machines[3])
    await asyncio.to_thread(shop.ledger.await_nodes)
    assert await shop.paid() == before + STREAM_COUNT * WHOLE_CALL  # while the gateway is still off
    await shop.restore_power()
    assert await shop.call() == WHOLE_CALL
    assert await shop.paid() == before + (STREAM_COUNT + 1) * WHOLE_CALL


async def test_streams_are_charged_after_a_power_cut_and_before_a_shutdown(ledger, network):
    async with model_server(FakeModel(tokens=TOKENS, stops_at=DELIVERED_TOKENS)) as model:
        await asyncio.to_thread(ledger.start, LONG_TICKS, cores=(2, 1, 1))
        shop = await asyncio.to_thread(Shop, ledger, network, model)
        await shop.wait(shop.is_ready, "the gateway")
        model.goes_on.set()
        assert await shop.call() == await shop.paid() == WHOLE_CALL

        # The journal is not synced, and Linux writes a file back within 35 seconds.
        assert await shop.cut_streams(age_s=40) == STREAM_COUNT * CUT_CALL
        charged = await shop.cut_streams(age_s=0)
        print(f"Streams that had just started cost {charged} of {STREAM_COUNT * CUT_CALL} USD.")
        assert 0 <= charged <= STREAM_COUNT * CUT_CALL

        await shut_down_during_streams(shop)
        await asyncio.to_thread(ledger.check_digests)
