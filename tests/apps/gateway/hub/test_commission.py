"""A hub collects what is due once, within the provider's mandate and balance."""

import pytest

from tallystick import NameKind, Price
from tallystick.resources.price_lists import NO_CARD
from tallystick.statements.commission import FEE_METER, FEE_MODEL, Totals
from tallystick_gateway.billing.payer import Payee
from tallystick_gateway.hub.commission import collect


@pytest.fixture
async def fees(worker):
    """Returns a card for 90 %, and a function that collects from the worker's payer."""
    async with worker.market.new_client(worker.own.signer) as hub:
        wanted = (NameKind.MODEL, FEE_MODEL), (NameKind.METER, FEE_METER)
        line = Price(NO_CARD, *map((await hub.names.ensure(wanted)).get, wanted), 900_000)
        made = await hub.cards.publish(worker.market.unit, [line], effective_in_s=70)
        card, lab = await hub.cards.read(made.id), Payee(worker.payer.account, worker.payer.signer)

        async def collected(*totals):
            result = await collect(hub, worker.own.account, lab, card, Totals(*totals))
            return result and (result.amount, result.arrears)

        yield made.id, collected


async def test_the_commission_is_collected_once_and_within_its_mandate(worker, fees):
    card, collected = fees
    await worker.mandated(10**6)  # not for the commission
    await worker.mandated(10**6, card=card, expires_in_s=72)
    await worker.mandated(500, card=card, cap_each=300)
    worker.pass_time(74)
    assert await collected(9, 0) == (0, 0)  # the card may not apply on the nodes yet
    worker.pass_time(2)
    assert await collected(9, 0) == (8, 0)
    assert await collected(20, 0) is None  # another replica, with the same total collected
    assert await collected(5, 8) == (0, 0)  # after a refund
    assert await collected(1_000, 8) == (300, 592)
    assert await collected(1_000, 308) == (192, 400)
    assert await collected(1_000, 500) == (0, 400)
    assert await worker.earned() == (500, 0)


async def test_what_a_providers_account_cannot_pay_is_in_arrears(worker, fees):
    (card, collected), account = fees, worker.payer.account
    await worker.mandated(10**7, card=card)
    await worker.reserve(100)
    worker.pass_time(80)
    assert await collected(2_000_000, 0) == (999_900, 800_100)
    assert await collected(2_000_000, 999_900) == (0, 800_100)  # nothing is available
    await worker.client.units.issue(worker.market.unit, account, 50)
    await worker.client.accounts.freeze(account)
    assert await collected(2_000_000, 999_900) == (0, 800_100)
