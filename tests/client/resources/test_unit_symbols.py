"""A unit's symbol that the address book lacks is looked up on the ledger."""

import pytest
from tests.client.conftest import Market
from tests.client.fake_node import OPERATOR

from tallystick import InvalidArgument, ProtocolError
from tallystick.transport.nodes import GET_ROWS
from tallystick_ledger.state_rows import Table
from tallystick_proto.v1.ledger_pb2 import GetRowsRequest


async def test_a_symbol_needs_no_address_book(market: Market) -> None:
    client = market.client
    opened = await client.accounts.open("TOKEN")
    assert (await client.accounts.get(opened.id)).unit == market.unit
    assert (await client.units.get("TOKEN")).issuer == market.payer.principal
    assert client.read_amount("1.5 TOKEN") == 1_500
    for unknown in ("TOKE", "token", "T" * 17, "€", ""):
        with pytest.raises(InvalidArgument, match="is not a unit"):
            await client.accounts.open(unknown)


async def test_a_new_units_symbol_works_at_once(market: Market) -> None:
    await market.client.units.create("EUR", 2, market.payer, signer=OPERATOR)
    assert market.client.read_amount("1.50EUR") == 150


@pytest.mark.parametrize(
    "fields", [{"table": Table.ACCOUNT}, {"keys": bytes(16)}, {"symbol": "TOKEN\0"}]
)
async def test_a_node_rejects_an_invalid_lookup(market: Market, fields: dict) -> None:
    request = GetRowsRequest(**{"table": Table.UNIT, "symbol": "TOKEN"} | fields)
    with pytest.raises(ProtocolError, match=r"invalid.* symbol"):
        await market.client._connection.call(GET_ROWS, request, None, None)
