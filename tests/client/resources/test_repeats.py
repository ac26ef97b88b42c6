"""A repeated or interrupted request pays once, and reports truly what has been paid."""

from dataclasses import replace
from functools import partial
from unittest.mock import DEFAULT, patch

import pytest
from grpc import StatusCode
from tests.client.fake_history import find_records
from tests.client.fake_node import Manner
from tests.client.outcomes import outcome, raised, summary

import tallystick as ts
from tallystick import limits
from tallystick.building import transfer_batches
from tallystick.transport.nodes import FIND_RECORDS
from tallystick.transport.send_window import SendWindow
from tallystick.transport.unconfirmed_refusals import outcome_unknown
from tallystick_ledger.codes import Code
from tallystick_proto.v1.idempotency_pb2 import FindRecordsRequest, FindRecordsResponse, KeyedRecord

TOO_MUCH, DOWN = 10**7, StatusCode.UNAVAILABLE


@pytest.fixture(autouse=True)
def honest(network, market):
    def respond(request):
        return find_records(market.cluster.ledger, FindRecordsRequest.FromString(request))

    network.script(FIND_RECORDS, *[respond] * 3)
    return respond


@pytest.fixture
def pay_many(market, monkeypatch):
    """Pays in envelopes of two rows. Each letter of `keys` is an idempotency key."""
    monkeypatch.setattr(transfer_batches, "MAX_RECORDS", 2)

    def pay(amounts, keys="", **options):
        columns = (each * len(amounts) for each in market.accounts)
        options["idempotency_keys"] = [*keys] or None
        return market.client.payments.transfer_many(*columns, amounts, **options)

    return pay


def statuses(result):
    return " ".join("REPLAYED" if row.replayed else row.status.name for row in result.rows)


async def test_a_repeated_batch_pays_only_its_unpaid_rows(market, pay_many):
    first = await pay_many([1, 2, TOO_MUCH, 8], "abcd")
    again = await pay_many([1, 2, 4, 9], "abcd")
    assert statuses(first) == "PAID PAID NOT_PAID PAID"
    assert statuses(again) == "REPLAYED REPLAYED PAID NOT_PAID"
    assert again.rows[1].sequence == first.rows[1].sequence
    assert statuses(await pay_many([1, 2], "ab", atomic=True)) == "REPLAYED REPLAYED"
    for keys in ("ax", "xb", "xc"):
        await raised(ts.ReferenceConflict, pay_many([1, 2], keys, atomic=True))
    await raised(ts.InvalidArgument, pay_many([1, 2], "xx"))
    await raised(ts.InvalidArgument, pay_many([1, 2, -3]))
    assert market.earned == 15


async def test_only_a_batch_that_is_not_atomic_is_cut(market, pay_many, monkeypatch):
    monkeypatch.setattr(SendWindow, "share_bytes", 384)  # one row
    await raised(ts.InvalidArgument, pay_many([1] * 8_191, atomic=True))
    await raised(ts.InsufficientFunds, pay_many([8, TOO_MUCH], atomic=True, adaptive=True))
    assert (len(await pay_many([1, 2, 4], adaptive=True)), market.earned) == (3, 7)
    assert (len(await pay_many([1, 2], atomic=True, adaptive=True)), market.earned) == (1, 10)


@pytest.mark.parametrize(
    ("keys", "manner", "presence", "resolved"),
    [
        ("", Manner.COMMIT_AND_HANG, "PARTIAL", "PAID NOT_PAID NOT_PAID"),
        ("abc", Manner.HANG, "NOT_YET", "UNKNOWN UNKNOWN NOT_PAID"),
    ],
)
async def test_an_interrupted_batch_sends_no_more_and_can_be_resolved(
    market, pay_many, monkeypatch, keys, manner, presence, resolved
):
    monkeypatch.setattr(limits, "BATCH_ENVELOPES_AT_ONCE", 1)
    market.cluster.leader.manners.append(manner)
    error = await raised(ts.BatchInterrupted, pay_many([1, TOO_MUCH, 4], keys, deadline_s=1))
    assert (statuses(error), error.retryable) == ("UNKNOWN UNKNOWN NOT_PAID", bool(keys))
    info = await market.client.resolve(error)
    assert (info.presence.name, statuses(info)) == (presence, resolved)


async def test_a_batch_is_signed_again_only_for_a_slow_clock(market, pay_many):
    submitter = market.client._connection.submitter
    effects = [ts.TooLate(Code.TOO_LATE), DEFAULT]
    with patch.object(submitter, "begin", wraps=submitter.begin, side_effect=effects):
        await raised(ts.TooLate, pay_many([8]))
    market.cluster.ledger.state.min_timestamp_ns += 3_600 * 10**9
    assert (statuses(await pay_many([1, 2, 4])), market.earned) == ("PAID PAID PAID", 7)
    await market.client.close()
    assert summary(await outcome(pay_many([1]))) == "ConnectionFailed"


async def test_envelopes_before_a_failed_iterator_are_reported(market):
    def envelopes():
        yield paid
        raise OSError("the file is gone")

    paid, lost = market.payment(1), market.payment(2, valid_for_s=90)
    error = await raised(ts.BatchInterrupted, market.client.submit_many(envelopes()))
    info = await market.client.resolve(error)
    assert (info.presence.name, statuses(info)) == ("PARTIAL", "PAID")
    both = outcome_unknown(replace(paid, envelope=paid.envelope + lost.envelope))
    assert (both.envelope_id, both.valid_until_ns) == (b"", lost.valid_until_ns)
    market.cluster.clock.advance_s(91)
    for expected in ("PAID UNKNOWN", "PAID NOT_PAID"):
        assert statuses(await market.client.resolve(both)) == expected
        market.cluster.ledger.tick()
    assert lost.envelope not in b"".join(market.cluster.leader.messages)


async def test_two_nodes_must_agree_on_the_use_of_a_key(network, market, honest, pay_many):
    pay = partial(market.client.payments.transfer, *market.accounts, 5, idempotency_key="a")
    receipt = await pay()
    position = KeyedRecord(sequence=receipt.sequence, timestamp_ns=receipt.timestamp_ns)
    since_ns = (await market.client.payments.find("a")).complete_since_ns
    unused, archived, forgetful = (
        FindRecordsResponse(records=[record], complete_since_ns=since_ns + later_s * 10**9)
        for record, later_s in ((KeyedRecord(), 0), (position, 0), (KeyedRecord(), 11))
    )
    for responses, lookup, status in (
        ((unused, honest, honest), "KeyLookup", "REPLAYED"),
        ((archived, honest, honest), "KeyLookup", "REPLAYED"),
        ((StatusCode.PERMISSION_DENIED, honest, honest), "KeyLookup", "REPLAYED"),
        ((archived, honest, DOWN), "KeyLookup", "KEY_USED"),
        ((unused, forgetful, DOWN), "ConnectionFailed", "KEY_USED"),
        ((unused, honest, DOWN), "ConnectionFailed", "KEY_USED"),
    ):
        network.script(FIND_RECORDS, *responses)
        found = await outcome(market.client.payments.find("a", deadline_s=0.02))
        assert (summary(found), bool(found)) == (lookup, True)
        assert statuses(await pay_many([5], "a", deadline_s=0.02)) == status
    for replay in (False, True):
        error = await raised(ts.ReferenceUsed, pay(replay=replay, deadline_s=0.02))
        assert (error.same_request, error.retryable) == (None, replay)


async def test_a_replayed_hold_counts_what_was_captured_before(market):
    options = {"payee": market.payee, "idempotency_key": "a", "replay": True}
    reserve = partial(market.client.holds.reserve, *market.accounts, **options)
    first = await reserve(100)
    await first.extend(20)
    await first.capture(30)
    sizing = ts.RollingP95(ts.PastCaptures())
    assert (await raised(ts.ReferenceUsed, reserve(101, sizing=sizing))).same_request is None
    await raised(ts.ReferenceConflict, reserve(99, sizing=sizing))
    async with reserve(100) as again:
        assert (again.id, again.maximum, again.captured) == (first.id, 120, 30)
        for amount, source, observed in (
            (10, "ESTIMATED", 30),
            (50, "ESTIMATED", 50),
            (20, "PROVIDER_REPORTED", 30),
        ):
            await again.observe(amount, source=ts.CaptureSource[source])
            assert again.observed == observed
    await raised(ts.InvalidArgument, again.observe(20))
    assert (first.replayed, again.replayed, market.earned) == (False, True, 30)
    await raised(ts.ReferenceUsed, reserve(100))


async def test_a_channel_is_replayed_while_it_is_open_and_has_the_same_key(market):
    options = {"add_key": True, "idempotency_key": "a", "replay": True}
    start = partial(market.client.channels.open, *market.accounts, 100, **options)
    first = await start(ts.SigningKey(b"v" * 32))
    assert (await start(first.key)).id == first.id
    await raised(ts.ReferenceUsed, start(ts.SigningKey(b"w" * 32)))
    await market.client.channels.close(first.id)
    await raised(ts.ReferenceUsed, start(first.key))


@pytest.mark.parametrize(("rejections", "deadline_s"), [(2, None), (1, 0)])
async def test_a_batch_is_signed_again_only_once_and_before_its_deadline(
    market, pay_many, monkeypatch, rejections, deadline_s
):
    connection = market.client._connection
    monkeypatch.setattr(connection, "is_behind", lambda _: True)
    submitter, effects = connection.submitter, [ts.TooLate(Code.TOO_LATE)] * rejections + [DEFAULT]
    with patch.object(submitter, "begin", wraps=submitter.begin, side_effect=effects):
        await raised(ts.TooLate, pay_many([8], deadline_s=deadline_s))
    assert market.earned == 0


async def test_a_key_is_found_only_under_its_kind_and_principal(market):
    client = market.client
    issue = partial(client.units.issue, market.unit, market.payee_account, 9, idempotency_key="a")
    issued = await issue()
    assert (await issue(replay=True)).sequence == issued.sequence
    back = market.payee_account, market.payer_account, [2]
    for expected in ("PAID", "REPLAYED"):
        paid = await client.payments.transfer_many(
            *back, idempotency_keys=["a"], signer=market.payee
        )
        assert statuses(paid) == expected
    assert not await client.payments.find("a")
    assert (await client.payments.find("a", ts.Kind.ISSUE)).sequence == issued.sequence
    assert (await client.payments.find("a", signer=market.payee)).sequence == paid.rows[0].sequence


async def test_vouchers_in_several_envelopes_get_their_own_results(market, monkeypatch):
    monkeypatch.setattr("tallystick.resources.channels.MAX_RECORDS", 2)
    channels, key = market.client.channels, ts.SigningKey(b"v" * 32)
    a, b, c = [await channels.open(*market.accounts, 100, key, add_key=not n) for n in range(3)]
    await channels.close(a.id, signer=market.payee)
    vouchers = a.voucher(1), b.voucher(2), c.voucher(16), b.voucher(8), b.voucher(4)
    redeemed = await channels.redeem_many(vouchers, signer=market.payee)
    assert ([each.ok for each in redeemed], market.earned) == ([False, True, True], 24)
