"""Bulk streams: order, window, and what happens when a node breaks one."""

import asyncio

import pytest
from tests.client.conftest import Market
from tests.client.fake_node import Manner
from tests.client.memory_network import in_memory

from tallystick import OutcomeUnknown, Receipt, errors, limits
from tallystick.building.envelopes import split
from tallystick.results import OUTCOME
from tallystick.transport.bulk_submit_stream import MessageOutcome, status_codes
from tallystick_ledger.codes import Code
from tallystick_ledger.records import Transfer
from tallystick_proto.transport.wire import SubmitResponse


def message(market: Market, *amounts: int, valid_for_s: float = 60) -> bytes:
    parts = []
    for amount in amounts:
        draft = market.client.draft(valid_for_s=valid_for_s)
        draft.add(Transfer(market.payer_account, market.payee_account, amount))
        parts.append(draft.seal().envelope)
    return b"".join(parts)


async def balance(market: Market) -> int:
    return await market.client.accounts.balance(market.payee_account, signer=market.payee)


async def test_responses_arrive_in_order_with_an_outcome_per_envelope(market: Market) -> None:
    messages = [message(market, 1, 2), message(market, 3, 2_000_000), message(market, 4)]
    async with market.client.stream() as stream:
        futures = [await stream.send(each) for each in messages]
    outcomes = [future.result() for future in futures]
    assert [outcome.message for outcome in outcomes] == messages
    assert [outcome.envelope_count for outcome in outcomes] == [2, 2, 1]
    assert [outcome.ok for outcome in outcomes] == [True, False, True]
    receipts = [receipt for outcome in outcomes for receipt in outcome]
    assert all(isinstance(receipt, Receipt) for receipt in receipts)
    sequences = [receipt.sequence for receipt in receipts if isinstance(receipt, Receipt)]
    assert sequences == list(range(sequences[0], sequences[0] + 5))
    refused = [receipt.error() for receipt in receipts if isinstance(receipt, Receipt)]
    assert [None if error is None else error.code for error in refused] == [
        None,
        None,
        None,
        "INSUFFICIENT_FUNDS",
        None,
    ]
    assert await balance(market) == 10


@pytest.mark.thorough
async def test_send_blocks_when_the_stream_window_is_full(market: Market) -> None:
    node = market.cluster.nodes[0]
    node.gate = asyncio.Event()
    async with market.client.stream() as stream:
        for _ in range(limits.STREAM_WINDOW):
            await stream.send(message(market, 1))
        one_more = asyncio.ensure_future(stream.send(message(market, 1)))
        await node.received(1)
        assert not one_more.done()
        node.gate.set()
        await (await one_more)
    assert await balance(market) == limits.STREAM_WINDOW + 1


@pytest.mark.parametrize(
    "manner",
    [
        Manner.DROP_ANSWER,
        Manner.BREAK,
        Manner.LOSE_STATUS,
        Manner.PUSH_BACK,
        Manner.UNAVAILABLE,
        Manner.COMMIT_UNAVAILABLE,
        Manner.OVERLOADED,
        Manner.OVERLOADED_LATER,
        Manner.NOT_LEADER,
        Manner.NONSENSE,
    ],
)
@pytest.mark.thorough
async def test_a_broken_stream_is_opened_again_and_nothing_is_paid_twice(
    market: Market, manner: Manner
) -> None:
    for node in market.cluster.nodes:
        node.manners.append(manner)
    async with market.client.stream() as stream:
        futures = [await stream.send(message(market, 1, 1, 1)) for _ in range(10)]
    outcomes = [future.result() for future in futures]
    assert all(outcome.ok for outcome in outcomes)
    assert await balance(market) == 30


@pytest.mark.thorough
async def test_stream_fails_over_from_a_hanging_node(market: Market) -> None:
    market.cluster.nodes[0].manners.append(Manner.COMMIT_AND_HANG)
    async with market.new_client(attempt_timeout_s=0.2) as client, client.stream() as stream:
        futures = [await stream.send(message(market, 1)) for _ in range(10)]
        assert all([(await future).ok for future in futures])
    assert await balance(market) == 10


@pytest.mark.thorough
async def test_stream_survives_leader_failure(market: Market) -> None:
    cluster = market.cluster
    async with market.client.stream() as stream:
        futures = [await stream.send(message(market, 1)) for _ in range(20)]
        await cluster.nodes[0].stop()
        cluster.leader = cluster.nodes[1]
        futures += [await stream.send(message(market, 1)) for _ in range(20)]
    assert all(future.result().ok for future in futures)
    assert await balance(market) == 40


@in_memory
async def test_too_late_after_a_lost_response_is_retried_until_resolved(market: Market) -> None:
    """Committed, response lost, then TOO_LATE from a node without the id: resent until known."""
    cluster = market.cluster
    cluster.nodes[0].manners.extend([Manner.DROP_ANSWER])
    cluster.nodes[1].manners.extend([Manner.TOO_LATE])
    async with market.client.stream() as stream:
        outcome = await (await stream.send(message(market, 5)))
    (receipt,) = outcome
    assert isinstance(receipt, Receipt)
    assert receipt.duplicate
    assert await balance(market) == 5


@in_memory
async def test_access_denied_after_a_lost_response_is_not_final(market: Market) -> None:
    cluster = market.cluster
    cluster.nodes[0].manners.append(Manner.DROP_ANSWER)
    cluster.nodes[1].manners.append(Manner.DENY)
    async with market.client.stream() as stream:
        (receipt,) = await (await stream.send(message(market, 5)))
    assert isinstance(receipt, Receipt)
    assert receipt.duplicate


@in_memory
async def test_stream_deadline_raises_outcome_unknown(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "DECISION_MARGIN_S", 0.05)
    for node in market.cluster.nodes:
        node.manners.extend([Manner.DROP_ANSWER] + [Manner.BREAK] * 100)
    sent = message(market, 5, valid_for_s=0.2)
    async with market.client.stream() as stream:
        future = await stream.send(sent)
        with pytest.raises(OutcomeUnknown) as caught:
            await future
    assert caught.value.envelope == sent
    assert await balance(market) == 5


@pytest.mark.thorough
async def test_denied_stream_and_malformed_message_raise_errors(market: Market) -> None:
    market.cluster.nodes[0].manners.append(Manner.DENY)
    async with market.client.stream() as stream:
        future = await stream.send(message(market, 5))
        with pytest.raises(errors.TallystickError):
            await future
        for broken in (b"", b"TSE1", message(market, 1)[:-1], bytes((1 << 20) + 1)):
            with pytest.raises(errors.InvalidArgument):
                await stream.send(broken)


@pytest.mark.thorough
async def test_exception_in_context_manager_cancels_pending_sends(market: Market) -> None:
    market.cluster.nodes[0].gate = asyncio.Event()
    futures: list[asyncio.Future[MessageOutcome]] = []

    async def fail() -> None:
        async with market.client.stream() as stream:
            futures.append(await stream.send(message(market, 5)))
            raise RuntimeError("the program's own")

    with pytest.raises(RuntimeError, match="the program's own"):
        await fail()
    assert futures[0].cancelled()


def test_truncated_response_yields_no_result_codes() -> None:
    executed = OUTCOME.pack(Code.OK, 0, 1, 7, 8)
    assert status_codes(SubmitResponse(2 * executed, bytes(32))) == {Code.OK}
    assert not status_codes(SubmitResponse(2 * executed, bytes(16)))
    assert not status_codes(SubmitResponse(executed[:-1]))


def test_rejections_before_sequencing_have_no_results() -> None:
    outcome = MessageOutcome(b"", b"", b"")
    assert outcome.ok
    assert list(outcome) == []


def test_a_message_is_split_into_its_envelopes(full_envelope: bytes) -> None:
    small = full_envelope[:12] + (1).to_bytes(4, "little") + full_envelope[16:384]
    for envelopes in ([small] * 2000, [full_envelope]):
        assert list(split(b"".join(envelopes))) == envelopes
    with pytest.raises(errors.InvalidArgument):
        list(split(small[:-1]))


@pytest.fixture
def full_envelope() -> bytes:
    header = b"TSE1\x01\x00\x00\x00\x01\x00\x00\x00" + (8190).to_bytes(4, "little")
    return header.ljust(1 << 20, b"\x01")


@in_memory
async def test_a_message_that_was_cancelled_in_the_queue_is_not_sent(market: Market) -> None:
    async with market.client.stream() as stream:
        await (await stream.send(message(market, 1)))
        _, cancelled, _ = [await stream.send(message(market, each)) for each in (10, 100, 1_000)]
        cancelled.cancel()
    assert await balance(market) == 1_011


@in_memory
async def test_partly_paid_message_ends_with_an_unknown_outcome(market: Market) -> None:
    market.cluster.nodes[0].manners.extend([Manner.OVERLOADED_LATER] * 1_000)
    async with market.client.stream() as stream:
        stream._backoff.first_s = stream._backoff.max_s = 600
        outcome = await stream.send(message(market, 1, 2))
        while not stream._unanswered[0].cause:  # noqa: ASYNC110 - there is no event for it
            await asyncio.sleep(0.01)
        stream._expire_overdue(float("inf"))
        with pytest.raises(OutcomeUnknown):
            await outcome
    assert await balance(market) == 1
