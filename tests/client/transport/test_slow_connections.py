"""A node whose handshake never ends delays no call that another node can serve.

The connect timeout exceeds every deadline here, so a call that waits for that node fails.
"""

import asyncio
import socket

import pytest
from tests.client.conftest import populate
from tests.client.fake_node import FakeCluster

from tallystick import AsyncClient, errors, limits
from tallystick.transport import grpc_channels
from tallystick_proto.transport.grpc_options import connect_options

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize("position", [0, 1])
@pytest.mark.parametrize("call", ["payment", "refusal", "read"])
async def test_a_silent_node_is_skipped(call, position, monkeypatch) -> None:
    monkeypatch.setattr(limits, "CONNECT_TIMEOUT_S", 100)
    monkeypatch.setattr(limits, "CONNECT_HEAD_START_S", 0.1)
    options = dict(grpc_channels._OPTIONS) | dict(connect_options(100_000))
    monkeypatch.setattr(grpc_channels, "_OPTIONS", tuple(options.items()))
    async with FakeCluster(3) as cluster:
        market = await populate(cluster)
        await market.client.close()
        accounts = market.payer_account, market.payee_account
        with socket.create_server(("127.0.0.1", 0)) as silent:
            endpoints = [node.address for node in cluster.nodes]
            endpoints.insert(position, f"127.0.0.1:{silent.getsockname()[1]}")
            client = AsyncClient(
                endpoints,
                cluster.genesis,
                tls=None,
                signer=market.payer,
                attempt_timeout_s=100,
                surroundings=market.surroundings,
            )
            async with asyncio.timeout(20), client:
                if call == "payment":
                    assert (await client.payments.transfer(*accounts, 1)).sequence
                elif call == "refusal":
                    with pytest.raises(errors.InsufficientFunds) as refusal:
                        await client.payments.transfer(*accounts, 10**30)
                    assert not isinstance(refusal.value, errors.OutcomeUnknown)
                else:
                    assert await client.accounts.balance(market.payer_account) > 0


async def test_a_response_that_arrives_during_the_next_handshake_counts(market) -> None:
    connection, is_retrying = market.client._connection, asyncio.Event()
    await market.client.status()
    first = connection.pool.target
    ask = first.call

    async def ask_slowly(*arguments):
        await is_retrying.wait()
        return await ask(*arguments)

    async def connect(node, timeout_s) -> None:
        if node is not first:
            is_retrying.set()
            await asyncio.gather(*first._reads, asyncio.sleep(timeout_s))
            raise node.not_connected_error("did not accept a connection in time")

    first.call, connection.pool.connect = ask_slowly, connect
    connection.reader._attempt_timeout_s = 0.01
    assert (await market.client.status(deadline_s=1.5)).address == first.address
