"""Holds with a destination in the SDK and on the command line."""

from dataclasses import replace

import pytest
from tests.client.conftest import Market, populate
from tests.client.fake_node import FakeCluster, make_genesis

from tallystick import Destination, DestinationRow, ReturnReason
from tallystick.errors import HoldRefused, InvalidArgument, RecordRefused
from tallystick.holding._state import hold_state
from tallystick.holding.sizing import WorstCase
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.records import Capture, CaptureSource, Release, Reserve, decode, decode_head

NORTH = Destination.of(b"nrth" + bytes(28), b"p" * 16, 90)


def reserve(market: Market, **options):
    accounts = market.payer_account, market.payee_account
    return market.client.holds.reserve(*accounts, 100, destination=NORTH, **options)


def test_destination_round_trips_through_record_encoding() -> None:
    assert NORTH.encode() == b"p" * 16 + b"\x5a" + bytes(11) + b"nrth"
    assert NORTH.is_on(b"nrth" + b"x" * 28)
    assert not NORTH.is_on(b"nrtx" + bytes(28))
    for record in (
        Reserve(b"a" * 16, b"b" * 16, 100, 1, destination=NORTH),
        Capture(b"h" * 16, 1, CaptureSource.ESTIMATED, True, destination=NORTH, delivered=7),
        Release(b"h" * 16, ReturnReason.BUSY),
    ):
        data = record.encode(b"n" * 16)
        assert decode(data) == decode_head(data) == record
    assert len({reason.text for reason in ReturnReason}) == len(ReturnReason)


@pytest.mark.parametrize(
    "values",
    [(bytes(4), b"p" * 16, 1), (bytes(32), bytes(16), 1), (bytes(32), "provider", 1)]
    + [(bytes(32), b"p" * 16, amount) for amount in (0, -1, 2**96, 1.0)],
)
def test_invalid_destination_is_rejected(values: tuple) -> None:
    with pytest.raises(LedgerError):
        Destination.of(*values)


async def test_both_sides_read_the_destination_and_the_delivery(market: Market) -> None:
    client, payee = market.client, market.payee
    hold = await reserve(market)
    other = {"destination": replace(NORTH, amount=89), "delivered": 7}
    with pytest.raises(HoldRefused, match="destination"):
        await client.holds.capture(hold.id, 100, final=True, signer=payee, **other)
    with pytest.raises(InvalidArgument, match="final"):
        await client.holds.capture(hold.id, 100, destination=NORTH, delivered=7, signer=payee)
    done = {"final": True, "destination": NORTH, "delivered": 7}
    await client.holds.capture(hold.id, 100, **done, signer=payee)
    for signer in (market.payer, payee):
        found = await client.rows.get(DestinationRow, [hold.id, bytes(16)], signer=signer)
        assert found == [DestinationRow(hold.id, NORTH, 7), None]


async def test_context_manager_neither_renews_nor_ends_a_cross_ledger_hold(market: Market) -> None:
    async with reserve(market, payee=market.payee) as hold:
        assert hold not in hold_state(hold._connection).renewer._holds
        with pytest.raises(InvalidArgument, match="destination"):
            await hold.observe(1)
    await market.client.close()
    async with market.new_client() as client:
        (row,) = await client.holds.get([hold.id])
    assert row.is_open


async def test_serving_a_cross_ledger_hold_pays_the_payee(market: Market) -> None:
    hold = await reserve(market)
    async with market.client.holds.serve(
        hold.id, 100, sizing=WorstCase(), ask_payer=None, signer=market.payee
    ) as served:
        await served.observe(40)
    assert await market.client.accounts.balance(market.payee_account, signer=market.payee) == 40
    with pytest.raises(InvalidArgument, match="sizing cannot be used"):
        reserve(market, sizing=WorstCase())


async def test_destination_under_old_rules_reports_the_required_version() -> None:
    async with FakeCluster(genesis=make_genesis(3, rules_version=2)) as cluster:
        market = await populate(cluster)
        async with market.client as client:
            with pytest.raises(RecordRefused, match="needs rules version 3") as caught:
                await reserve(market)
            assert "tallystick rules" in caught.value.advice
            with pytest.raises(RecordRefused, match="needs rules version 3"):
                await client.holds.release(bytes(16), reason=ReturnReason.BUSY)
