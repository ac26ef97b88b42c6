"""Rows of any kind through the client: by their keys, and those of a principal or a unit."""

import pytest
from tests.client.conftest import Market

from tallystick import errors, limits
from tallystick_ledger.state_rows import (
    AccountRow,
    CorrectionRow,
    HoldRow,
    ListRow,
    RelationRow,
    TermsRow,
    UnitRow,
)


async def test_registered_rows_can_be_read_back(market: Market) -> None:
    client, payee = market.client, market.payee
    ids = sorted((market.payer.principal, payee.principal))
    lists = [(await client.grants.make_list(part)).id for part in (ids, ids[:1])]
    assert {row.list_id: row.ids for row in [row async for row in client.rows(ListRow)]} == {
        lists[0]: tuple(ids),
        lists[1]: tuple(ids[:1]),
    }
    found = await client.rows.get(ListRow, [lists[1], bytes(16), lists[0]])
    assert [row and len(row.ids) for row in found] == [1, None, 2]
    assert [row async for row in client.rows(ListRow, signer=payee)] == []
    # readable because a grant refers to it
    (known,) = await client.rows.get(ListRow, lists[:1], signer=payee)
    assert known is not None
    assert known.owner == market.payer.principal
    assert [row async for row in client.rows(RelationRow)] == []


async def test_row_is_found_by_sequence_number(market: Market) -> None:
    client = market.client
    paid = await client.payments.transfer(market.payer_account, market.payee_account, 10)
    await client.payments.refund(paid.sequence, 4, signer=market.payee)
    (row,) = await client.rows.get(CorrectionRow, [paid.sequence])
    assert row is not None
    assert (row.amount, row.corrected) == (10, 4)


async def test_an_issuer_lists_the_accounts_of_its_unit(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "MAX_PAGE_RECORDS", 2)
    client, payee = market.client, market.payee
    (unit,) = await client.rows.get(UnitRow, [market.unit], signer=payee)
    assert unit is not None
    assert (unit.symbol, unit.issuer) == ("TOKEN", market.payer.principal)
    held = {row.account: row async for row in client.rows(AccountRow, unit=unit.unit)}
    assert {market.payer_account, market.payee_account, unit.unit} <= held.keys()
    foreign = held[market.payee_account]
    assert (foreign.owner, foreign.credits_posted, foreign.debits_posted) == (payee.principal, 0, 0)
    own = [row async for row in client.rows(AccountRow, unit=unit.unit, signer=payee)]
    assert [row.account for row in own] == [market.payee_account]


async def test_invalid_row_queries_are_rejected(market: Market) -> None:
    with pytest.raises(errors.InvalidArgument, match="The key of a HoldRow must be 16 bytes"):
        await market.client.rows.get(HoldRow, [b"short"])
    with pytest.raises(errors.ProtocolError, match="no such list"):
        await anext(market.client.rows(TermsRow))
    with pytest.raises(errors.AccessDenied):
        await anext(market.client.rows(ListRow, market.payee.principal))


async def test_open_holds_are_listed_to_both_sides(market: Market) -> None:
    client, payee = market.client, market.payee
    between = market.payer_account, market.payee_account
    made = [(await client.holds.reserve(*between, 10, expires_in_s=60)).id for _ in range(3)]
    await client.holds.release(made[1], signer=payee)
    for account, signer in ((between[0], None), (between[1], payee)):
        listed = await client.holds.list_open(account, signer=signer)
        assert [row.hold for row in listed] == [made[0], made[2]]
    with pytest.raises(LookupError):
        await client.holds.list_open(between[0], signer=payee)
