"""With `batch_captures`, captures and releases share envelopes, and each keeps its own result."""

import asyncio
from collections import Counter
from copy import deepcopy

import pytest
from tests.client.fake_node import Manner
from tests.client.memory_network import in_memory

import tallystick as ts
from tallystick import limits

pytestmark = in_memory


@pytest.fixture
async def provider(market):
    cluster = market.cluster
    async with ts.AsyncClient(
        cluster.endpoints,
        cluster.genesis,
        tls=None,
        signer=market.payee,
        surroundings=market.surroundings,
        batch_captures=True,
    ) as client:
        await client.status()
        yield client


@pytest.fixture
async def holds(market):
    accounts = market.payer_account, market.payee_account
    return [(await market.client.holds.reserve(*accounts, 100)).id for _ in range(3)]


def earned(market):
    return market.cluster.ledger.state.accounts[market.payee_account].credits_posted


def outcomes(*calls):
    return asyncio.gather(*calls, return_exceptions=True)


async def test_each_caller_gets_the_result_of_its_own_record(market, provider, holds):
    paid, rejected, released = await outcomes(
        provider.holds.capture(holds[0], 10, final=True),
        provider.holds.capture(holds[1], 101),
        provider.holds.release(holds[2]),
    )
    first = market.cluster.ledger.log[-1].first_sequence
    receipts = paid, rejected.receipt, released
    assert len({each.envelope_id for each in receipts}) == 1
    assert [(x.sequence - first, x.record_count, x.ok) for x in receipts] == [
        (0, 1, True),
        (1, 1, False),
        (2, 1, True),
    ]
    assert released.timestamp_ns == paid.timestamp_ns + 2
    with pytest.raises(ts.HoldRefused) as alone:
        await market.client.holds.capture(holds[1], 101, signer=market.payee)
    assert (type(rejected), rejected.index, str(rejected)) == (alone.type, 0, str(alone.value))
    assert earned(market) == 10


async def test_nothing_else_shares_an_envelope(market, provider, holds):
    accounts, as_payer = (market.payer_account, market.payee_account), {"signer": market.payer}
    meter = ts.Signer(ts.SigningKey(b"m" * 32), market.payee.principal)
    await provider.keys.add(meter.key, ts.Scope.METER)
    calls = [
        *(provider.payments.transfer(*accounts, 1, **as_payer) for _ in range(2)),
        *(provider.holds.reserve(*accounts, 1, **as_payer) for _ in range(2)),
        *(provider.holds.capture(holds[0], 1, signer=each) for each in (meter, market.payee)),
        *(market.client.holds.release(each, signer=market.payee) for each in holds[1:]),
    ]
    before = len(market.cluster.ledger.log)
    await asyncio.gather(*calls)
    assert len(market.cluster.ledger.log) - before == len(calls)


async def test_a_lone_capture_waits_for_nobody(provider, holds, monkeypatch):
    monkeypatch.setattr(limits, "CAPTURE_INTERVAL_S", 3_600)
    for hold in holds:
        assert (await asyncio.wait_for(provider.holds.capture(hold, 1), 10)).ok


async def test_captures_that_arrive_during_an_envelope_share_the_next(
    market, provider, holds, monkeypatch
):
    monkeypatch.setattr(limits, "CAPTURE_INTERVAL_S", 3_600)
    market.cluster.leader.gate = gate = asyncio.Event()
    calls = []
    for hold in holds:
        calls.append(asyncio.create_task(provider.holds.capture(hold, 1)))
        await asyncio.sleep(0.01)
    gate.set()
    first, second, third = await asyncio.gather(*calls)
    assert first.envelope_id != second.envelope_id == third.envelope_id


async def test_a_full_envelope_starts_another(provider, holds, monkeypatch):
    monkeypatch.setattr(limits, "MAX_CAPTURES_PER_ENVELOPE", 2)
    first, second, third = await outcomes(*(provider.holds.capture(each, 1) for each in holds))
    assert first.envelope_id == second.envelope_id != third.envelope_id


async def test_an_idle_client_sends_many_captures_in_two_halves(market, provider, holds):
    receipts = await asyncio.gather(*(provider.holds.capture(holds[0], 5) for _ in range(64)))
    assert [*Counter(each.envelope_id for each in receipts).values()] == [32, 32]
    assert earned(market) == 5


async def test_a_cancelled_capture_completes_before_the_client_closes(market, provider, holds):
    calls = [asyncio.create_task(provider.holds.capture(each, 7)) for each in holds]
    await asyncio.sleep(0)
    calls[0].cancel()
    await provider.close()
    assert earned(market) == 21
    assert all(each.ok for each in await asyncio.gather(*calls[1:]))


async def test_resolve_describes_the_callers_own_record(market, provider, holds):
    market.cluster.leader.manners.append(Manner.COMMIT_AND_HANG)
    amounts = dict(zip(holds, (101, 20, 30), strict=True))
    errors = await outcomes(*(provider.holds.capture(*x, deadline_s=2) for x in amounts.items()))
    assert all(isinstance(each, ts.OutcomeUnknown) and each.retryable for each in errors)
    found = [await provider.resolve(deepcopy(each)) for each in errors]
    first = market.cluster.ledger.log[-1].first_sequence
    assert [x.receipt.sequence - first for x in found] == [0, 1, 2]
    assert [x.receipt.ok for x in found] == [False, True, True]
    assert [[effect.amount for effect in x.effects] for x in found] == [[], [20], [30]]


async def test_a_short_deadline_ends_only_its_own_wait(market, provider, holds):
    market.cluster.leader.gate = gate = asyncio.Event()
    patient = asyncio.create_task(provider.holds.capture(holds[0], 1))
    (error,) = await outcomes(provider.holds.capture(holds[1], 2, deadline_s=0.05))
    assert isinstance(error, ts.OutcomeUnknown)
    gate.set()
    assert (await patient).envelope_id == error.envelope_id


async def test_an_unconfirmed_rejection_delays_no_other_capture(market, provider, holds):
    for node in market.cluster.nodes[1:]:
        await node.stop()
    rejected = asyncio.create_task(provider.holds.capture(holds[0], 101, deadline_s=2))
    paid = await asyncio.create_task(provider.holds.capture(holds[1], 5, deadline_s=10))
    assert paid.ok
    assert not rejected.done()
    with pytest.raises(ts.OutcomeUnknown) as unconfirmed:
        await rejected
    assert unconfirmed.value.envelope_id == paid.envelope_id


async def test_each_caller_gets_its_own_copy_of_a_refusal(market, provider, holds):
    stranger = ts.Signer(ts.SigningKey(b"s" * 32), market.payee.principal)
    errors = await outcomes(*(provider.holds.release(x, signer=stranger) for x in holds))
    assert all(isinstance(each, ts.UnknownKey) for each in errors)
    assert len({*map(id, errors)}) == 3
