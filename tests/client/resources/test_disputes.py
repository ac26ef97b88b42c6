"""Disputes through the client are listed for both sides and nobody else."""

import pytest
from tests.client.conftest import Market

from tallystick import errors, limits
from tallystick_ledger.state_rows import DisputeStatus


async def test_listing_another_principals_disputes_is_denied(market: Market) -> None:
    with pytest.raises(errors.AccessDenied):
        await market.client.disputes(market.payee.principal, signer=market.payer)
    assert await market.client.disputes(market.payee.principal, signer=market.payee) == []


async def test_disputes_are_listed_to_both_sides_in_pages(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "ROWS_PER_PAGE", 2)
    client, payee = market.client, market.payee
    cited = []
    for _ in range(5):
        paid = await client.payments.transfer(market.payer_account, market.payee_account, 10)
        await client.disputes.open(paid.sequence, 4)
        cited.append(paid.sequence)
    await client.disputes.answer(cited[1], 3, signer=payee)
    rows = await client.disputes()
    assert [row.cited for row in rows] == cited
    assert await client.disputes(signer=payee) == rows
    accepted = [(row.cited, row.accepted) for row in rows if row.status is DisputeStatus.ACCEPTED]
    assert accepted == [(cited[1], 3)]
