"""Clients that use a node's direct TLS connections."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from tests.node.access_tools import running_node

from tallystick import AsyncClient, SigningKey
from tallystick.transport.direct_connection import DirectConnection, open_direct_connection
from tallystick_cluster.layout import ClusterLayout
from tallystick_node.app import Node
from tallystick_proto.transport import wire

KEYS = (SigningKey(number.to_bytes(32, "little")) for number in range(1, 1 << 20))


@asynccontextmanager
async def ledger(directory: Path) -> AsyncIterator[tuple[Node, ClusterLayout, AsyncClient]]:
    async with running_node(directory / "cluster") as (node, layout):
        client = AsyncClient(
            layout.endpoints, layout.genesis, tls=layout.ca_pem, signer=layout.operator_key
        )
        async with client:
            yield node, layout, client


async def make_principals(client: AsyncClient, count: int = 1) -> set[bytes]:
    made = await asyncio.gather(*(client.principals.register(next(KEYS)) for _ in range(count)))
    return {each.id for each in made}


async def connect(node: Node, layout: ClusterLayout) -> DirectConnection:
    return await open_direct_connection(
        layout.endpoints[0], node.direct_connections.port, layout.ca_pem, ""
    )


async def until_ended(link: DirectConnection) -> None:
    async with asyncio.timeout(10):
        await link.ended.wait()


async def envelope_of(client: AsyncClient) -> bytes:
    """A signed envelope."""
    seen = []
    node = client._connection.pool.target
    submit = node.submit

    async def note(message: bytes, *, timeout: float) -> wire.SubmitResponse:  # noqa: ASYNC109
        seen.append(message)
        return await submit(message, timeout=timeout)

    node.submit = note
    await make_principals(client)
    del node.submit
    return seen[0]
