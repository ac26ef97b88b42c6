"""Grants through the client: funding, payment, refund and ending."""

from decimal import Decimal

import pytest
from tests.client.conftest import Market

from tallystick import errors, limits
from tallystick_ledger.ids import AccountId, GrantId
from tallystick_ledger.results import Cause
from tallystick_ledger.state_rows import GrantStatus

KEY = b"the programme..."


async def _granted(market: Market, ratio: str = "0.4") -> tuple[AccountId, GrantId]:
    """The payee sponsors the payer with a grant of 500 from a pool of 1,000."""
    client, sponsor = market.client, market.payee
    pool = (await client.accounts.open(market.unit, signer=sponsor)).id
    await client.units.issue(market.unit, pool, 1_000)
    made = await client.grants.make(
        pool,
        market.payer.principal,
        500,
        ends_in_s=3_600,
        ratio=Decimal(ratio),
        exclusivity=KEY,
        signer=sponsor,
    )
    return pool, made.id


async def test_grant_pays_its_share_and_receives_its_share_of_refunds(market: Market) -> None:
    client, sponsor = market.client, market.payee
    pool, grant = await _granted(market)
    before = await client.accounts.balance(market.payer_account)
    hold = await client.holds.reserve(
        market.payer_account, market.payee_account, 100, expires_in_s=60
    )
    assert await client.accounts.balance(market.payer_account) == before - 60
    receipt = await client.holds.capture(hold.id, 50, final=True, signer=market.payee)
    info = await client.get_envelope(receipt.envelope_id, signer=market.payee)
    paid = [(effect.cause, effect.amount) for effect in info.effects]
    assert paid == [
        (Cause.CAPTURE, 30),
        (Cause.CAPTURE, 20),
        (Cause.RELEASE, 30),
        (Cause.RELEASE, 20),
    ]
    assert info.effects[1].grant == grant
    assert await client.accounts.balance(AccountId(grant), signer=sponsor) == 480
    await client.payments.refund(receipt.sequence, 10, signer=market.payee)
    assert await client.accounts.balance(AccountId(grant), signer=sponsor) == 484
    assert await client.accounts.balance(market.payer_account) == before - 24
    await client.grants.claw_back(grant, signer=sponsor)
    assert await client.accounts.balance(pool, signer=sponsor) == 984


async def test_grants_are_listed_to_both_sides_in_pages(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "GRANTS_PER_PAGE", 2)
    client, sponsor = market.client, market.payee
    pool, first = await _granted(market)
    more = [
        await client.grants.make(pool, market.payer.principal, 10, ends_in_s=60, signer=sponsor)
        for _ in range(3)
    ]
    await client.holds.reserve(market.payer_account, market.payee_account, 100, expires_in_s=60)
    await client.grants.claw_back(more[0].id, signer=sponsor)
    listed = await client.grants()
    assert {grant.terms.grant for grant in listed} == {first, *(made.id for made in more)}
    assert [grant.terms.grant for grant in listed] == sorted(row.terms.grant for row in listed)
    assert {grant.sponsor for grant in listed} == {sponsor.principal}
    assert await client.grants(signer=sponsor) == listed
    states = {row.terms.grant: row for row in listed}
    assert (states[first].left, states[first].held) == (500 - 40, 40)
    assert (states[more[0].id].left, states[more[0].id].held) == (0, 10)
    assert states[more[0].id].terms.status is GrantStatus.CLAWED_BACK
    with pytest.raises(errors.AccessDenied):
        await client.grants(sponsor.principal, signer=market.payer)


async def test_invalid_grant_operations_raise_typed_errors(market: Market) -> None:
    client, sponsor = market.client, market.payee
    pool, grant = await _granted(market)
    with pytest.raises(errors.GrantRefused):  # the key is already in use
        await client.grants.make(
            pool, market.payer.principal, 1, ends_in_s=60, exclusivity=KEY, signer=sponsor
        )
    await client.grants.claw_back(grant)  # by the grantee
    with pytest.raises(errors.GrantRefused):  # it has ended
        await client.grants.claw_back(grant, signer=sponsor)
    with pytest.raises(errors.AccountRefused):
        await client.payments.transfer(AccountId(grant), pool, 1, signer=sponsor)
    with pytest.raises(errors.GrantNotFound):
        await client.grants.claw_back(GrantId(KEY), signer=sponsor)
    for ratio in ("0", "1.1", "0.0000001"):
        with pytest.raises(errors.InvalidArgument):
            await _granted(market, ratio)


async def test_grant_accepts_known_list_and_invalid_list_or_relation_is_rejected(
    market: Market,
) -> None:
    client = market.client
    pair = (market.payer.principal, market.payee.principal)
    made = await client.grants.make_list([pair[1], pair[0], pair[1]])
    pool = (await client.accounts.open(market.unit)).id
    await client.units.issue(market.unit, pool, 100)
    await client.grants.make(pool, pair[1], 50, ends_in_s=60, providers=made.id)
    with pytest.raises(errors.ListNotFound):
        await client.grants.make(pool, pair[1], 1, ends_in_s=60, models=type(made.id)(KEY))
    with pytest.raises(errors.GrantRefused):
        await client.grants.relate(*pair)
    with pytest.raises(errors.RelationNotFound):
        await client.grants.relate(*pair, related=False)
