"""`client.confirmed` never returns a result that only one node reports."""

import pytest
from tests.client.transport.hostile_node import liar, market

from tallystick import AccountRow, ConnectionFailed, Transfer
from tallystick.transport.nodes import GET_ROWS, Node
from tallystick_proto.v1 import ledger_pb2 as pb

__all__ = ["market"]  # a fixture


async def test_a_record_that_one_node_invents_is_not_returned(market):
    client, accounts = market.client, (market.payer_account, market.payee_account)
    paid = await client.payments.transfer(*accounts, 100)
    refused = await client.submit(_overdraft(market))
    real = await client.get_envelope(paid.sequence)
    liar(market).envelope_lie = pb.GetEnvelopeResponse(
        presence="FOUND", envelope=real.envelope, first_sequence=999, results=bytes(16)
    )
    found = await client.confirmed.records([999, refused.sequence, paid.sequence])
    assert found == [None, None, Transfer(*accounts, 100)]


async def test_rows_need_two_nodes_that_agree(market, monkeypatch):
    ask, account = Node.call, market.payer_account

    async def lying(node, method, *more):
        answer = await ask(node, method, *more)
        if method is GET_ROWS and node.address == liar(market).address:
            answer.rows = answer.rows[:-1] + b"\x01"
        return answer

    true = await market.client.confirmed.rows(AccountRow, [account, bytes(16)])
    assert [row and row.account for row in true] == [account, None]
    monkeypatch.setattr(Node, "call", lying)
    assert await market.client.confirmed.rows(AccountRow, [account, bytes(16)]) == true
    await market.cluster.nodes[2].stop()
    with pytest.raises(ConnectionFailed, match="No two nodes"):
        await market.client.confirmed.rows(AccountRow, [account], deadline_s=0.2)


def _overdraft(market):
    draft = market.client.draft()
    draft.add(Transfer(market.payer_account, market.payee_account, 10**30))
    return draft.seal()
