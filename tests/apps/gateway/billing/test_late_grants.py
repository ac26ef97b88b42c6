"""Grants pay their part of a late capture, and the seller only bears it if none has paid.

Each hold is for 100, and each call costs 60, of which a grant of a quarter pays 15.
"""

import pytest
from tests.apps.gateway.billing.late_calls import EXPIRED_S, USED, Story

from tallystick_gateway.billing.payer import ProviderState


@pytest.fixture
def story(worker):
    return Story(worker)


@pytest.mark.parametrize("has_ended", [False, True])
@pytest.mark.parametrize("restart_after_s", [None, 0, 4_000])
async def test_the_share_is_paid_once(story, worker, has_ended, restart_after_s):
    (hold,) = await story.expired_holds("0.25", 70)
    if has_ended:
        (grant,) = await story.client.grants(worker.payer.principal)
        await story.client.grants.claw_back(grant.terms.grant)
    if restart_after_s is None:
        await hold.settle(USED)
    else:  # the gateway has crashed just after its capture
        options = {"final": True, "signer": worker.own.signer}
        await story.client.holds.capture_usage(hold.id, USED.usage, **options)
        worker.pass_time(restart_after_s)
        await story.client.accounts.open(worker.market.unit)  # a block, which may prune the hold
        hold.record(USED)
        worker.holds = worker.new_holds()
        worker.holds.settlement.recover([worker.own], {})
    await worker.finish_tasks()
    await worker.claims.settle_all()
    earned = 45 if has_ended else 60
    assert (story.balance, await worker.earned(), worker.uncharged) == (25, (earned, 0), [])


async def test_a_managed_customer_pays_the_claim_for_its_own_part(story, worker):
    story.register()
    await story.late_call("0.25", 10)
    assert (story.owed, await story.problems()) == (35, ["CLAIM_AWAITS_FUNDS"])
    await story.set_balance(40)
    await worker.claims.settle_all()
    assert (story.balance, story.owed, await worker.earned()) == (5, 0, (60, 0))


async def test_a_providers_late_overcharge_is_refunded(story, worker):
    (hold,) = await story.expired_holds("", 500, worker.joined)
    worker.pass_time(EXPIRED_S)
    options = {"final": True, "signer": worker.joined.signer}
    await story.client.holds.capture_usage(hold.id, "input=50", **options)
    charge = await hold.settle(USED)
    await worker.finish_tasks()
    assert (charge.amount, story.balance) == (60, 440)
    assert ProviderState.OVERCHARGED in worker.joined.state
