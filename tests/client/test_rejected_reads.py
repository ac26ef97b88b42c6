"""A read that the nodes reject as malformed is an error, and never an empty or guessed result."""

import grpc
import pytest
from tests.client.fake_node import OPERATOR
from tests.client.memory_network import in_memory

import tallystick as ts
from tallystick.transport import nodes

pytestmark = in_memory

READS = {
    "changes": (nodes.LIST_CHANGES, lambda x, account: x.history.since(account, None)),
    "cursor": (nodes.GET_POSITION, lambda x, _: x.history.cursor()),
    "open holds": (nodes.GET_ROWS, lambda x, account: x.holds.list_open(account)),
    "members": (nodes.GET_MEMBERS, lambda x, _: x.proofs.members()),
    "bridges": (nodes.FIND_RECORDS, lambda x, account: x.bridges.find(account, "order 7")),
}


def reject(network, method):
    network.script(method, *[grpc.StatusCode.INVALID_ARGUMENT] * 3)


@pytest.mark.parametrize("name", READS)
async def test_a_rejected_read_raises(network, market, name):
    method, read = READS[name]
    reject(network, method)
    with pytest.raises(ts.ProtocolError):
        await read(market.client, market.payer_account)


async def test_a_retention_is_not_proposed_with_a_guessed_cap(network, market):
    reject(network, nodes.GET_QUOTAS)
    before = len(market.cluster.ledger.log)
    async with market.new_client(OPERATOR) as operator:
        with pytest.raises(ts.ProtocolError):
            await operator.rules.remember_references(30)
    assert len(market.cluster.ledger.log) == before
