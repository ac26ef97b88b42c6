"""Admission through the kernel: client envelopes are screened against state and verified."""

import struct
from typing import Final

import pytest
from tallystick_core import Admission, Kernel, WriteUsage, bytes_by_signer
from tests.core import ledger_world as world

from tallystick_ledger import ids
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import seal
from tallystick_ledger.records import DisputeAnswer, Key, KeyOperation, Scope, WindowClose
from tallystick_ledger.signing.keys import SigningKey, prove_possession
from tallystick_ledger.state_rows import Table

OK: Final = Code.OK


def kernel() -> Kernel:
    return Kernel(world.GENESIS.encode())


def codes(admission: Admission, m: int) -> list[Code]:
    return [Code(code) for (code,) in struct.iter_unpack("<H", admission.codes(m))]


def admit(*messages: bytes, now_ns: int = world.NOW_NS, of: Kernel | None = None) -> Admission:
    return (of or kernel()).admit(list(messages), now_ns)


def test_fully_valid_message_is_returned_without_copying() -> None:
    message = world.tick("a") + world.tick("b", 3)
    other = world.registration("c", world.STRANGER)
    admission = admit(message, other)
    assert len(admission) == 2
    assert admission.envelope_counts() == [2, 1]
    assert admission.verify(world.SEED, 2) == admission.signatures == 4
    assert codes(admission, 0) == [OK, OK]
    assert admission.body(0) is message
    assert admission.body(1) is other
    assert struct.unpack("<2I", admission.record_counts(0)) == (1, 3)
    assert (admission.ok_count(0), admission.ok_records(0), admission.records(0)) == (2, 4, 4)
    assert admission.min_valid_until_ns(0) == world.NOW_NS + 60 * world.SECOND_NS
    assert admission.detail(0, 0) == ""


def test_admission_reports_extra_work_per_message() -> None:
    close = WindowClose(ids.UnitId(bytes(16)), 1).encode(b"n" * 16)
    answer = DisputeAnswer(ids.SequenceNumber(1), ids.Amount(0)).encode(b"n" * 16)
    until = ids.TimestampNs(world.NOW_NS + 60 * world.SECOND_NS)
    sealed = (world.NODE, world.LEDGER_ID, world.envelope_id("a"), until)
    admission = admit(world.tick("b"), seal(*sealed, answer + close + answer))
    admission.verify(world.SEED)
    assert [admission.ok_extra_work(m) for m in range(2)] == [0, 1 + 16 + 1]


def test_invalid_envelopes_are_removed_from_message() -> None:
    good = [world.tick(label) for label in "abc"]
    spoilt = bytearray(good[1])
    spoilt[210] ^= 1
    admission = admit(good[0] + bytes(spoilt) + good[2])
    assert codes(admission, 0) == [OK, OK, OK], "signatures are not looked at yet"
    admission.verify(world.SEED)
    assert codes(admission, 0) == [OK, Code.BAD_SIGNATURE, OK]
    assert admission.body(0) == good[0] + good[2]
    assert (admission.ok_count(0), admission.ok_records(0), admission.records(0)) == (2, 2, 3)
    assert "signature" in admission.detail(0, 1)


def test_one_invalid_envelope_is_detected_at_any_position() -> None:
    envelopes = [world.tick(f"{n}") for n in range(40)]
    for bad in (0, 1, 20, 38, 39):
        spoilt = [bytearray(data) for data in envelopes]
        spoilt[bad][200] ^= 0x40
        admission = admit(b"".join(spoilt))
        assert admission.verify(world.SEED) == 40
        assert [at for at, code in enumerate(codes(admission, 0)) if code != OK] == [bad]


def test_key_registration_requires_proof_of_possession() -> None:
    admission = admit(
        world.registration("a", world.STRANGER, spoil=50),
        world.registration("b", world.STRANGER),
    )
    admission.verify(world.SEED)
    assert codes(admission, 0) == [Code.BAD_POSSESSION]
    assert codes(admission, 1) == [OK]
    assert admission.body(0) == b""
    assert admission.min_valid_until_ns(0) == 0


def test_reused_envelope_id_is_duplicate_or_conflict_at_any_time() -> None:
    state = kernel()
    first, second = world.tick("a", 2), world.tick("b")
    state.apply(world.build(first, second))
    conflict = world.tick("b", 5)
    message = first + conflict + second
    for now_ns in (world.NOW_NS, world.NOW_NS + 300 * world.SECOND_NS):
        admission = admit(message, now_ns=now_ns, of=state)
        assert admission.verify(world.SEED) == 0
        assert codes(admission, 0) == [Code.DUPLICATE, Code.ID_CONFLICT, Code.DUPLICATE]
        assert struct.unpack("<3Q", admission.original(0)) == (1, 3, 3)


def test_signers_become_known_when_their_registration_is_applied() -> None:
    state = kernel()
    message = world.tick("mine", signer=world.STRANGER)
    assert codes(admit(message, of=state), 0) == [Code.UNKNOWN_SIGNER]
    state.apply(world.build(world.registration("a", world.STRANGER)))
    assert codes(admit(message, of=state), 0) == [OK]


@pytest.mark.parametrize(
    ("message", "code"),
    [
        (b"", Code.MALFORMED),
        (bytes((1 << 20) + 1), Code.TOO_LARGE),
        (world.tick("a")[:-1], Code.MALFORMED),
        (world.tick("a", made_ns=world.NOW_NS + 5_001_000_000), Code.ID_IN_FUTURE),
        (world.tick("a", valid_until_ns=world.NOW_NS - 1), Code.BAD_ID_TIME),
        (
            world.tick("a", made_ns=world.NOW_NS - 10**9, valid_until_ns=world.NOW_NS - 1),
            Code.TOO_LATE,
        ),
    ],
)
def test_prechecks_reject_without_verifying_signatures(message: bytes, code: Code) -> None:
    admission = admit(message)
    assert codes(admission, 0) == [code]
    assert admission.detail(0, 0) != ""
    assert admission.verify(world.SEED) == 0
    assert admission.body(0) == b""


def test_framing_error_keeps_preceding_envelopes() -> None:
    first = world.tick("a")
    admission = admit(first + b"junk" + world.tick("b"))
    admission.verify(world.SEED)
    assert codes(admission, 0) == [OK, Code.MALFORMED]
    assert struct.unpack("<2I", admission.record_counts(0)) == (1, 0)
    assert admission.body(0) == first


def test_resent_header_with_wrong_records_is_rejected_as_bad_root() -> None:
    """Every receipt contains the header."""
    state = kernel()
    envelope = world.tick("a", 2)
    state.apply(world.build(envelope))
    garbage = envelope[:192] + bytes(64) + b"\x01" * (len(envelope) - 256)
    assert codes(admit(garbage + envelope, of=state), 0) == [Code.BAD_ROOT, Code.DUPLICATE]


def key_record(operation: KeyOperation, key: SigningKey, until_ns: int = 0) -> bytes:
    """Builds the operator's record that adds or revokes an AUDIT key of its own principal."""
    principal = ids.operator_principal(world.LEDGER_ID, 0)
    adds = operation is KeyOperation.ADD
    record = Key(
        operation=operation,
        scope=Scope.AUDIT if adds else None,
        key=key.public_key,
        principal=principal,
        until_ns=ids.TimestampNs(until_ns),
        possession=prove_possession(key, world.LEDGER_ID, principal) if adds else bytes(64),
    )
    return record.encode(b"")


def by_operator(label: str, record: bytes) -> bytes:
    until = ids.TimestampNs(world.NOW_NS + 60 * world.SECOND_NS)
    return seal(world.OPERATOR, world.LEDGER_ID, world.envelope_id(label), until, record)


@pytest.mark.parametrize("ends", ["revoked", "over"])
def test_inactive_key_is_rejected_at_admission(ends: str) -> None:
    state, key = kernel(), world.STRANGER
    until_ns = world.NOW_NS + 5 * world.SECOND_NS if ends == "over" else 0
    state.apply(world.build(by_operator("add", key_record(KeyOperation.ADD, key, until_ns))))
    ordered, fresh = world.tick("old", signer=key), world.tick("new", 3, signer=key)
    state.apply(world.build(ordered, timestamp_ns=world.NOW_NS + 9, first_sequence=2))
    late_ns = world.NOW_NS + 6 * world.SECOND_NS
    before = admit(ordered + fresh, now_ns=late_ns, of=state)
    assert codes(before, 0) == [Code.DUPLICATE, OK], "log time decides, not this node's clock"
    last = world.tick("any")
    if ends == "revoked":
        last = by_operator("revoke", key_record(KeyOperation.REVOKE, key))
    state.apply(world.build(last, timestamp_ns=late_ns, first_sequence=3))
    admission = admit(ordered + fresh, now_ns=late_ns, of=state)
    code = Code.KEY_REVOKED if ends == "revoked" else Code.KEY_EXPIRED
    assert codes(admission, 0) == [Code.DUPLICATE, code]
    assert admission.refused_results(0, 1) == (code.to_bytes(2, "little") + bytes(14)) * 3
    assert admission.payers(0) == []


def test_message_bytes_are_charged_to_their_signers() -> None:
    state = kernel()
    late = world.tick("late", made_ns=world.NOW_NS - 10**9, valid_until_ns=world.NOW_NS - 1)
    mine, others = world.registration("a", world.STRANGER), world.tick("b", 9)
    admission = admit(late + mine + others, of=state)
    operator = ids.operator_principal(world.LEDGER_ID, 0)
    node = ids.node_principal(world.LEDGER_ID, 1)
    assert admission.payers(0) == [(node, len(others)), (operator, len(mine))]
    assert admission.main_payer(0) == node
    admission.turn_away(0, node)
    assert admission.main_payer(0) == operator
    assert codes(admission, 0) == [Code.TOO_LATE, OK, Code.OVERLOADED]
    assert admission.payers(0) == [(operator, len(mine))]
    with_key = len(mine) + 256 * 1024  # a new key is expensive to check
    shares = {world.NODE.public_key: len(others), world.OPERATOR.public_key: with_key}
    assert dict(bytes_by_signer(world.build(mine, others))) == shares


def test_write_usage_drains_and_names_only_payers_over_the_quota() -> None:
    state, usage = kernel(), WriteUsage(86_400, 10)  # drains a byte a second
    mine, others = world.registration("a", world.STRANGER), world.tick("b")
    operator = ids.operator_principal(world.LEDGER_ID, 0)
    usage.charge(state, world.build(mine, others), 0)
    used = len(mine) + 256 * 1024
    levels = [usage.used_bytes(operator, at_s * 10**9) for at_s in (0, 100, 10**6)]
    assert levels == [used, used - 100, 0]
    admission, fits_s = admit(mine + others, of=state), used + len(mine) - 86_400
    assert usage.payers_over_quota(admission, 0, fits_s * 10**9 - 1) == [(operator, len(mine))]
    assert usage.payers_over_quota(admission, 0, fits_s * 10**9) == []


def test_a_small_writer_does_not_evict_the_usage_of_a_large_writer() -> None:
    state, usage = kernel(), WriteUsage(86_400, 1)
    usage.charge(state, world.build(world.registration("a", world.STRANGER)), 0)
    usage.charge(state, world.build(world.tick("b")), 1)
    assert usage.used_bytes(ids.operator_principal(world.LEDGER_ID, 0), 1) > 0
    assert usage.used_bytes(ids.node_principal(world.LEDGER_ID, 1), 1) == 0


def test_principal_over_live_id_limit_is_overloaded() -> None:
    state = kernel()
    ordered = [world.tick(f"old {n}") for n in range(world.CAP_LIVE_IDS - 2)]
    state.apply(world.build(*ordered))
    admission = admit(b"".join(world.tick(f"new {n}") for n in range(4)), of=state)
    assert codes(admission, 0) == [OK, OK, Code.OVERLOADED, Code.OVERLOADED]


def test_live_id_capacity_is_reserved_for_keys_that_can_revoke() -> None:
    state, other = kernel(), world.STRANGER
    operator = ids.operator_principal(world.LEDGER_ID, 0)
    proof = prove_possession(other, world.LEDGER_ID, operator)
    added = Key(KeyOperation.ADD, other.public_key, operator, Scope.AUDIT, proof).encode()
    until = ids.TimestampNs(world.NOW_NS + world.SECOND_NS)
    made = world.envelope_id("add")
    state.apply(world.build(seal(world.OPERATOR, world.LEDGER_ID, made, until, added)))
    flood = b"".join(world.tick(f"{n}", signer=other) for n in range(world.CAP_LIVE_IDS))
    admission = admit(flood + world.tick("revoke", signer=world.OPERATOR), of=state)
    kept = world.CAP_LIVE_IDS // 16
    refused = codes(admission, 0).count(Code.OVERLOADED)
    assert (refused, codes(admission, 0)[-1]) == (kept + 1, OK)


def test_admitted_envelopes_apply_successfully() -> None:
    state = kernel()
    keys = [SigningKey(world.digest(f"key {n}")) for n in range(20)]
    message = b"".join(world.registration(f"{n}", key) for n, key in enumerate(keys))
    admission = admit(message, of=state)
    assert admission.verify(world.SEED, 2) == 40
    applied = state.apply(world.build(admission.body(0)))
    assert applied.plain
    assert all(state.row(Table.KEY, key.public_key) is not None for key in keys)


def test_invalid_index_or_seed_length_raises() -> None:
    admission = admit(world.tick("a"))
    for read in (admission.codes, admission.body, admission.ok_count, admission.original):
        with pytest.raises(IndexError):
            read(1)
    with pytest.raises(IndexError):
        admission.detail(0, 1)
    with pytest.raises(ValueError, match="seed must be 32 bytes"):
        admission.verify(b"short")
