"""Silently dropped connections, unwanted proxies, and responses of any legal size."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import grpc
import pytest
import pytest_asyncio
from tests.client.conftest import Market, populate
from tests.client.fake_node import FakeCluster
from tests.client.relay import Relay
from tests.client.transport.grpc_server import Server

from tallystick import AsyncClient, errors, limits
from tallystick.transport.grpc_channels import is_this_machine, proxy_advice, proxy_variable
from tallystick.transport.node_pool import NodePool
from tallystick.transport.nodes import GET_ENVELOPE, GET_STATUS, Node
from tallystick_ledger.ids import AccountId
from tallystick_ledger.records import Transfer
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.limits import CLIENT_PING_INTERVAL_MS
from tallystick_proto.v1 import changes_pb2, ledger_pb2

pytestmark = pytest.mark.thorough

PROXIES = ("grpc_proxy", "https_proxy", "http_proxy", "no_grpc_proxy", "no_proxy")
ELSEWHERE = "ledger.example:7401"


@pytest.fixture(autouse=True)
def _no_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in PROXIES:
        monkeypatch.delenv(name, raising=False)


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SILENCE_S", 0.1)
    monkeypatch.setattr(limits, "WATCH_SILENCE_S", 0.3)
    monkeypatch.setattr(limits, "CONNECT_TIMEOUT_S", 30)  # for a busy machine


@pytest_asyncio.fixture(params=[1, 3], ids=["one endpoint", "three endpoints"])
async def relayed(request: pytest.FixtureRequest) -> AsyncIterator[tuple[Market, list[Relay]]]:
    """A single-node ledger behind relays that can silently drop connections."""
    async with FakeCluster(1) as cluster, AsyncExitStack() as stack:
        relays = [
            await stack.enter_async_context(Relay(cluster.nodes[0].address))
            for _ in range(request.param)
        ]
        market = await populate(cluster)
        await market.client.close()
        market.client = await stack.enter_async_context(
            AsyncClient(
                [relay.address for relay in relays],
                cluster.genesis,
                tls=None,
                signer=market.payer,
                attempt_timeout_s=0.2,
                surroundings=market.surroundings,
            )
        )
        for relay in relays:  # all must be connected before they drop their connections
            await market.client.status(relay.address)
        yield market, relays


async def test_calls_recover_from_dead_connections(
    relayed: tuple[Market, list[Relay]],
) -> None:
    market, relays = relayed
    for paid in range(1, 4):
        for relay in relays:
            relay.forget()
        await market.client.payments.transfer(market.payer_account, market.payee_account, 1)
        assert (
            await market.client.accounts.balance(market.payee_account, signer=market.payee) == paid
        )


async def test_one_dead_connection_resets_connections_to_all_nodes(
    relayed: tuple[Market, list[Relay]],
) -> None:
    """Otherwise each node would cost a separate timeout."""
    market, relays = relayed
    for relay in relays:
        relay.forget()
    await market.client.status()
    for relay in relays:
        await market.client.status(relay.address, deadline_s=3)


async def test_a_short_deadline_leaves_time_for_another_connection(
    relayed: tuple[Market, list[Relay]],
) -> None:
    market, relays = relayed
    for relay in relays:
        relay.forget()
    market.client._connection.reader._attempt_timeout_s = 60
    assert (await market.client.status(deadline_s=1)).raft_id == 1


async def test_streams_recover_from_dead_connections(
    relayed: tuple[Market, list[Relay]],
) -> None:
    market, relays = relayed
    async with market.client.stream() as stream:
        for _ in range(2):
            draft = market.client.draft()
            draft.add(Transfer(market.payer_account, market.payee_account, 1))
            assert (await (await stream.send(draft.seal().envelope))).ok
            for relay in relays:
                relay.forget()
    assert await market.client.accounts.balance(market.payee_account, signer=market.payee) == 2


async def test_watch_recovers_from_a_dead_connection() -> None:
    asked: asyncio.Queue[int] = asyncio.Queue()

    async def position(*_: object) -> bytes:
        return changes_pb2.GetPositionResponse(next_sequence=1).SerializeToString()

    async def page(*_: object) -> bytes:
        return changes_pb2.ListChangesResponse(next_sequence=7).SerializeToString()

    async def watch(request: bytes, _: object) -> AsyncIterator[bytes]:
        asked.put_nowait(changes_pb2.ListChangesRequest.FromString(request).from_sequence)
        yield await page()
        await asyncio.Event().wait()

    methods = {"GetPosition": position, "ListChanges": page, "WatchChanges": watch}
    async with Server(methods, "tallystick.v1.Changes") as address, Relay(address) as relay:
        key = SigningKey(bytes(32))
        client = AsyncClient([relay.address], bytes(32), tls=None, read_key=key)
        watching = asyncio.ensure_future(
            anext(client.history.watch(AccountId(bytes(16)), from_sequence=1))
        )
        assert await asked.get() == 7
        relay.forget()
        assert await asked.get() == 7
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
        assert relay.connections == 2
        await client.close()


async def test_in_flight_call_survives_connection_replacement() -> None:
    """Replacing a slow connection must not abort the calls still in flight on it."""
    release = asyncio.Event()

    async def status(_: bytes, context: object) -> bytes:
        del context
        await release.wait()
        return ledger_pb2.GetStatusResponse(raft_id=7).SerializeToString()

    async with Server({"GetStatus": status}) as address:
        node = Node(address, None)
        await node.connect(5)
        slow = asyncio.create_task(node.call(GET_STATUS, b"", None, 30))
        with pytest.raises(grpc.aio.AioRpcError):
            await node.call(GET_STATUS, b"", None, 0.2)
        release.set()
        assert (await slow).raft_id == 7
        await node.close()


async def test_maximum_size_response_is_accepted_and_larger_one_rejected() -> None:
    sizes = iter((16 * 1024 * 1024 - 16, 17 * 1024 * 1024))

    async def envelope(_: bytes, context: object) -> bytes:
        del context
        size = next(sizes)
        return ledger_pb2.GetEnvelopeResponse(effects=bytes(size)).SerializeToString()

    async with Server({"GetEnvelope": envelope}) as address:
        client = AsyncClient([address], bytes(32), tls=None)
        reader = client._connection.reader
        request = ledger_pb2.GetEnvelopeRequest()
        answer = await reader.call(GET_ENVELOPE, request, None, 20)
        assert len(answer.effects) == 16 * 1024 * 1024 - 16
        with pytest.raises(errors.ProtocolError, match="larger than max") as caught:
            await reader.call(GET_ENVELOPE, request, None, 20)
        assert "endpoints" not in caught.value.advice
        await client.close()


def test_keepalive_interval_respects_the_nodes_ping_limit() -> None:
    assert limits.KEEPALIVE_MS > CLIENT_PING_INTERVAL_MS
    assert limits.KEEPALIVE_MS > 10_000  # what nodes of version 0.1.0 permit


@pytest.mark.parametrize(
    "host",
    [
        *("localhost", "LOCALHOST", "localhost.", "a.localhost", "ip6-localhost"),
        *("127.0.0.1", "127.8.9.1", "127.1", "0.0.0.0", "ipv4:127.0.0.1", "dns:///localhost"),
        *("[::1]", "::1", "[::ffff:127.0.0.1]", os.uname().nodename),
    ],
)
def test_localhost_never_uses_a_proxy(host: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", "http://proxy.example:3128")
    assert is_this_machine(f"{host}:7401")
    assert not proxy_variable(f"{host}:7401")


@pytest.mark.parametrize(
    ("environment", "variable"),
    [
        ({}, ""),
        ({"https_proxy": "http://p:1"}, "https_proxy"),
        ({"http_proxy": "http://p:1"}, "http_proxy"),
        ({"grpc_proxy": "http://p:1", "https_proxy": "http://q:1"}, "grpc_proxy"),
        ({"https_proxy": "", "http_proxy": "http://p:1"}, ""),
        ({"https_proxy": "http://p:1", "no_proxy": "other.example, .example"}, ""),
        ({"https_proxy": "http://p:1", "no_proxy": "LEDGER.example"}, ""),
        ({"https_proxy": "http://p:1", "no_proxy": ",,"}, "https_proxy"),
        ({"https_proxy": "http://p:1", "no_proxy": "*", "no_grpc_proxy": ""}, "https_proxy"),
    ],
)
def test_proxy_environment_variable_is_detected(
    environment: dict[str, str], variable: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    assert proxy_variable(ELSEWHERE) == variable
    advice = proxy_advice(ELSEWHERE)
    assert (f"variable {variable} " in advice and "no_proxy" in advice) if variable else not advice


def test_no_proxy_setting_supports_subnets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", "http://p:1")
    monkeypatch.setenv("no_proxy", "10.0.0.0/8, fd00::/8, 1.2.3.4/99")
    assert not proxy_variable("10.1.2.3:7401")
    assert not proxy_variable("[fd00::7]:7401")
    assert proxy_variable("11.1.2.3:7401") == "https_proxy"


async def test_connection_to_a_local_node_bypasses_the_proxy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def refuse(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append(True)
        writer.close()

    asked: list[bool] = []
    proxy = await asyncio.start_server(refuse, "127.0.0.1", 0)
    port = proxy.sockets[0].getsockname()[1]
    monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{port}")
    async with (
        FakeCluster(1) as cluster,
        AsyncClient(cluster.endpoints, cluster.genesis, tls=None) as client,
    ):
        assert (await client.status()).raft_id == 1
    assert not asked
    proxy.close()


async def test_connection_error_names_the_proxy_variable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("https_proxy", "http://user:secret@proxy.example:3128")
    pool = NodePool([ELSEWHERE], None)
    monkeypatch.setattr(Node, "connect", _refused)
    monkeypatch.setattr("tallystick.transport.nodes.dial", lambda *_: None)
    client = AsyncClient([ELSEWHERE], bytes(32), tls=None)
    connection = client._connection
    connection.pool = connection.reader._pool = connection.submitter._pool = pool
    with pytest.raises(errors.ConnectionFailed) as caught:
        await client.status(deadline_s=0.01)
    assert "https_proxy" in caught.value.advice
    assert "secret" not in str(caught.value)


async def _refused(node: Node, timeout_s: float, *, patient: bool = False) -> None:
    del timeout_s, patient
    raise node.not_connected_error("does not accept connections")
