"""Errors in a message are reported per envelope and do not affect other envelopes."""

import os
import time
from collections import Counter

import grpc
import pytest
from tests.hostile.arena import ANSWER_TIMEOUT_S, MIB, Arena, codes, status_of
from tests.hostile.forgery import flipped, forged_message, spoilt

from tallystick_cluster.funded_principals import fresh_id, sign_envelope
from tallystick_cluster.raw_submission import submitter
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import seal
from tallystick_ledger.ids import LedgerId, TimestampNs, new_envelope_id
from tallystick_ledger.records import Tick
from tallystick_ledger.signing.keys import SigningKey

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

FULL = 2_730
# An offset in the S half of the signature.
S_BYTE = 225


def _tick() -> bytes:
    return Tick().encode(os.urandom(16))


@pytest.mark.parametrize("left", [1, 100, 191, 192, 255, 256, 300, 383])
def test_truncated_envelope_is_malformed(arena: Arena, left: int) -> None:
    good, other = arena.payment(), arena.payment()
    sent_after = arena.witness.newest
    answer = arena.submit(good + other[:left])
    assert codes(answer) == [Code.OK, Code.MALFORMED]
    arena.tell(good, answer, sent_after)


@pytest.mark.parametrize("trailing", [b"\0", b"\0" * 128, b"TSE1", os.urandom(500)])
def test_trailing_bytes_are_malformed(arena: Arena, trailing: bytes) -> None:
    assert codes(arena.submit(arena.payment() + trailing)) == [Code.OK, Code.MALFORMED]


@pytest.mark.parametrize(
    ("at", "to"),
    [(0, b"TSE2"), (0, b"\0\0\0\0"), (4, b"\2\0"), (12, b"\0" * 4), (12, b"\xff" * 4)],
    ids=["magic", "zeros", "version", "no records", "too many records"],
)
def test_framing_error_rejects_only_rest_of_message(arena: Arena, at: int, to: bytes) -> None:
    bad = spoilt(arena.payment(), at, to)
    answer = arena.submit(arena.payment() + bad + arena.payment())
    assert codes(answer) == [Code.OK, Code.MALFORMED]


@pytest.mark.parametrize(("at", "to"), [(6, b"\2"), (8, b"\2"), (10, b"\1"), (140, b"\1")])
def test_bad_header_field_rejects_only_that_envelope(arena: Arena, at: int, to: bytes) -> None:
    bad = spoilt(arena.payment(), at, to)
    answer = arena.submit(arena.payment() + bad + arena.payment())
    assert codes(answer) == [Code.OK, Code.MALFORMED, Code.OK]


def test_oversized_message_is_rejected(arena: Arena) -> None:
    assert set(codes(arena.submit(bytes(MIB + 1)))) == {Code.TOO_LARGE}
    assert set(codes(arena.submit(bytes(MIB + 2_000)))) == {Code.TOO_LARGE}
    for size in (MIB + 5_000, 32 * MIB):
        with pytest.raises(grpc.RpcError) as refused:
            arena.submit(bytes(size))
        assert status_of(refused.value) == grpc.StatusCode.RESOURCE_EXHAUSTED


def test_empty_or_random_message_is_malformed(arena: Arena) -> None:
    for message in (b"", b"\0", os.urandom(1_000), bytes(MIB), os.urandom(MIB)):
        assert codes(arena.submit(message)) == [Code.MALFORMED]


@pytest.mark.parametrize("at", [0, 1_500, FULL - 1])
def test_only_bad_signature_is_rejected_in_full_message(arena: Arena, at: int) -> None:
    envelopes = [arena.payment() for _ in range(FULL)]
    envelopes[at] = flipped(envelopes[at], S_BYTE)
    sent_after = arena.witness.newest
    started_s = time.monotonic()
    answer = arena.submit(b"".join(envelopes))
    print(
        f"\n2,730 envelopes with a bad one at {at}: {1e3 * (time.monotonic() - started_s):.0f} ms"
    )
    expected = [Code.OK] * FULL
    expected[at] = Code.BAD_SIGNATURE
    assert codes(answer) == expected
    if at:
        arena.tell(envelopes[0], answer, sent_after)


def test_alternating_bad_signatures_are_rejected_individually(
    arena: Arena, forger: grpc.Channel
) -> None:
    envelopes = [arena.payment() for _ in range(400)]
    bad = [flipped(each, S_BYTE) if n % 2 else each for n, each in enumerate(envelopes)]
    submit = submitter(forger)
    # On a new connection only a sample is verified first, and all of it could be invalid.
    assert codes(submit(arena.payment())) == [Code.OK]
    assert codes(submit(b"".join(bad))) == [Code.OK, Code.BAD_SIGNATURE] * 200


def test_record_changed_after_signing_returns_bad_root(arena: Arena) -> None:
    assert codes(arena.submit(flipped(arena.payment(), 300))) == [Code.BAD_ROOT]


def test_reused_id_with_different_content_conflicts(arena: Arena) -> None:
    envelope_id = fresh_id()
    first, second = (arena.payment(envelope_id=envelope_id) for _ in range(2))
    sent_after = arena.witness.newest
    answer = arena.submit(first)
    assert codes(answer) == [Code.OK]
    arena.tell(first, answer, sent_after)
    assert codes(arena.submit(second)) == [Code.ID_CONFLICT]
    again = arena.submit(first)
    assert codes(again) == [Code.DUPLICATE]
    arena.tell(first, again, sent_after)
    # In one message, the second is also sequenced and gets ID_CONFLICT.
    envelope_id = fresh_id()
    both = b"".join(arena.payment(envelope_id=envelope_id) for _ in range(2))
    assert codes(arena.submit(both)) == [Code.OK, Code.ID_CONFLICT]


def test_resent_full_message_returns_original_outcomes(arena: Arena) -> None:
    message = b"".join(arena.payment() for _ in range(FULL))
    first = arena.submit(message)
    assert codes(first) == [Code.OK] * FULL
    started_s = time.monotonic()
    again = arena.submit(message)
    print(f"\n2,730 envelopes again: {1e3 * (time.monotonic() - started_s):.0f} ms")
    assert codes(again) == [Code.DUPLICATE] * FULL
    for row in range(0, len(first.outcomes), 32):
        assert first.outcomes[row + 4 : row + 32] == again.outcomes[row + 4 : row + 32]


def test_envelope_for_another_ledger_is_rejected(arena: Arena) -> None:
    payer = arena.traffic.parties[0]
    foreign = sign_envelope(LedgerId(os.urandom(32)), payer.key, fresh_id(), _tick())
    answer = arena.submit(arena.payment() + foreign + arena.payment())
    assert codes(answer) == [Code.OK, Code.WRONG_LEDGER, Code.OK]


def test_invalid_envelope_timestamps_are_rejected(arena: Arena) -> None:
    payer, ledger_id = arena.traffic.parties[0], arena.traffic.ledger_id
    now_ns = time.time_ns()

    def made(id_ns: int, until_ns: int) -> bytes:
        envelope_id = new_envelope_id(id_ns // 1_000_000, os.urandom(10))
        return seal(payer.key, ledger_id, envelope_id, TimestampNs(until_ns), _tick())

    minute = 60_000_000_000
    expired = made(now_ns - 2 * minute, now_ns - minute)
    early = made(now_ns + minute, now_ns + 2 * minute)
    long = made(now_ns, now_ns + 60 * minute)
    backwards = made(now_ns, now_ns - minute)
    answer = arena.submit(expired + early + long + backwards + arena.payment())
    assert codes(answer) == [
        Code.TOO_LATE,
        Code.ID_IN_FUTURE,
        Code.BAD_ID_TIME,
        Code.BAD_ID_TIME,
        Code.OK,
    ]


def test_unregistered_signer_is_rejected(arena: Arena) -> None:
    stranger = SigningKey(os.urandom(32))
    unknown = sign_envelope(arena.traffic.ledger_id, stranger, fresh_id(), _tick())
    answer = arena.submit(arena.payment() + unknown)
    assert codes(answer) == [Code.OK, Code.UNKNOWN_SIGNER]


def test_thousands_of_expired_envelopes_are_looked_up_within_bounds(
    arena: Arena, forger: grpc.Channel
) -> None:
    """Only the key's holder can trigger index lookups, and their time is bounded."""
    forged = forged_message(arena.payment(), FULL, age_s=120)
    started_s = time.monotonic()
    told = Counter(codes(submitter(forger)(forged, timeout=ANSWER_TIMEOUT_S)))
    print(f"\n2,730 forged expired ones: {1e3 * (time.monotonic() - started_s):.0f} ms, {told}")
    assert set(told) <= {Code.BAD_SIGNATURE, Code.OVERLOADED}
    assert told[Code.BAD_SIGNATURE] > 0


def test_forged_signature_flood_does_not_block_victim_key(
    arena: Arena, forger: grpc.Channel
) -> None:
    """Nothing is sequenced, few signatures are verified, and the connection is blocked."""
    victim = arena.payment()
    forged = forged_message(victim, FULL)
    before = arena.nodes.must_say(arena.leader)
    submit = submitter(forger)
    told = Counter(codes(submit(forged)))
    assert set(told) == {Code.BAD_SIGNATURE, Code.OVERLOADED}
    with pytest.raises(grpc.RpcError) as barred:
        submit(forged)
    assert status_of(barred.value) == grpc.StatusCode.PERMISSION_DENIED
    after = arena.nodes.must_say(arena.leader)
    assert after.next_sequence == before.next_sequence
    assert after.signatures_verified - before.signatures_verified <= 8
    sent_after = arena.witness.newest
    answer = arena.submit(victim)
    assert codes(answer) == [Code.OK]
    arena.tell(victim, answer, sent_after)
