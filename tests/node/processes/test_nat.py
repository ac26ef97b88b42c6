"""Payments continue through elections when clients cannot use the addresses that nodes name."""

import asyncio
import re
import socket
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from tests.client.relay import Relay
from tests.cluster.nodes import Nodes, nodes_in

from tallystick import AsyncClient, Signer, SigningKey
from tallystick.errors import InsufficientFunds, OutcomeUnknown
from tallystick.transport.direct_connection import DirectConnection, open_direct_connection

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.fixture
def stopped(tmp_path: Path) -> Iterator[Nodes]:
    with nodes_in(tmp_path) as made:
        yield made


def advertise(nodes: Nodes, address: str) -> None:
    for raft_id in nodes.raft_ids:
        path = nodes.directory(raft_id) / "node.toml"
        text, count = re.subn('(?m)^client = ".*"', f'client = "{address}"', path.read_text())
        assert count == len(nodes.raft_ids)
        path.write_text(text)


@pytest.mark.parametrize("setup", ["nat", "balancer", "advertised balancer"])
async def test_payments_continue_through_three_leader_changes(stopped: Nodes, setup: str) -> None:
    nodes, layout = stopped, stopped.layout
    async with AsyncExitStack() as stack:
        closed = stack.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        groups = [[each] for each in layout.endpoints] if setup == "nat" else [layout.endpoints]
        outside = [(await stack.enter_async_context(Relay(*each))).address for each in groups]
        inside = f"127.0.0.1:{closed.getsockname()[1]}"
        advertise(nodes, outside[0] if setup == "advertised balancer" else inside)
        nodes.start()
        await asyncio.to_thread(nodes.leader)
        client = AsyncClient(outside, layout.genesis, tls=layout.ca_pem, signer=layout.operator_key)
        await stack.enter_async_context(client)
        key = SigningKey(bytes(range(32)))
        owner = Signer(key, (await client.principals.register(key)).id)
        unit = (await client.units.create("TOKEN", exponent=0, issuer=owner.principal)).id
        mine, theirs = [(await client.accounts.open(unit, signer=owner)).id for _ in range(2)]
        await client.units.issue(unit, mine, 100, signer=owner)

        async def pay_five() -> None:
            for _ in range(5):
                await client.payments.transfer(mine, theirs, 1, signer=owner, deadline_s=40)

        for change in range(1, 4):
            leader = await asyncio.to_thread(nodes.leader)
            nodes.kill(leader)
            await asyncio.gather(pay_five(), pay_five())
            assert await client.accounts.balance(theirs, signer=owner) == 10 * change
            with pytest.raises(InsufficientFunds) as caught:
                await client.payments.transfer(mine, theirs, 100, signer=owner)
            assert not isinstance(caught.value, OutcomeUnknown)
            nodes.start(leader)
        assert client.endpoints == tuple(outside)


async def test_client_handles_a_direct_connection_that_reaches_a_follower(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    layout, leader = nodes.layout, nodes.leader()
    follower = next(each for each in nodes.raft_ids if each != leader)
    (opened,) = nodes.events(follower, "listening for direct client connections")
    attempts = list[bool]()

    async def mapped(address: str, _: int, tls: bytes, name: str) -> DirectConnection:
        attempts.append(False)
        link = await open_direct_connection(address, opened["port"], tls, name)
        attempts[-1] = True
        return link

    monkeypatch.setattr("tallystick.transport.nodes.open_direct_connection", mapped)
    async with AsyncClient(
        layout.endpoints, layout.genesis, tls=layout.ca_pem, signer=layout.operator_key
    ) as client:
        for number in range(1, 30):
            await client.principals.register(SigningKey(bytes([number]) * 32), deadline_s=15)
    assert attempts == [False], "the certificate names another node, and the client waits to retry"
