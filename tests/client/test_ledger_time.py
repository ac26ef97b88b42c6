"""Rejections because of the ledger's time, or because of the daily quota.

After the nodes' clocks ran fast, log time is ahead of every client's clock. Payments still work.
"""

import asyncio
from datetime import UTC, datetime

import pytest
from tests.client.conftest import Market
from tests.client.memory_network import in_memory

from tallystick import PastCaptures, Receipt, RollingP95, Stored, errors
from tallystick.building.envelopes import Sendable
from tallystick.resources import cards
from tallystick.results import OUTCOME
from tallystick.transport.submit_outcomes import PendingEnvelope, apply_response
from tallystick.transport.submitter import Submitter
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import CardId
from tallystick_ledger.records import Kind, NameKind, Price, Transfer
from tallystick_proto.transport.wire import SubmitResponse

HOUR_NS = 3_600_000_000_000


def run_ahead(market: Market) -> None:
    state = market.cluster.ledger.state
    state.min_timestamp_ns = type(state.min_timestamp_ns)(market.cluster.clock() + HOUR_NS)


@pytest.mark.thorough
async def test_payments_succeed_when_ledger_time_is_ahead(market: Market) -> None:
    """The SDK rebuilds the envelope, whichever call comes first."""
    run_ahead(market)
    ahead_ns = market.cluster.clock() + HOUR_NS
    receipt = await market.client.payments.transfer(
        market.payer_account, market.payee_account, 1, idempotency_key=7
    )
    assert receipt.timestamp_ns >= ahead_ns
    async with market.new_client() as client:
        await client.accounts.open_many(market.unit, 3)
    async with market.new_client() as client:
        payers, payees = market.payer_account * 9_000, market.payee_account * 9_000
        receipts = await client.payments.transfer_many(payers, payees, [1] * 9_000)
        assert [each.ok_count for each in receipts] == [8_190, 810]
    row = market.cluster.ledger.state.accounts[market.payee_account]
    assert row.credits_posted == 9_001
    async with market.new_client() as client:
        hold = await client.holds.reserve(market.payer_account, market.payee_account, 5)
        assert hold.expires_at_ns > ahead_ns
        (row,) = await client.holds.get([hold.id])
        assert row.expires_at_ns == hold.expires_at_ns


@pytest.mark.parametrize("records_an_envelope", [8_190, 9])
@pytest.mark.thorough
async def test_card_is_published_when_ledger_time_is_ahead(
    market: Market, monkeypatch: pytest.MonkeyPatch, records_an_envelope: int
) -> None:
    """Covers one envelope and several. Log time may jump ahead before each."""
    monkeypatch.setattr(cards, "MAX_RECORDS", records_an_envelope)
    kinds = [(NameKind.MODEL, "m"), *((NameKind.METER, f"meter-{i}") for i in range(5))]
    names = await market.client.names.ensure(kinds, signer=market.payee)
    model, *meters = (names[each] for each in kinds)
    lines = [Price(CardId(bytes(16)), model, meter, 1) for meter in meters]
    run_ahead(market)
    async with market.new_client() as client:
        made = await client.cards.publish(market.unit, lines, signer=market.payee)
        (row,) = await client.cards.get([made.id], signer=market.payee)
    assert row is not None
    assert row.is_published
    assert row.effective_from_ns > market.cluster.clock() + HOUR_NS


@in_memory
async def test_envelopes_of_one_call_share_its_deadline(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin, given = Submitter.begin, []

    async def noting(self: Submitter, stored: Sendable, deadline_s: float) -> Receipt:
        given.append(deadline_s)
        return await begin(self, stored, deadline_s)

    monkeypatch.setattr(Submitter, "begin", noting)
    accounts = (market.payer_account, market.payee_account)
    sizing = RollingP95(PastCaptures(), slice_size=1)
    await market.client.holds.reserve(*accounts, 3_000_000, sizing=sizing, deadline_s=20)
    run_ahead(market)
    await market.client.payments.transfer(*accounts, 1, deadline_s=30)
    assert 20 >= given[0] > given[1] > given[2]
    assert 30 >= given[3] > given[4]
    assert len(given) == 5


@in_memory
async def test_prebuilt_envelope_is_too_late_once_when_ledger_time_is_ahead(market: Market) -> None:
    run_ahead(market)

    def payment() -> Stored:
        draft = market.client.draft()
        draft.add(Transfer(market.payer_account, market.payee_account, 1))
        return draft.seal()

    with pytest.raises(errors.TooLate, match="Retry the call") as caught:
        await market.client.submit(payment())
    assert caught.value.retryable
    assert "UTC" in caught.value.message
    await market.client.submit(payment())


@in_memory
async def test_beyond_400_days_the_error_has_a_date_and_promises_no_retry(market: Market) -> None:
    now_ns = market.cluster.clock()
    market.cluster.ledger.state.min_timestamp_ns = now_ns + 730 * 24 * HOUR_NS
    resumes = datetime.fromtimestamp((now_ns + 330 * 24 * HOUR_NS) // 10**9, UTC)
    for _ in range(2):
        with pytest.raises(errors.TooLate, match=f"wrong clock.*resume at {resumes:%F}") as caught:
            await market.client.payments.transfer(market.payer_account, market.payee_account, 1)
        assert not caught.value.retryable
        assert "retry" not in str(caught.value).lower()


@pytest.mark.thorough
async def test_daily_quota_error_reports_the_reset_time_immediately(market: Market) -> None:
    """The error comes immediately, not at the deadline."""
    loop = asyncio.get_running_loop()
    stored = market.client.draft()
    stored.add_encoded(bytes(128))
    waiting = PendingEnvelope(
        stored.seal(), loop.create_future(), loop.time() + 60, is_single_node=True
    )
    refused = OUTCOME.pack(Code.OVERLOADED, 0, 0, 0, 0)
    apply_response([waiting], SubmitResponse(refused, retry_after_ms=50))
    assert not waiting.future.done()
    apply_response([waiting], SubmitResponse(refused, retry_after_ms=7_200_000))
    error = waiting.future.exception()
    assert isinstance(error, errors.Overloaded)
    assert error.retry_after_s == 7_200
    assert "which resets at " in error.message


@pytest.mark.parametrize("batch_holds", [False, True])
@in_memory
async def test_an_expired_hold_is_signed_again_under_a_new_id(market, batch_holds):
    market.client._connection.shared_kinds, noted = {Kind.RESERVE} if batch_holds else (), []
    run_ahead(market)
    accounts = market.payer_account, market.payee_account
    hold = await market.client.holds.reserve(*accounts, 1, note_id=noted.append)
    assert noted[1:] == [hold.id] == [row.hold for row in market.cluster.ledger.state.holds]
