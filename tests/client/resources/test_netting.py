"""Netting through the client: members owe each other, the operator closes, settles and fails."""

import pytest
from tests.client.conftest import Market
from tests.client.fake_node import OPERATOR

from tallystick import Signer, errors
from tallystick.reading.netting_state import NettingState, position_of
from tallystick_ledger.ids import AccountId, UnitId, operator_principal
from tallystick_ledger.state_rows import MemberStatus, WindowStatus


class Ring:
    """Payer and payee, each of whom may owe 500 in a unit that the payer nets."""

    def __init__(self, market: Market, unit: UnitId, mine: AccountId, theirs: AccountId) -> None:
        self.market = market
        self.unit = unit
        self.mine = mine
        self.theirs = theirs

    async def state(self, account: AccountId | None = None) -> NettingState:
        state = await self.market.client.netting.get(self.unit, account)
        assert state is not None
        return state


async def _ring(market: Market) -> Ring:
    client = market.client
    operator = Signer(OPERATOR, operator_principal(client.ledger_id, 0))
    created = await client.units.create(
        "DEBT", 3, market.payer.principal, settlement_unit=market.unit, signer=operator
    )
    mine = (await client.accounts.open(created.id)).id
    theirs = (await client.accounts.open(created.id, signer=market.payee)).id
    for account in (mine, theirs):
        await client.netting.admit(created.id, account, 500)
    await client.netting.join(mine, market.payer_account, 500)
    await client.netting.join(theirs, market.payee_account, 500, signer=market.payee)
    return Ring(market, created.id, mine, theirs)


async def test_a_window_is_closed_and_settled(market: Market) -> None:
    client, ring = market.client, await _ring(market)
    await client.payments.transfer(ring.mine, ring.theirs, 300)
    await client.payments.transfer(ring.theirs, ring.mine, 120, signer=market.payee)
    before = await ring.state(ring.mine)
    assert (before.open_gross, before.open_moved, before.waiting) == (420, 180, None)
    assert sorted(row.amount for row in before.pairs) == [120, 300]
    with pytest.raises(errors.InvalidArgument, match="No netting window is awaiting"):
        await client.netting.settle_window(ring.unit)
    await client.netting.close_window(ring.unit)
    closed = await ring.state()
    assert closed.waiting is not None
    assert position_of(closed.closed, ring.mine).owes == 180
    with pytest.raises(errors.NettingRefused):
        await client.netting.fail_member(ring.unit, ring.mine)
    await client.netting.settle_window(ring.unit, closed)
    settled = await ring.state()
    (window,) = settled.windows
    assert (window.status, window.gross, window.moved) == (WindowStatus.SETTLED, 420, 180)
    assert await client.accounts.balance(market.payee_account, signer=market.payee) == 180


async def test_insolvent_member_is_reported_and_can_be_marked_as_failed(market: Market) -> None:
    client, ring = market.client, await _ring(market)
    await client.payments.transfer(ring.theirs, ring.mine, 200, signer=market.payee)
    await client.netting.close_window(ring.unit)
    expected = await ring.state()
    with pytest.raises(errors.InsufficientFunds) as caught:
        await client.netting.settle_window(ring.unit)
    assert expected.closed[caught.value.detail].account == ring.theirs
    await client.netting.fail_member(ring.unit, ring.theirs)
    with pytest.raises(errors.NettingRefused) as mismatch:
        await client.netting.settle_window(ring.unit, expected)
    assert mismatch.value.code == "POSITIONS_MISMATCH"
    await client.netting.settle_window(ring.unit)
    state = await ring.state()
    failed = [row.account for row in state.members if row.status is MemberStatus.FAILED]
    assert failed == [ring.theirs]
    assert state.open_gross == 200
    with pytest.raises(errors.NettingRefused):
        await client.netting.join(ring.theirs, market.payee_account, 500, signer=market.payee)


async def test_non_deferred_unit_rejects_netting(market: Market) -> None:
    assert await market.client.netting.get(market.unit) is None
    with pytest.raises(errors.InvalidArgument, match=r"Deferred unit .* not found"):
        await market.client.netting.close_window(market.unit)
    with pytest.raises(errors.NettingRefused):
        await market.client.netting.close_window(market.unit, 1)
    with pytest.raises(errors.InvalidArgument, match=r"2\*\*80"):
        await market.client.netting.join(market.payer_account, market.payee_account, 2**81)


async def test_deferred_unit_cannot_be_issued(market: Market) -> None:
    client, ring = market.client, await _ring(market)
    with pytest.raises(errors.NettingRefused) as caught:
        await client.units.issue(ring.unit, ring.mine, 5)
    assert caught.value.code == "UNIT_DEFERRED"
    outsider = (await client.accounts.open(ring.unit)).id
    with pytest.raises(errors.NettingRefused):
        await client.payments.transfer(ring.mine, outsider, 5)


async def test_joining_needs_issuer_admission(market: Market) -> None:
    client, ring = market.client, await _ring(market)
    with pytest.raises(errors.NettingRefused) as caught:
        await client.netting.join(ring.mine, market.payer_account, 501)
    assert caught.value.code == "NOT_ADMITTED"
    with pytest.raises(errors.AccountRefused):
        await client.netting.admit(ring.unit, market.payer_account, 1)
