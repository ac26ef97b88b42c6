"""With faulty nodes, no payment is made twice and no caller gets two different outcomes."""

import asyncio

import pytest
from tests.client.conftest import Market
from tests.client.fake_node import FakeNode, Manner
from tests.client.memory_network import in_memory
from tests.client.outcomes import outcome, summary

from tallystick import OutcomeUnknown, Receipt, errors, limits
from tallystick.holding._state import hold_state
from tallystick.reading.envelope_lookup import Presence
from tallystick.transport import submitter
from tallystick_ledger.ids import AccountId, PrincipalId
from tallystick_ledger.records import Transfer

# The backoff doubles, so no attempt is in flight near the end of a pause.
IN_A_PAUSE_S = 0.6


async def pay(market: Market, amount: int = 1, deadline_s: float | None = None) -> Receipt:
    return await market.client.payments.transfer(
        market.payer_account, market.payee_account, amount, deadline_s=deadline_s
    )


async def balance(market: Market) -> int:
    return await market.client.accounts.balance(market.payee_account, signer=market.payee)


@pytest.mark.parametrize(
    "manner",
    [
        Manner.DROP_ANSWER,
        Manner.BREAK,
        Manner.CANCEL,
        Manner.COMMIT_UNAVAILABLE,
        Manner.UNAVAILABLE,
        Manner.OVERLOADED,
        Manner.NOT_LEADER,
        Manner.NONSENSE,
    ],
)
async def test_payment_is_made_once_despite_a_node_failure(market: Market, manner: Manner) -> None:
    for node in market.cluster.nodes:
        node.manners.append(manner)
    await pay(market, 5)
    assert await balance(market) == 5


@pytest.mark.parametrize("manner", [Manner.HANG, Manner.COMMIT_AND_HANG])
async def test_client_fails_over_from_a_hanging_node(market: Market, manner: Manner) -> None:
    market.cluster.nodes[0].manners.append(manner)
    async with market.new_client(attempt_timeout_s=0.2) as client:
        await client.payments.transfer(market.payer_account, market.payee_account, 5)
    assert await balance(market) == 5


@in_memory
async def test_retry_resends_identical_bytes(market: Market) -> None:
    node = market.cluster.nodes[0]
    node.manners.extend([Manner.DROP_ANSWER, Manner.BREAK, Manner.OVERLOADED])
    market.cluster.nodes[1].manners.extend([Manner.BREAK, Manner.OVERLOADED])
    receipt = await market.client.submit(market.payment())
    assert receipt.duplicate  # the first attempt's receipt, whose response was lost
    sent = {message for each in market.cluster.nodes for message in each.messages}
    assert len(sent) == 1
    assert await balance(market) == 1


@pytest.mark.parametrize("hints", [True, False])
@in_memory
async def test_client_finds_the_leader_with_or_without_hints(market: Market, hints: bool) -> None:
    cluster = market.cluster
    cluster.gives_hints = hints
    cluster.leader = cluster.nodes[2]
    await pay(market)
    asked = [node for node in cluster.nodes if node.messages]
    assert asked == ([cluster.nodes[0], cluster.nodes[2]] if hints else cluster.nodes)
    cluster.nodes[0].messages.clear()
    await pay(market)  # and remembered
    assert not cluster.nodes[0].messages


async def test_a_hint_to_a_node_that_was_not_configured_is_followed(market: Market) -> None:
    cluster = market.cluster
    stranger = FakeNode(cluster, 4)
    await stranger.start()
    try:
        cluster.leader = stranger
        await pay(market)
        assert stranger.address in market.client.endpoints
    finally:
        await stranger.stop()


@in_memory
async def test_circular_leader_hints_are_followed_with_backoff(market: Market) -> None:
    """Two nodes that name each other as leader must not get thousands of requests."""
    cluster = market.cluster
    cluster.leader = None
    for node, other in zip(cluster.nodes, cluster.nodes[1:] + cluster.nodes[:1], strict=True):
        node.manners.extend([Manner.NOT_LEADER] * 1000)
        node.hint = other
    with pytest.raises(errors.NoLeader):
        await pay(market, deadline_s=IN_A_PAUSE_S)
    assert sum(len(node.messages) for node in cluster.nodes) < 60
    assert await balance(market) == 0


async def test_client_fails_over_to_the_new_leader(market: Market) -> None:
    cluster = market.cluster
    await pay(market)
    await cluster.nodes[0].stop()
    cluster.leader = cluster.nodes[1]
    await pay(market)
    await cluster.nodes[0].start()  # at its old port
    await cluster.nodes[1].stop()
    cluster.leader = cluster.nodes[0]
    await pay(market)
    assert await balance(market) == 3


async def test_in_flight_payments_are_paid_once_when_the_leader_dies(market: Market) -> None:
    cluster = market.cluster
    cluster.nodes[0].manners.extend([Manner.COMMIT_AND_HANG])
    calls = [asyncio.ensure_future(pay(market)) for _ in range(20)]
    await cluster.nodes[0].received(1)
    calls += [asyncio.ensure_future(pay(market)) for _ in range(20)]
    cluster.leader = cluster.nodes[2]
    await cluster.nodes[0].stop()
    await asyncio.gather(*calls)
    assert await balance(market) == 40


async def test_unreachable_cluster_raises_connection_failed(market: Market) -> None:
    for node in market.cluster.nodes:
        await node.stop()
    accounts = (market.payer_account, market.payee_account)
    # the other client may not have noticed the disconnect yet
    async with market.new_client() as client:
        with pytest.raises(errors.ConnectionFailed) as caught:
            await client.payments.transfer(*accounts, 1, deadline_s=0.2)
    assert caught.value.retryable
    with pytest.raises(errors.ConnectionFailed):
        await market.client.accounts.get(market.payer_account, deadline_s=0.2)
    with pytest.raises(errors.ConnectionFailed):
        await market.client.status(market.cluster.endpoints[0], deadline_s=0.2)


@in_memory
async def test_overload_until_the_deadline_raises_overloaded(market: Market) -> None:
    for node in market.cluster.nodes:
        node.manners.extend([Manner.OVERLOADED] * 1000)
    accounts = market.payer_account, market.payee_account
    for key in (None, "key"):  # a node could still commit the envelope
        with pytest.raises(errors.Overloaded) as caught:
            await market.client.payments.transfer(
                *accounts, 1, idempotency_key=key, deadline_s=IN_A_PAUSE_S
            )
        assert caught.value.retryable == bool(key)
    assert await balance(market) == 0


@in_memory
async def test_full_disks_raise_storage_full_promptly(market: Market) -> None:
    """Freeing disk space may take hours, so the SDK only waits for a possible new leader."""
    node = market.cluster.nodes[0]
    node.manners.extend([Manner.STORAGE_FULL] * 2)
    await pay(market, 1)
    node.manners.extend([Manner.STORAGE_FULL] * 1000)
    with pytest.raises(errors.StorageFull) as caught:
        await pay(market, 1)
    assert (caught.value.code, caught.value.retryable) == ("STORAGE_FULL", False)
    assert await balance(market) == 1


@in_memory
async def test_a_failed_capture_says_that_it_may_still_be_charged(market: Market) -> None:
    manners = market.cluster.nodes[0].manners
    async with market.new_client() as client:
        hold = await client.holds.reserve(
            market.payer_account, market.payee_account, 10, payee=market.payee
        )
        await hold.observe(7)
        manners.extend([Manner.STORAGE_FULL] * 1000)
        timers = hold_state(client._connection).renewer._due_at_s
        timers.clear()  # as after the capture shortly before the hold's expiry
        with pytest.raises(errors.StorageFull, match=r"operators.*may still be charged") as caught:
            await hold.end()
        assert hold in timers
        assert "Nothing was committed" not in str(caught.value)
        manners.clear()
    assert await balance(market) == 7


@in_memory
async def test_storage_full_on_retry_does_not_hide_a_committed_payment(market: Market) -> None:
    node = market.cluster.nodes[0]
    node.manners.extend([Manner.DROP_ANSWER] + [Manner.STORAGE_FULL] * 1000)
    await pay(market, 2)
    assert await balance(market) == 2


@pytest.mark.parametrize("before", [None, Manner.OVERLOADED])
@in_memory
async def test_a_deadline_during_an_attempt_leaves_the_outcome_unknown(
    market: Market, before: Manner | None
) -> None:
    """A node has the bytes but has not responded: neither "never sent" nor "overloaded"."""
    node = market.cluster.nodes[0]
    node.manners.extend([Manner.COMMIT_AND_HANG] if before is None else [before])
    node.manners.append(Manner.COMMIT_AND_HANG)
    with pytest.raises(OutcomeUnknown) as caught:
        await pay(market, 3, deadline_s=0.5)
    assert (await market.client.resolve(caught.value)).presence is Presence.FOUND
    assert await balance(market) == 3


@in_memory
async def test_unknown_outcome_is_raised_and_can_be_resolved(market: Market) -> None:
    for node in market.cluster.nodes:
        node.manners.extend([Manner.DROP_ANSWER] + [Manner.BREAK] * 1000)
    with pytest.raises(OutcomeUnknown) as caught:
        await pay(market, 9, deadline_s=0.2)
    error = caught.value
    assert error.envelope_id.hex() in str(error)
    found = await market.client.resolve(error)
    assert found.presence is Presence.FOUND
    assert found.receipt is not None
    assert found.receipt.ok
    for node in market.cluster.nodes:
        node.manners.clear()
    again = await market.client.submit(error.envelope)
    assert again.sequence == found.receipt.sequence
    assert await balance(market) == 9


@in_memory
async def test_unknown_outcome_resolves_to_never_after_envelope_expiry(market: Market) -> None:
    for node in market.cluster.nodes:
        node.manners.extend([Manner.BREAK] * 1000)
    with pytest.raises(OutcomeUnknown) as caught:
        await pay(market, deadline_s=0.2)
    assert (await market.client.resolve(caught.value)).presence is Presence.NOT_YET
    market.cluster.clock.advance_s(601)
    market.cluster.ledger.tick()
    assert (await market.client.resolve(caught.value)).presence is Presence.NEVER


@in_memory
async def test_too_late_on_retry_does_not_hide_a_committed_first_attempt(
    market: Market,
) -> None:
    """Committed, response lost, then TOO_LATE from a node without the id: the SDK looks it up."""
    cluster = market.cluster
    cluster.nodes[0].manners.append(Manner.DROP_ANSWER)
    cluster.nodes[1].manners.append(Manner.TOO_LATE)
    cluster.gives_hints = False
    receipt = await market.client.submit(market.payment(4))
    assert receipt.ok
    assert max(node.reads for node in cluster.nodes) == 1
    assert await balance(market) == 4


@in_memory
async def test_too_late_on_retry_is_inconclusive_until_envelope_expiry(
    market: Market,
) -> None:
    cluster = market.cluster
    cluster.nodes[0].manners.append(Manner.BREAK)
    for node in cluster.nodes:
        node.manners.extend([Manner.TOO_LATE] * 1000)
    with pytest.raises(OutcomeUnknown):
        await pay(market, deadline_s=0.2)
    cluster.nodes[0].manners.appendleft(Manner.BREAK)
    cluster.nodes[1].manners.appendleft(Manner.BREAK)
    cluster.nodes[2].manners.appendleft(Manner.BREAK)
    stored = market.payment()
    cluster.clock.advance_s(700)
    cluster.ledger.tick()
    with pytest.raises(errors.TooLate):
        await market.client.submit(stored, deadline_s=5)


@in_memory
async def test_too_late_on_the_first_attempt_is_final(market: Market) -> None:
    stored = market.payment()
    market.cluster.clock.advance_s(61)
    with pytest.raises(errors.TooLate):
        await market.client.submit(stored)
    assert len(market.cluster.nodes[0].messages) == 1


@pytest.mark.parametrize("waited", [True, False])
@in_memory
async def test_too_late_error_mentions_earlier_backpressure(market: Market, waited: bool) -> None:
    stored = market.payment()
    market.cluster.clock.advance_s(61)
    market.cluster.nodes[0].manners.extend([Manner.OVERLOADED] * waited)
    with pytest.raises(errors.TooLate) as caught:
        await market.client.submit(stored)
    assert ("not accept the envelope in time" in str(caught.value)) == waited


@in_memory
async def test_expired_envelope_consistently_reports_too_late(market: Market) -> None:
    """Committed just after its expiry: EXPIRED, and every resend is a DUPLICATE of that."""
    stored = market.payment()
    market.cluster.clock.advance_s(61)
    market.cluster.ledger.commit([stored.envelope])
    for _ in range(2):
        with pytest.raises(errors.TooLate) as caught:
            await market.client.submit(stored)
        assert caught.value.code == "EXPIRED"
    info = await market.client.resolve(stored)
    assert info.presence is Presence.FOUND
    assert info.receipt is None
    assert isinstance(info.refusal, errors.TooLate)


@in_memory
async def test_reused_envelope_id_raises_id_conflict(market: Market) -> None:
    first = market.client.draft()
    first.add(Transfer(market.payer_account, market.payee_account, 1))
    second = market.client.draft()
    second.envelope_id = first.envelope_id
    second.add(Transfer(market.payer_account, market.payee_account, 2))
    await market.client.submit(first.seal())
    with pytest.raises(errors.IdConflict):
        await market.client.submit(second.seal())
    assert await balance(market) == 1


async def test_denied_and_malformed_envelopes_are_not_retried(market: Market) -> None:
    node = market.cluster.nodes[0]
    node.manners.append(Manner.DENY)
    with pytest.raises(errors.AccessDenied):
        await pay(market)
    bad = bytearray(market.payment().envelope)
    bad[200] ^= 1  # in the signature
    with pytest.raises(errors.InvalidEnvelope) as caught:
        await market.client.submit(bytes(bad))
    assert caught.value.code == "BAD_SIGNATURE"
    bad = bytearray(market.payment().envelope)
    bad[16] ^= 1  # in the ledger id
    with pytest.raises(errors.InvalidArgument):
        await market.client.submit(bytes(bad))
    with pytest.raises(errors.InvalidArgument):
        await market.client.submit(bytes(bad) + b"x")
    assert len(node.messages) == 2


@in_memory
async def test_malformed_envelope_does_not_affect_others_in_its_batch(market: Market) -> None:
    good = [market.payment() for _ in range(5)]
    bad = bytearray(good[2].envelope)
    bad[6] = 0x80  # an unknown flag, at which the node stops parsing
    envelopes = [*good[:2], bytes(bad), *good[3:]]
    outcomes = await market.client.submit_many(envelopes)
    refused = outcomes.pop(2)
    assert isinstance(refused, errors.InvalidEnvelope)
    assert refused.code == "MALFORMED"
    assert not [outcome for outcome in outcomes if isinstance(outcome, Exception)]
    assert await balance(market) == 4


@in_memory
async def test_unaccepted_part_of_a_batch_is_resent(market: Market) -> None:
    market.cluster.nodes[0].manners.append(Manner.OVERLOADED_LATER)
    outcomes = await market.client.submit_many([market.payment() for _ in range(9)])
    assert all(not isinstance(outcome, Exception) for outcome in outcomes)
    first, second = market.cluster.nodes[0].messages
    assert len(second) == len(first) * 8 // 9
    assert await balance(market) == 9


@in_memory
async def test_cancelled_call_removes_its_envelope_from_the_queue(market: Market) -> None:
    node = market.cluster.nodes[0]
    node.gate = asyncio.Event()
    first = []
    for count in range(1, limits.MESSAGES_IN_FLIGHT + 1):  # each in a message of its own
        first.append(asyncio.ensure_future(pay(market)))
        await node.received(count)
    given_up = asyncio.ensure_future(pay(market, 1000))
    await asyncio.sleep(0)
    given_up.cancel()
    node.gate.set()
    await asyncio.gather(*first)
    with pytest.raises(asyncio.CancelledError):
        await given_up
    assert await balance(market) == 3


@in_memory
async def test_signing_bug_fails_callers_instead_of_hanging(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: object) -> None:
        raise AttributeError("no core")

    with monkeypatch.context() as patch:
        patch.setattr(submitter, "_sign_batch", fail)
        with pytest.raises(errors.ConnectionFailed, match="AttributeError in the SDK: no core"):
            await pay(market)
    await pay(market)


async def test_close_fails_pending_calls_as_unknown_or_unsent(market: Market) -> None:
    market.cluster.nodes[0].manners.append(Manner.HANG)
    client = market.new_client()
    waiting = asyncio.ensure_future(
        client.payments.transfer(market.payer_account, market.payee_account, 1)
    )
    await market.cluster.nodes[0].received(1)
    await client.close()
    with pytest.raises(OutcomeUnknown):
        await waiting
    with pytest.raises(errors.ConnectionFailed):
        await client.payments.transfer(market.payer_account, market.payee_account, 1)


async def test_reads_fail_over_to_another_node(market: Market) -> None:
    market.cluster.nodes[0].fail_reads = 1
    assert await balance(market) == 0
    assert [node.reads for node in market.cluster.nodes] == [1, 1, 0]
    status = await market.client.status(market.cluster.endpoints[2], with_state_digest=True)
    assert (status.raft_id, status.role, len(status.state_digest)) == (3, "follower", 32)
    with pytest.raises(errors.InvalidArgument):
        await market.client.accounts.get_many([AccountId(b"x")])


@in_memory
async def test_lookup_of_a_foreign_envelope_requires_its_principal(
    market: Market,
) -> None:
    """Without the principal, only resending reveals the outcome, which is equally safe."""
    stored = market.payment()
    async with market.new_client(signer=market.payee) as relay:
        market.cluster.nodes[0].manners.append(Manner.DROP_ANSWER)
        receipt = await relay.submit(stored.envelope)
        assert receipt.duplicate
        payer = market.payer
        with pytest.raises(errors.AccessDenied, match="only the signing principal's keys"):
            await relay.get_envelope(stored.envelope_id, principal=payer.principal)
        info = await relay.get_envelope(stored.envelope_id, signer=payer)
        assert info.receipt is not None
        other = await relay.get_envelope(
            stored.envelope_id, principal=PrincipalId(market.payee.principal)
        )
        assert other.presence is Presence.NOT_YET


@in_memory
async def test_retry_does_not_wait_for_a_refusal_in_the_same_message(market: Market) -> None:
    submitter, paid = market.client._connection.submitter, asyncio.Event()
    lookup = submitter._lookup

    async def confirm_later(*arguments: object) -> object:
        await paid.wait()
        return await lookup(*arguments)

    submitter._lookup = confirm_later
    market.cluster.nodes[0].manners.append(Manner.OVERLOADED_LATER)
    refusal = asyncio.ensure_future(pay(market, 10**30))
    await asyncio.ensure_future(pay(market))
    paid.set()
    with pytest.raises(errors.InsufficientFunds):
        await refusal
    assert len(market.cluster.nodes[0].messages) == 2, "the refused envelope is sent once"


@in_memory
async def test_each_call_ends_at_its_own_deadline_or_when_the_client_closes(
    network, market
) -> None:
    market.cluster.leader.gate, calls = asyncio.Event(), []
    for deadline_s in (1, 2, 9, 3, 9):  # the last two wait in the queue
        calls.append(asyncio.create_task(outcome(pay(market, deadline_s=deadline_s))))
        await asyncio.sleep(0.01)
    for call, end_s in ((calls[0], 1), (calls[1], 2), (calls[3], 3)):
        await call
        assert round(network.now_s) == end_s
    await market.client.close()
    results = [summary(await each) for each in calls]
    assert results == ["OutcomeUnknown"] * 3 + ["ConnectionFailed"] * 2


@in_memory
async def test_an_unconfirmed_rejection_stays_in_doubt(market: Market) -> None:
    for node in market.cluster.nodes[1:]:
        await node.stop()
    assert summary(await outcome(pay(market, 10**7, deadline_s=0.1))) == "OutcomeUnknown"


@in_memory
async def test_a_call_that_timed_out_while_connecting_is_never_sent(market: Market) -> None:
    market.client._connection.pool.connect = lambda *_: asyncio.sleep(2)
    assert summary(await outcome(pay(market, deadline_s=1))) == "ConnectionFailed"
    await asyncio.sleep(9)
    assert market.earned == 0


@in_memory
async def test_a_bug_after_sending_leaves_the_outcome_unknown(market: Market, monkeypatch) -> None:
    monkeypatch.setattr(submitter, "apply_response", None)
    assert (summary(await outcome(pay(market, 5))), market.earned) == ("OutcomeUnknown", 5)
