"""Tests the delaying proxy. A slow machine only adds delay, so times are lower bounds."""

import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import psutil
import pytest

from tallystick import Client, Signer, SigningKey
from tallystick_cluster.layout import create_cluster, free_addresses
from tallystick_cluster.manage import process_of, start_all, stop_nodes
from tallystick_loadtests.distance.forwarding import MAX_DELAYED_BYTES, split_address
from tallystick_loadtests.distance.network import HIDDEN_HOST, Network
from tallystick_loadtests.distance.proxy import DelayingProxy
from tallystick_loadtests.errors import SetupFailedError
from tallystick_loadtests.setup import leader_first, populate

pytestmark = pytest.mark.thorough

TIMEOUT_S = 30
HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def proxy():
    with DelayingProxy() as running:
        yield running


@pytest.fixture
def server():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.settimeout(TIMEOUT_S)
        yield listening


def address_of(server):
    return f"127.0.0.1:{server.getsockname()[1]}"


@contextmanager
def connected(address, server):
    near = socket.create_connection(split_address(address), TIMEOUT_S)
    with near, server.accept()[0] as far:
        far.settimeout(TIMEOUT_S)
        yield near, far


def round_trip_s(near, far):
    started_s = time.monotonic()
    near.sendall(b"x")
    far.sendall(far.recv(1))
    assert near.recv(1) == b"x"
    return time.monotonic() - started_s


def test_the_handshake_and_each_exchange_take_a_round_trip(proxy, server):
    address = proxy.forward(address_of(server), 50)
    started_s = time.monotonic()
    with connected(address, server) as ends:
        assert time.monotonic() - started_s >= 0.05
        assert round_trip_s(*ends) >= 0.05
        proxy.forward(address_of(server), 120, listen=address)
        assert round_trip_s(*ends) >= 0.12


def test_a_known_caller_gets_its_own_round_trip(proxy, server):
    callers = {free_addresses(1)[0]: HOUR_MS, address_of(server): 40}
    address = proxy.forward(address_of(server), HOUR_MS, rtt_ms_by_caller=callers)
    with connected(address, server) as ends:
        assert round_trip_s(*ends) >= 0.04


def test_all_bytes_arrive_in_order_and_each_direction_ends_separately(proxy, server):
    sent = os.urandom(MAX_DELAYED_BYTES + 1)
    address = proxy.forward(address_of(server), 10)
    with connected(address, server) as (near, far), ThreadPoolExecutor() as pool:
        received = pool.submit(lambda: b"".join(iter(lambda: far.recv(1 << 20), b"")))
        near.sendall(sent)
        near.shutdown(socket.SHUT_WR)
        assert received.result() == sent
        far.sendall(b"x")
        far.close()
        assert (near.recv(1), near.recv(1)) == (b"x", b"")


def test_connections_share_the_bandwidth_of_their_link(proxy, server):
    routes = [proxy.forward(address_of(server), 0, mbit_per_s=8, link="shared") for _ in range(2)]
    sent = os.urandom(200_000)
    with (
        connected(routes[0], server) as first,
        connected(routes[1], server) as second,
        ThreadPoolExecutor() as pool,
    ):
        for sender, receiver in ((0, 1), (1, 0)):
            started_s = time.monotonic()
            for ends in (first, second):
                pool.submit(ends[sender].sendall, sent)
            for ends in (first, second):
                with ends[receiver].makefile("rb") as stream:
                    assert stream.read(len(sent)) == sent
            assert time.monotonic() - started_s >= 0.4
    assert proxy.carried_bytes("shared") == (400_000, 400_000)


def test_a_sender_feels_a_limited_link(proxy, server):
    with connected(proxy.forward(address_of(server), 0, mbit_per_s=0.1), server) as (near, _):
        near.settimeout(0.3)
        with pytest.raises(TimeoutError):
            near.sendall(bytes(1 << 20))


@pytest.mark.parametrize("rtt_ms", [0, HOUR_MS])
def test_a_sender_is_stopped_while_nothing_is_delivered(proxy, server, rtt_ms):
    address = proxy.forward(address_of(server), 0)
    with connected(address, server) as (near, _):
        proxy.forward(address_of(server), rtt_ms, listen=address)
        near.settimeout(0.2)
        sent_bytes = 0
        with suppress(TimeoutError):
            while sent_bytes < 4 * MAX_DELAYED_BYTES:
                sent_bytes += near.send(bytes(1 << 20))
        assert sent_bytes < 4 * MAX_DELAYED_BYTES


def test_a_connection_to_a_stopped_target_is_closed(proxy):
    address = proxy.forward(free_addresses(1)[0], 1)
    with socket.create_connection(split_address(address), TIMEOUT_S) as near:
        assert near.recv(1) == b""


def test_errors_name_their_cause(proxy, server):
    with pytest.raises(SetupFailedError, match="already in use"):
        proxy.forward(address_of(server), 1, listen=address_of(server))
    with pytest.raises(SetupFailedError, match="invalid round trip: nan"):
        proxy.forward(address_of(server), float("nan"))
    with pytest.raises(SetupFailedError, match="invalid bandwidth: 0"):
        proxy.forward(address_of(server), 1, mbit_per_s=0)


@pytest.mark.extended
@pytest.mark.cluster
def test_neither_nodes_nor_clients_bypass_the_proxy(tmp_path):
    layout = create_cluster(tmp_path, node_count=3, now_ns=time.time_ns())
    # A node that the proxy fails to recognize would get the longest round trip.
    distances = {(1, 2): 30, (1, 3): 40, (2, 3): 50, (1, 4): HOUR_MS}
    with Network(distances, client_rtt_ms=0) as network:
        network.add_cluster(layout)
        try:
            start_all(layout, 60)
            (party,) = populate(layout, parties=1, accounts_each=2).population.parties
            signer = Signer(SigningKey(party.seed), party.principal)
            follower = leader_first(layout)[-1]
            network.set_client_rtt(50)
            with Client([follower], layout.genesis, tls=layout.ca_pem, signer=signer) as client:
                for _ in range(10):
                    started_s = time.monotonic()
                    client.payments.transfer(*party.account_ids, 1)
                    assert time.monotonic() - started_s >= 0.08
                for process in (psutil.Process(), *(process_of(layout, n) for n in (1, 2, 3))):
                    hosts = [each.raddr.ip for each in process.net_connections() if each.raddr]
                    assert hosts
                    assert not any(host.endswith(HIDDEN_HOST) for host in hosts)
        finally:
            stop_nodes(layout)
