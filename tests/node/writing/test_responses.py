"""Each envelope of a batch is verified, and gets its own outcome and results."""

import itertools
from unittest.mock import AsyncMock

import pytest
from tests.node.pipeline_world import encoded
from tests.node.writing.scripted_leader import codes, payment, rig

from tallystick_cluster.funded_principals import fresh_id, sign_envelope
from tallystick_ledger.codes import Code
from tallystick_ledger.records import Transfer
from tallystick_node.writing.responses import OUTCOME, OriginalResult, reject_untrusted
from tallystick_node.writing.verify import Verifier

__all__ = ["rig"]


def transfers(rig, pattern):
    """Returns an envelope with a payment for each `+`, and an unaffordable one for each `-`."""
    payer, payee, *_ = rig.world.traffic.parties
    amounts = (1 if each == "+" else 2**61 for each in pattern)
    records = encoded(Transfer(payer.account, payee.account, each) for each in amounts)
    return sign_envelope(rig.world.genesis.ledger_id, payer.key, fresh_id(), records)


def forged(envelope):
    """Changes one bit of the signature."""
    return envelope[:230] + bytes([envelope[230] ^ 1]) + envelope[231:]


def pattern_of(response):
    return "".join("-" if code else "+" for code in memoryview(response.results).cast("H")[::8])


def sequences_of(response):
    return [each[3] for each in OUTCOME.iter_unpack(response.outcomes)]


async def in_one_block(rig, *messages):
    rig.pipeline.connections.mark_trusted("c1")
    index, tasks = len(rig.log.blocks) + 1, [rig.submit(b"".join(each)) for each in messages]
    await rig.proposed(index)
    rig.commit(index)
    return [await each for each in tasks]


async def test_messages_of_one_block_get_their_own_results(rig):
    start = rig.kernel.status().next_sequence
    old, older, a, b, c, d, e, f = (
        transfers(rig, each) for each in ("-+", "+", "++-", "-", "+-", "--+", "+", "-++")
    )
    await in_one_block(rig, [older, old])
    responses = await in_one_block(
        rig, [a, b], [c], [d, old, older, e, forged(rig.envelope()), f, c]
    )
    assert [*map(pattern_of, responses)] == ["++--", "+-", "--+-+++-+++-"]
    offsets = [[x - start for x in sequences_of(each) if x] for each in responses]
    assert offsets == [[3, 6], [7], [9, 1, 0, 12, 13, 7]]
    ok, again = Code.OK, Code.DUPLICATE
    assert codes(responses[2]) == [ok, again, again, ok, Code.BAD_SIGNATURE, ok, again]


async def test_each_expired_envelope_gets_its_own_verdict(rig):
    late = [payment(rig, rig.world.traffic.parties[0], late=True) for _ in range(3)]
    verdicts = Code.OVERLOADED, OriginalResult(5, 6, 1, b"\1" * 16), Code.TOO_LATE
    known = dict(zip(late, verdicts, strict=True))
    rig.duplicate_lookup.by_header = AsyncMock(side_effect=lambda asked: map(known.get, asked))
    _, response = await in_one_block(rig, [rig.envelope()], [transfers(rig, "+"), *late])
    assert codes(response) == [Code.OK, Code.OVERLOADED, Code.DUPLICATE, Code.TOO_LATE]
    assert (pattern_of(response), sequences_of(response)[1:]) == ("+-", [0, 5, 0])
    assert response.retry_after_ms


@pytest.mark.parametrize("path", ["fast_path", "in_thread"])
async def test_each_path_verifies_every_message(rig, path):
    messages = [rig.envelope(), forged(rig.envelope())]
    admission = await getattr(rig.verifier, f"check_{path}")(messages, rig.now_ns)
    assert [admission.codes(x)[0] for x in (0, 1)] == [Code.OK, Code.BAD_SIGNATURE]


@pytest.mark.parametrize(
    ("count", "valid", "is_verified"), [(16, 9, True), (17, 7, True), (17, 8, False)]
)
async def test_a_strangers_message_is_verified_unless_its_whole_sample_is_forged(
    rig, count, valid, is_verified
):
    """The sample is the first eight envelopes after an expired one."""
    draws, payer = itertools.count(), rig.world.traffic.parties[0]
    verifier = Verifier(rig.kernel, threads=1, entropy=lambda x: next(draws).to_bytes(x, "little"))
    envelopes = [forged(payment(rig, payer)) for _ in range(count)]
    envelopes[valid] = payment(rig, payer)
    found = verifier.check_untrusted(
        payment(rig, payer, late=True) + b"".join(envelopes), rig.now_ns
    )
    admitted = found.admission.codes(0)
    if is_verified:
        expected = [Code.OK if x == valid else Code.BAD_SIGNATURE for x in range(count)]
        assert (found.bad, [*admitted[2::2]]) == ((), expected)
    else:
        expected = [Code.OVERLOADED, *[Code.BAD_SIGNATURE] * 8, *[Code.OVERLOADED] * 9]
        assert codes(reject_untrusted(admitted, found.bad)) == expected
