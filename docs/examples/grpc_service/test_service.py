"""Tests of service.py on a real ledger. Run `pytest` in this folder."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass

import grpc
import pytest
from google.protobuf.wrappers_pb2 import StringValue
from service import MAX_OUTPUT, PaidEcho, Payer

import tallystick as ts
from tallystick_cluster.testing import DevLedger

# The test ledger's prices of 0.15 and 0.60 USD for a million tokens, in minor units for one.
INPUT, OUTPUT = 150, 600
FUNDS = 10**9  # 1 USD


async def generate(prompt: list[str]) -> AsyncIterator[str]:
    for word in prompt:
        if word == "crash":
            raise RuntimeError("The model has crashed.")
        if word == "stall":
            await asyncio.Event().wait()
        yield word.upper()


@dataclass
class Caller:
    """A new customer, who has given the running service a mandate."""

    service: PaidEcho
    channel: grpc.aio.Channel
    ledger: ts.AsyncClient  # with the customer's OWNER key
    payer: Payer

    def call(
        self, prompt: str, api_key: str = "secret"
    ) -> grpc.aio.UnaryStreamCall[StringValue, StringValue]:
        method: grpc.aio.UnaryStreamMultiCallable[StringValue, StringValue]
        method = self.channel.unary_stream(
            "/example.Echo/Generate", StringValue.SerializeToString, StringValue.FromString
        )
        return method(StringValue(value=prompt), metadata=[("api-key", api_key)])

    async def ask(self, prompt: str) -> list[str]:
        return [word.value async for word in self.call(prompt)]

    async def paid(self) -> int:
        """Returns what the customer has spent, once all of its holds have ended."""
        async with asyncio.timeout(30):  # shorter than a hold lasts by itself
            while await self.ledger.holds.list_open(self.payer.account):  # noqa: ASYNC110
                await asyncio.sleep(0.02)
        return FUNDS - await self.ledger.accounts.balance(self.payer.account)


@pytest.fixture
async def caller(tallystick_ledger: DevLedger) -> AsyncIterator[Caller]:
    customer = tallystick_ledger.new_customer(FUNDS)
    async with (
        tallystick_ledger.async_client(customer) as owner,
        tallystick_ledger.async_client("shop") as shop,
    ):
        mandate = await owner.mandates.give(customer.account, "shop", FUNDS, expires_in_s=3600)
        payer = Payer(customer.account, mandate.id)
        service = PaidEcho(shop, "shop.USD", tallystick_ledger.model, generate, {"secret": payer})
        server = grpc.aio.server()
        service.add_to(server)
        address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        await server.start()
        async with grpc.aio.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
            yield Caller(service, channel, owner, payer)
        await server.stop(None)


async def test_an_answer_costs_its_tokens(caller: Caller) -> None:
    assert await caller.ask("pay as you go") == ["PAY", "AS", "YOU", "GO"]
    assert await caller.paid() == 4 * INPUT + 4 * OUTPUT


async def test_the_longest_answer_fits_its_hold(caller: Caller) -> None:
    assert len(await caller.ask("word " * 150)) == MAX_OUTPUT
    assert await caller.paid() == 150 * INPUT + MAX_OUTPUT * OUTPUT


async def test_parallel_calls_are_each_charged_once(caller: Caller) -> None:
    await asyncio.gather(*(caller.ask("two words") for _ in range(20)))
    assert await caller.paid() == 20 * (2 * INPUT + 2 * OUTPUT)


async def test_a_cancelled_call_costs_what_was_sent(caller: Caller) -> None:
    call = caller.call("one stall three")
    await call.read()
    call.cancel()
    assert await caller.paid() == 3 * INPUT + 1 * OUTPUT


async def test_a_crashed_call_costs_what_was_sent(caller: Caller) -> None:
    with pytest.raises(grpc.aio.AioRpcError):
        await caller.ask("one two crash")
    assert await caller.paid() == 3 * INPUT + 2 * OUTPUT


async def test_an_unknown_api_key_is_refused(caller: Caller) -> None:
    assert await caller.call("hello", "guess").code() == grpc.StatusCode.UNAUTHENTICATED


async def test_a_call_needs_funds_for_its_largest_cost(caller: Caller) -> None:
    largest_cost = 1 * INPUT + MAX_OUTPUT * OUTPUT
    await caller.ledger.payments.transfer(caller.payer.account, "shop.USD", FUNDS - largest_cost)
    assert await caller.ask("hello") == ["HELLO"]
    assert await caller.call("hello").code() == grpc.StatusCode.FAILED_PRECONDITION


async def test_an_ended_mandate_pays_nothing(caller: Caller) -> None:
    await caller.ledger.mandates.end(caller.payer.mandate)
    assert await caller.call("hello").code() == grpc.StatusCode.FAILED_PRECONDITION
    assert await caller.paid() == 0


async def test_nothing_is_served_while_the_ledger_is_silent(
    caller: Caller, tallystick_ledger: DevLedger
) -> None:
    await caller.ask("connect")
    caller.service.deadline_s = 1
    with tallystick_ledger.frozen(), pytest.raises(grpc.aio.AioRpcError) as failure:
        await caller.call("hello").read()
    assert failure.value.code() == grpc.StatusCode.UNAVAILABLE
