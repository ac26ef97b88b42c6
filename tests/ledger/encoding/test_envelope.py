"""Envelopes and blocks: sealing, views and boundaries. The vectors cover invalid ones."""

from dataclasses import FrozenInstanceError
from typing import Final

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallystick_ledger import limits, records
from tallystick_ledger.encoding import block, envelope, validation
from tallystick_ledger.errors import FieldError, MalformedError, RefusedError
from tallystick_ledger.ids import (
    AccountId,
    EnvelopeId,
    LedgerId,
    SequenceNumber,
    TimestampNs,
    new_envelope_id,
)
from tallystick_ledger.proofs import merkle
from tallystick_ledger.signing.keys import SigningKey, is_valid_signature

KEY: Final = SigningKey(b"k" * 32)
LEDGER: Final = LedgerId(b"l" * 32)
ID: Final = new_envelope_id(1_000, b"r" * 10)
UNTIL: Final = TimestampNs(2_000_000_000)
LIFETIME_NS: Final = 600_000_000_000
TRANSFER: Final = records.Transfer(AccountId(b"a" * 16), AccountId(b"b" * 16), 5).encode(b"n" * 16)
NAME: Final = records.Name(records.NameKind.LABEL, "x" * 200).encode(b"m" * 48)


def sealed(content: bytes = TRANSFER, *, atomic: bool = False) -> bytes:
    return envelope.seal(KEY, LEDGER, ID, UNTIL, content, atomic=atomic)


@pytest.mark.parametrize("atomic", [False, True])
def test_sealed_envelope_round_trips(atomic: bool) -> None:
    data = sealed(TRANSFER + NAME, atomic=atomic)
    parsed = validation.check_envelope(data, ledger_id=LEDGER, max_lifetime_ns=LIFETIME_NS)
    assert parsed.header == envelope.Header(
        LEDGER, KEY.public_key, ID, UNTIL, 4, merkle.root_of(TRANSFER + NAME, 128), atomic=atomic
    )
    assert bytes(parsed.data) == data
    assert bytes(parsed.records) == TRANSFER + NAME
    assert parsed.header.encode() == parsed.header_bytes == data[:192]
    assert is_valid_signature(KEY.public_key, parsed.signed_bytes, parsed.signature)


def test_head_records_include_their_continuations() -> None:
    parsed = envelope.Envelope.parse(sealed(TRANSFER + NAME + TRANSFER))
    heads = [(head.index, head.kind, bytes(head.data)) for head in parsed.heads()]
    transfer = records.Kind.TRANSFER
    assert heads == [(0, transfer, TRANSFER), (1, records.Kind.NAME, NAME), (4, transfer, TRANSFER)]
    assert bytes(parsed.record(4)) == TRANSFER
    with pytest.raises(FieldError):
        parsed.record(5)


def test_header_digest_is_independent_of_signature() -> None:
    one = envelope.Envelope.parse(sealed())
    other = envelope.Envelope.parse(sealed()[:192] + b"\x07" * 64 + TRANSFER)
    assert one.header_digest == other.header_digest
    assert one.header_digest != envelope.Envelope.parse(sealed(atomic=True)).header_digest


def test_views_are_frozen() -> None:
    parsed = envelope.Envelope.parse(sealed())
    with pytest.raises(FrozenInstanceError):
        parsed.signature = parsed.signature  # type: ignore[misc]
    with pytest.raises(TypeError):
        parsed.data[0] = 1


@given(st.lists(st.integers(1, 3), max_size=5))
def test_concatenated_envelopes_are_split(counts: list[int]) -> None:
    parts = [sealed(TRANSFER * count) for count in counts]
    found = envelope.split_envelopes(b"".join(parts))
    assert [bytes(part.data) for part in found] == parts


@given(st.integers(1, 2 * 384 - 1))
def test_truncated_message_is_rejected(length: int) -> None:
    message = sealed() * 2
    if length == len(message) // 2:
        return
    with pytest.raises(MalformedError):
        envelope.split_envelopes(message[:length])


@given(st.binary(max_size=600))
def test_random_bytes_are_rejected(data: bytes) -> None:
    """Arbitrary input is always rejected cleanly."""
    with pytest.raises(RefusedError):
        validation.check_envelope(data, ledger_id=LEDGER, max_lifetime_ns=LIFETIME_NS)
    with pytest.raises(RefusedError):
        validation.check_block(
            data,
            ledger_id=LEDGER,
            max_lifetime_ns=LIFETIME_NS,
            next_sequence=SequenceNumber(1),
            min_timestamp_ns=TimestampNs(0),
        )


@given(st.integers(0, 384 + 3 * 128 - 1), st.integers(1, 255))
def test_changing_any_envelope_byte_is_rejected(place: int, difference: int) -> None:
    """Changing any byte of an envelope causes a rejection."""
    data = bytearray(sealed(TRANSFER + NAME))
    data[place] ^= difference
    with pytest.raises(RefusedError):
        validation.check_envelope(bytes(data), ledger_id=LEDGER, max_lifetime_ns=LIFETIME_NS)


@pytest.mark.parametrize("content", [b"", TRANSFER[:-1], TRANSFER * 8191])
def test_seal_rejects_invalid_input(content: bytes) -> None:
    with pytest.raises(FieldError):
        sealed(content)


@pytest.mark.parametrize(
    ("ledger_id", "envelope_id", "until"),
    [
        (b"l" * 31, ID, UNTIL),
        (LEDGER, b"i" * 15, UNTIL),
        (LEDGER, ID, -1),
        (LEDGER, ID, 2**64),
    ],
)
def test_header_rejects_invalid_fields(
    ledger_id: LedgerId, envelope_id: EnvelopeId, until: int
) -> None:
    with pytest.raises(FieldError):
        envelope.seal(KEY, ledger_id, envelope_id, TimestampNs(until), TRANSFER)


@pytest.mark.parametrize(
    ("time_ms", "random"), [(-1, b"r" * 10), (2**48, b"r" * 10), (5, b"r" * 9)]
)
def test_envelope_id_rejects_invalid_fields(time_ms: int, random: bytes) -> None:
    with pytest.raises(FieldError):
        new_envelope_id(time_ms, random)


def test_block_round_trips() -> None:
    parts = [sealed(), sealed(NAME)]
    data = block.build(parts, TimestampNs(1_000_000_000), SequenceNumber(10))
    checked = validation.check_block(
        data,
        ledger_id=LEDGER,
        max_lifetime_ns=LIFETIME_NS,
        next_sequence=SequenceNumber(10),
        min_timestamp_ns=TimestampNs(1_000_000_000),
    )
    assert [bytes(part.data) for part in checked.envelopes] == parts
    assert (checked.header.envelope_count, checked.header.record_count) == (2, 4)
    assert checked.header.next_sequence == 14
    assert checked.header.min_next_timestamp_ns == 1_000_000_004
    assert checked.header.encode() == data[:64]


def test_a_block_is_at_most_one_mebibyte() -> None:
    largest = sealed(TRANSFER * limits.MAX_RECORDS)
    whole = block.build([largest], TimestampNs(0), SequenceNumber(1))
    assert len(whole) == limits.BLOCK_HEADER_BYTES + limits.MAX_BLOCK_BODY_BYTES
    with pytest.raises(FieldError):
        block.build([largest, sealed()], TimestampNs(0), SequenceNumber(1))


def test_empty_or_garbage_block_is_rejected() -> None:
    with pytest.raises(FieldError):
        block.build([], TimestampNs(0), SequenceNumber(1))
    with pytest.raises(MalformedError):
        block.build([b"noise"], TimestampNs(0), SequenceNumber(1))


@pytest.mark.parametrize("threads", [0, 1, 3])
@pytest.mark.parametrize("is_native", [True, False])
def test_seal_all_matches_individual_sealing(monkeypatch, threads: int, is_native: bool) -> None:
    if not is_native:
        monkeypatch.setattr(SigningKey, "sealer", None)
    others = [new_envelope_id(1_000, bytes([number]) * 10) for number in range(20)]
    wanted = [
        (KEY, LEDGER, each, UNTIL, TRANSFER * (1 + n), n % 2 == 0) for n, each in enumerate(others)
    ]
    assert envelope.seal_all(wanted, threads) == [
        envelope.seal(*rest, atomic=atomic) for *rest, atomic in wanted
    ]
    assert envelope.seal_all([], threads) == []
    for bad in (b"", TRANSFER[1:]):
        with pytest.raises(FieldError):
            envelope.seal_all([*wanted, (KEY, LEDGER, ID, UNTIL, bad, False)], threads)
