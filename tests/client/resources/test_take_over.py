"""An invited party accepts a principal only if the inviter keeps no power over it."""

import pytest
from tests.client.fake_node import OPERATOR
from tests.client.memory_network import in_memory
from tests.client.outcomes import raised

import tallystick as ts
from tallystick_ledger.ids import operator_principal

pytestmark = in_memory
THROWAWAY, OWN, HIDDEN = (ts.SigningKey(bytes([n]) * 32) for n in (71, 72, 73))


@pytest.fixture
async def invited(market):
    operator = ts.Signer(OPERATOR, operator_principal(market.client.ledger_id, 0))
    created = await market.client.principals.register(THROWAWAY, signer=operator)
    async with market.new_client(ts.Signer(THROWAWAY, created.id)) as client:
        yield client


async def test_every_other_key_is_revoked(invited):
    await invited.keys.add(HIDDEN, ts.Scope.SPEND)
    for _ in range(2):
        owner = await invited.principals.take_over(invited.signer, OWN)
        rows = await invited.keys(signer=owner)
        assert [row.key for row in rows if not row.revoked_at] == [OWN.public_key]
    await raised(ts.ConfigurationError, invited.principals.take_over(invited.signer, HIDDEN))


@pytest.mark.parametrize("leftover", ["accounts", "spending limits", "lists", "scope", "expiry"])
async def test_a_principal_that_the_inviter_has_prepared_is_refused(market, invited, leftover):
    of, soon_ns = ts.LimitOf.principal(invited.principal), invited.now_ns() + 10**12
    await {
        "accounts": lambda: invited.accounts.open(market.unit),
        "spending limits": lambda: invited.limits.set(of, market.unit, 1),
        "lists": lambda: invited.grants.make_list([market.payee.principal]),
        "scope": lambda: invited.keys.add(OWN, ts.Scope.READ),
        "expiry": lambda: invited.keys.add(OWN, ts.Scope.OWNER, until_ns=soon_ns),
    }[leftover]()
    with pytest.raises(ts.ConfigurationError, match=leftover):
        await invited.principals.take_over(invited.signer, OWN)
