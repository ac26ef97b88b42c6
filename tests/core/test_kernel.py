"""The kernel's Python interface: output layouts, errors, snapshots and threads.

The rules themselves are tested against the specification in tests/differential, and without Python
in core/tests/kernel.
"""

import threading
from struct import Struct
from typing import Final

import pytest
from tallystick_core import (
    BlockError,
    CheckpointError,
    GenesisError,
    Kernel,
    checkpoint_info,
)
from tests.core import ledger_world as world

from tallystick_ledger import ids
from tallystick_ledger.codes import Code
from tallystick_ledger.proofs import merkle
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.spec import State, apply_block, digest
from tallystick_ledger.state_rows import Table

GENESIS: Final = world.GENESIS.encode()
ENVELOPE_ENTRY: Final = Struct("<QIHHQQ16s")
OUTCOME: Final = Struct("<HHIQQQ")
MEMBER: Final = SigningKey(world.digest("member"))
NODE_PRINCIPAL: Final = ids.node_principal(world.LEDGER_ID, 1)
OPERATOR_PRINCIPAL: Final = ids.operator_principal(world.LEDGER_ID, 0)


def mixed_block() -> bytes:
    """Builds a block: two executed envelopes (one denied by scope), an unknown signer, a
    duplicate.
    """
    ticks = world.tick("a", 2)
    return world.build(
        ticks,
        world.registration("member", MEMBER),
        world.tick("b", signer=world.STRANGER),
        world.tick("c", signer=world.OPERATOR),
        ticks,
    )


@pytest.fixture
def kernel() -> Kernel:
    return Kernel(GENESIS)


def test_a_new_kernel_has_the_state_of_the_genesis(kernel: Kernel) -> None:
    status = kernel.status()
    assert (status.next_sequence, status.min_next_timestamp_ns, status.tree_size) == (1, 0, 0)
    assert (status.principals, status.keys, status.accounts, status.live_ids) == (2, 2, 0, 0)
    assert status.tree_root == merkle.tree_root([])
    assert status.next_expiry_ns == 0
    assert kernel.ledger_id == world.LEDGER_ID
    assert kernel.state_digest() == digest(State.from_genesis(world.GENESIS))
    assert kernel.verify_invariants() == []


def test_apply_output_has_documented_layout(kernel: Kernel) -> None:
    block = mixed_block()
    applied = kernel.apply(block)
    entries = list(ENVELOPE_ENTRY.iter_unpack(applied.envelopes))
    codes = [Code.OK, Code.OK, Code.UNKNOWN_KEY, Code.OK, Code.DUPLICATE]
    principals = [NODE_PRINCIPAL, OPERATOR_PRINCIPAL, bytes(16), OPERATOR_PRINCIPAL, NODE_PRINCIPAL]
    offsets = [64, 64 + 512, 64 + 512 + 384, 64 + 512 + 768, 64 + 512 + 1152]
    assert entries == [
        (first, count, code, 0, original, offset, principal)
        for first, count, code, original, offset, principal in zip(
            [1, 3, 4, 5, 6],
            [2, 1, 1, 1, 2],
            codes,
            [0, 0, 0, 0, 1],
            offsets,
            principals,
            strict=True,
        )
    ]
    assert list(OUTCOME.iter_unpack(applied.outcomes)) == [
        (code, 0, count, first, world.NOW_NS + first - 1, 0)
        for first, count, code, *_ in [(e[0], e[1], e[2]) for e in entries]
    ]
    assert applied.effect_counts == bytes(20)
    assert applied.effects == b""
    assert not applied.plain
    assert (applied.envelope_count, applied.record_count) == (5, 7)
    assert (applied.first_sequence, applied.timestamp_ns) == (1, world.NOW_NS)


def test_results_agree_with_the_specification(kernel: Kernel) -> None:
    block = mixed_block()
    state = State.from_genesis(world.GENESIS)
    expected = apply_block(state, block)
    applied = kernel.apply(block)
    assert applied.results == expected.results
    assert applied.leaf_hashes == b"".join(expected.leaf_hashes)
    assert kernel.state_digest() == digest(state)
    sparse = applied.sparse_results
    rebuilt = bytearray(len(applied.results))
    for at in range(0, len(sparse), 20):
        index = int.from_bytes(sparse[at : at + 4], "little")
        rebuilt[16 * index : 16 * index + 16] = sparse[at + 4 : at + 20]
    assert bytes(rebuilt) == applied.results
    assert len(sparse) == 20 * 4  # the unknown signer, the operator's tick, two duplicates


def test_consumed_ids_ascend_and_are_big_endian(kernel: Kernel) -> None:
    applied = kernel.apply(mixed_block())
    entries = [applied.ids[at : at + 40] for at in range(0, len(applied.ids), 40)]
    assert entries == sorted(entries)
    expected = {
        (world.envelope_id("a")[::-1] + NODE_PRINCIPAL, 1),
        (world.envelope_id("member")[::-1] + OPERATOR_PRINCIPAL, 3),
        (world.envelope_id("c")[::-1] + OPERATOR_PRINCIPAL, 5),
    }
    assert {(entry[:32], int.from_bytes(entry[32:], "big")) for entry in entries} == expected


def test_block_of_simple_successes_has_no_sparse_results(kernel: Kernel) -> None:
    applied = kernel.apply(world.build(world.tick("a", 3), world.tick("b")))
    assert applied.plain
    assert applied.results == bytes(64)
    assert applied.sparse_results == b""


def test_rows_are_read_by_id(kernel: Kernel) -> None:
    kernel.apply(mixed_block())
    member = ids.object_id(world.LEDGER_ID, OPERATOR_PRINCIPAL, world.envelope_id("member"), 0)
    row = kernel.row(Table.PRINCIPAL, member)
    assert row is not None
    assert row[:16] == member
    key = kernel.row(Table.KEY, MEMBER.public_key)
    assert key is not None
    assert key[32:48] == member
    live = kernel.live_id(NODE_PRINCIPAL, world.envelope_id("a"))
    assert live is not None
    assert int.from_bytes(live[:8], "little") == 1
    assert kernel.live_id(NODE_PRINCIPAL, world.envelope_id("b")) is None
    assert kernel.rows(Table.ACCOUNT, bytes(32)) == bytes(2 * 136)
    assert (kernel.row(Table.UNIT, member), kernel.row(Table.NAME, member)) == (None, None)
    with pytest.raises(ValueError, match="16 bytes each"):
        kernel.rows(Table.ACCOUNT, b"odd")
    with pytest.raises(ValueError, match="32 bytes each"):
        kernel.row(Table.KEY, b"short")
    for table in (0, Table.LEDGER, 99):
        with pytest.raises(ValueError, match="does not support lookup by key"):
            kernel.rows(table, b"")


def test_admission_sees_applied_keys_and_envelope_ids(kernel: Kernel) -> None:
    ticks, member = world.tick("a"), world.tick("m", signer=MEMBER)
    messages = [ticks, member]
    before = kernel.admit(messages, world.NOW_NS)
    assert [before.codes(m) for m in (0, 1)] == [_code(Code.OK), _code(Code.UNKNOWN_SIGNER)]
    kernel.apply(world.build(ticks, world.registration("member", MEMBER)))
    after = kernel.admit([*messages, world.tick("a", 2)], world.NOW_NS)
    codes = [after.codes(m) for m in range(3)]
    assert codes == [_code(Code.DUPLICATE), _code(Code.OK), _code(Code.ID_CONFLICT)]
    assert after.original(0) == (1).to_bytes(8, "little")


def _code(code: Code) -> bytes:
    return code.to_bytes(2, "little")


def test_kernel_restores_from_snapshot(kernel: Kernel) -> None:
    kernel.apply(mixed_block())
    checkpoint = kernel.checkpoint(applied_index=41)
    info = checkpoint_info(checkpoint)
    assert (info.applied_index, info.ledger_id) == (41, world.LEDGER_ID)
    status = kernel.status()
    assert (info.next_sequence, info.min_next_timestamp_ns, info.tree_size) == (
        status.next_sequence,
        status.min_next_timestamp_ns,
        status.tree_size,
    )
    restored = Kernel.restore(GENESIS, checkpoint)
    following = world.build(
        world.tick("d"), timestamp_ns=status.min_next_timestamp_ns, first_sequence=8
    )
    assert restored.apply(following).leaf_hashes == kernel.apply(following).leaf_hashes
    assert restored.state_digest() == kernel.state_digest()
    assert restored.status().tree_root == kernel.status().tree_root


def test_snapshot_is_unaffected_by_later_blocks(kernel: Kernel) -> None:
    kernel.apply(mixed_block())
    digest, checkpoint, status = kernel.state_digest(), kernel.checkpoint(7), kernel.status()
    hashed, written = kernel.snapshot(), kernel.snapshot()
    kernel.apply(
        world.build(world.tick("d"), timestamp_ns=status.min_next_timestamp_ns, first_sequence=8)
    )
    assert kernel.state_digest() != digest
    assert hashed.state_digest() == digest
    stream, chunks = written.checkpoint(7), []
    assert len(stream) == len(checkpoint)
    stream.write_to(chunks.append, 50)
    assert chunks == [checkpoint[at : at + 50] for at in range(0, len(checkpoint), 50)]
    assert written.status.next_sequence == status.next_sequence
    for snapshot in (hashed, written):
        with pytest.raises(ValueError, match="was already consumed"):
            snapshot.state_digest()


def test_a_failed_write_ends_a_snapshot(kernel: Kernel) -> None:
    chunks = []

    def write(chunk: bytes) -> None:
        chunks.append(chunk)
        if len(chunks) == 2:
            raise OSError("full")

    with pytest.raises(OSError, match="full"):
        kernel.snapshot().checkpoint().write_to(write, 50)
    assert len(chunks) == 2


def test_invalid_kernel_inputs_raise_specific_errors(kernel: Kernel) -> None:
    with pytest.raises(GenesisError, match="length does not match"):
        Kernel(GENESIS[:-1])
    with pytest.raises(BlockError, match="sequence number 2"):
        kernel.apply(world.build(world.tick("a"), first_sequence=2))
    checkpoint = kernel.checkpoint()
    with pytest.raises(CheckpointError, match="SHA-256"):
        Kernel.restore(GENESIS, checkpoint[:-1] + b"\0")
    with pytest.raises(CheckpointError):
        checkpoint_info(b"")
    assert kernel.status().next_sequence == 1


def test_reads_and_admission_run_concurrently_with_apply(kernel: Kernel) -> None:
    blocks = world.CAP_LIVE_IDS - 5
    failures: list[BaseException] = []

    def read() -> None:
        try:
            last = 0
            while last < blocks + 1:
                status = kernel.status()
                assert status.next_sequence >= last
                last = status.next_sequence
                assert kernel.verify_invariants() == []
                admission = kernel.admit([world.tick("reader")], world.NOW_NS)
                assert admission.codes(0) == _code(Code.OK)
        except BaseException as error:  # noqa: BLE001 - reported by the main thread
            failures.append(error)

    readers = [threading.Thread(target=read) for _ in range(3)]
    for reader in readers:
        reader.start()
    for number in range(blocks):
        at = world.NOW_NS + number
        kernel.apply(
            world.build(world.tick(f"n{number}"), timestamp_ns=at, first_sequence=number + 1)
        )
    for reader in readers:
        reader.join()
    assert failures == []
