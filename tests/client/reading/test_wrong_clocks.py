"""A read that a node refuses for its clock is tried once on each other node."""

from contextlib import nullcontext

import grpc
import pytest
from tests.client.memory_network import in_memory, rpc_error

from tallystick import AccessDenied, ArchiveUnavailable, ConnectionFailed, SigningKey
from tallystick.transport.nodes import GET_ACCOUNTS
from tallystick_proto.v1 import ledger_pb2

pytestmark = in_memory
MINUTE_NS = 60 * 10**9


@pytest.fixture
def asked(network, market):
    """The positions of the nodes that get reads, in order."""
    found = []
    for position, address in enumerate(market.cluster.endpoints):
        server = network._servers[address]

        async def call(*request, position=position, real=server.call):
            found.append(position)
            return await real(*request)

        server.call = call
    return found


def set_clocks(market, *minutes):
    for node, ahead in zip(market.cluster.nodes, minutes, strict=True):
        node.read_clock_skew_ns = ahead * MINUTE_NS


@pytest.mark.parametrize(("minutes", "path"), [((2, 0, 0), [0, 1]), ((-4_320, 2, 0), [0, 1, 2])])
async def test_the_node_with_the_right_time_gets_later_reads_too(market, asked, minutes, path):
    set_clocks(market, *minutes)
    for _ in range(2):
        assert await market.client.accounts.balance(market.payer_account) == 1_000_000
    assert asked == [*path, path[-1]]


async def test_a_failing_node_does_not_hide_the_next(network, market, asked):
    set_clocks(market, 2, 0, 0)
    network.script(GET_ACCOUNTS, None, grpc.StatusCode.UNAVAILABLE)
    assert await market.client.accounts.balance(market.payer_account) == 1_000_000
    assert asked == [0, 1, 2]


@pytest.mark.parametrize("last_minutes", [0, 2])
async def test_a_node_without_its_archive_does_not_hide_the_next(
    network, market, asked, last_minutes
):
    def fail(_request):
        raise rpc_error(grpc.StatusCode.UNAVAILABLE, "it is in the archive, which is unavailable")

    set_clocks(market, 2, 0, last_minutes)
    network.script(GET_ACCOUNTS, None, fail)
    with pytest.raises(ArchiveUnavailable) if last_minutes else nullcontext():
        assert await market.client.accounts.balance(market.payer_account) == 1_000_000
    assert asked[:3] == [0, 1, 2]


async def test_an_outage_of_the_nodes_with_the_right_time_is_an_outage(network, market):
    set_clocks(market, 2, 0, 0)
    network.script(GET_ACCOUNTS, None, grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.UNAVAILABLE)
    with pytest.raises(ConnectionFailed) as raised:
        await market.client.accounts.balance(market.payer_account)
    assert raised.value.retryable


@pytest.mark.parametrize("third", [None, grpc.StatusCode.UNAVAILABLE])
async def test_without_a_response_the_first_refusal_is_raised(network, market, asked, third):
    set_clocks(market, 2, 2, 2)
    network.script(GET_ACCOUNTS, None, None, third)
    with pytest.raises(AccessDenied, match=f"{market.cluster.endpoints[0]}.* check this machine"):
        await market.client.accounts.balance(market.payer_account)
    assert asked == [0, 1, 2]


@pytest.mark.parametrize(("minutes", "path"), [((0, 0, 0), [0]), ((2, 0, 0), [0, 1])])
async def test_a_refusal_of_the_key_is_final(market, asked, minutes, path):
    set_clocks(market, *minutes)
    with pytest.raises(AccessDenied) as caught:
        await market.client.accounts.balance(market.payer_account, signer=SigningKey(bytes(32)))
    assert (asked, caught.value.is_token_invalid) == (path, False)


async def test_a_read_for_one_address_stays_there(market, asked):
    set_clocks(market, 2, 0, 0)
    request = ledger_pb2.GetAccountsRequest(ids=market.payer_account)
    reader, address = market.client._connection.reader, market.cluster.endpoints[0]
    with pytest.raises(AccessDenied) as caught:
        await reader.ask_node(address, GET_ACCOUNTS, request, 5, market.payer.key)
    assert (asked, caught.value.is_token_invalid) == ([0], True)
