"""Clients share a node through HAProxy, configured as the manual says, in both modes."""

import asyncio
import itertools
import os
import shutil
from contextlib import ExitStack, suppress

import grpc
import pytest
import pytest_asyncio
from grpc import aio
from tests.hostile.http2 import RawConnection
from tests.manual import DOCS, FENCE
from tests.node.clients.running_node import HEALTH_WATCH, running_node, until_refused

from tallystick import AsyncClient, Signer, SigningKey
from tallystick_cluster.layout import free_addresses
from tallystick_node import limits
from tallystick_node.capacities import Pool
from tallystick_proto.v1.ledger_pb2_grpc import LedgerStub

pytestmark = pytest.mark.extended

CONNECTIONS_PER_SOURCE = 8
SIGNATURE_OFFSET = 192


@pytest_asyncio.fixture
async def port(tmp_path, monkeypatch):
    monkeypatch.setenv("TALLYSTICK_LISTEN_LINKS", "")  # or the SDK would bypass the proxy
    async with running_node(tmp_path) as made:
        await made.fund()
        yield made


@pytest_asyncio.fixture(params=["tcp", "http"])
async def proxy(request, port, tmp_path):
    """Starts HAProxy, and returns the address of one mode."""
    addresses = dict(zip(("tcp", "http"), free_addresses(2), strict=True))
    text = dict(FENCE.findall((DOCS / "operations/load-balancers.md").read_text()))["haproxy"]
    for old, new in (
        ("bind :7401", f"bind {addresses['tcp']}"),
        ("bind :8401", f"bind {addresses['http']}"),
        ("node1.example.org:7401", port.layout.endpoints[0]),
        ("/etc/haproxy", str(tmp_path)),
        ("maxconn 6000", "maxconn 400"),
    ):
        assert old in text
        text = text.replace(old, new)
    identity = port.node.identity
    (tmp_path / "haproxy.cfg").write_text(text)
    (tmp_path / "ca.pem").write_bytes(identity.ca_pem)
    (tmp_path / "proxy.pem").write_bytes(identity.certificate_pem + identity.key_pem)
    program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
    assert program, "run .ci/install-packages"
    process = await asyncio.create_subprocess_exec(program, "-db", "-f", tmp_path / "haproxy.cfg")
    try:
        async with asyncio.timeout(30), port.channel(addresses[request.param]) as channel:
            await channel.channel_ready()
        yield addresses[request.param]
    finally:
        process.kill()
        await process.wait()


async def assert_sdk_pays(port, proxy: str) -> None:
    layout, accounts, payer = port.layout, port.market.accounts, port.market.alice
    async with AsyncClient([proxy], layout.genesis, tls=layout.ca_pem, signer=payer) as client:
        for _ in range(3):
            await client.payments.transfer(accounts["alice"], accounts["bob"], 1)


async def test_full_streams_stop_no_payment_and_end_with_a_status(port, proxy):
    port.node.connections.capacities[Pool.HEALTH_WATCHES].size = 50
    channels = itertools.cycle([port.channel(proxy) for _ in range(12)])
    streams = await until_refused(lambda: next(channels).unary_stream(HEALTH_WATCH)(b""))
    for number in range(limits.MAX_WATCHES.bit_length()):  # each principal gets half of the rest
        key = SigningKey(bytes([100 + number]) * 32)
        signer = Signer(key, (await port.client.principals.register(key)).id)
        streams += await until_refused(lambda x=signer: port.watch(next(channels), x))
    assert port.metric("used", Pool.WATCHES) == limits.MAX_WATCHES
    await port.assert_serves(port.channel(proxy))
    await assert_sdk_pays(port, proxy)

    await port.node.stop()
    for stream in streams:
        with suppress(aio.AioRpcError):
            while await stream.read() is not aio.EOF:
                pass
    assert {await each.code() for each in streams} == {grpc.StatusCode.UNAVAILABLE}


async def test_bad_signatures_block_only_their_sender(port, proxy):
    neighbor, forger = port.channel(proxy), LedgerStub(port.channel(proxy))
    await port.assert_serves(neighbor)
    forged = port.payment()
    envelope = bytearray(forged.envelopes)
    envelope[SIGNATURE_OFFSET + 40] ^= 1
    forged.envelopes = bytes(envelope)
    with suppress(aio.AioRpcError):
        for _ in range(limits.MAX_STRIKES):
            await forger.Submit(forged, timeout=30)
    assert await forger.Submit(forged, timeout=30).code() is grpc.StatusCode.PERMISSION_DENIED
    await port.assert_serves(neighbor)
    await port.assert_serves(port.channel(proxy))
    await assert_sdk_pays(port, proxy)


async def test_the_proxy_limits_the_connections_of_each_source(port, proxy):
    def leak() -> int:
        for count in range(2 * CONNECTIONS_PER_SOURCE):
            try:
                stack.enter_context(RawConnection(proxy, port.layout.ca_pem, source="127.0.0.2"))
            except OSError:
                return count
        return -1

    with ExitStack() as stack:
        assert await asyncio.to_thread(leak) == CONNECTIONS_PER_SOURCE
        assert CONNECTIONS_PER_SOURCE * limits.MAX_CONNECTION_STREAMS < limits.MAX_OPEN_CALLS // 2
        await port.assert_serves(port.channel(proxy))
