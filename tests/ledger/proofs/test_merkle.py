"""Merkle trees, frontiers and proofs match the definition, and false proofs fail."""

import hashlib
from typing import Final

import pytest
import tallystick_core
from hypothesis import given
from hypothesis import strategies as st

from tallystick_ledger.errors import FieldError, ProofError
from tallystick_ledger.proofs import merkle

MAX_SIZE: Final = 33


def leaves(count: int) -> list[bytes]:
    return [b"leaf %d" % index for index in range(count)]


def hashes(count: int) -> list[bytes]:
    return [merkle.leaf_hash(leaf) for leaf in leaves(count)]


def by_definition(some: list[bytes]) -> bytes:
    """RFC 6962 section 2.1, word for word."""
    if not some:
        return hashlib.sha256(b"").digest()
    if len(some) == 1:
        return hashlib.sha256(b"\0" + some[0]).digest()
    split = 1
    while split * 2 < len(some):
        split *= 2
    left, right = by_definition(some[:split]), by_definition(some[split:])
    return hashlib.sha256(b"\1" + left + right).digest()


@pytest.mark.parametrize("size", range(MAX_SIZE))
def test_root_matches_reference_definition(size: int) -> None:
    expected = by_definition(leaves(size))
    assert merkle.tree_root(leaves(size)) == expected
    assert merkle.Frontier().extended(hashes(size)).root() == expected


@pytest.mark.parametrize("size", range(MAX_SIZE))
def test_frontier_is_independent_of_batch_boundaries(size: int) -> None:
    whole = merkle.Frontier().extended(hashes(size))
    for cut in range(size + 1):
        step = merkle.Frontier().extended(hashes(size)[:cut])
        assert step.extended(hashes(size)[cut:]) == whole
    assert merkle.Frontier(whole.size, whole.peaks) == whole


@given(st.integers(0, 70), st.sampled_from([1, 16, 128]))
def test_native_and_python_roots_match_for_fixed_size_leaves(count: int, leaf_bytes: int) -> None:
    data = hashlib.shake_128(b"%d" % count).digest(count * leaf_bytes)
    expected = merkle.root_of_in_python(data, leaf_bytes)
    assert merkle.root_of(data, leaf_bytes) == expected
    assert tallystick_core.tree_root(data, leaf_bytes) == expected
    assert expected == by_definition(
        [data[start : start + leaf_bytes] for start in range(0, len(data), leaf_bytes)]
    )


def test_wrong_leaf_length_is_rejected() -> None:
    with pytest.raises(FieldError):
        merkle.root_of(bytes(17), 16)
    with pytest.raises(FieldError):
        merkle.root_of(bytes(16), 0)


def test_frontier_rejects_invalid_peaks() -> None:
    with pytest.raises(FieldError):
        merkle.Frontier(3, (bytes(32),))
    with pytest.raises(FieldError):
        merkle.Frontier(1, (bytes(31),))


@pytest.mark.parametrize("size", range(1, MAX_SIZE))
def test_inclusion_proof_verifies_unless_altered(size: int) -> None:
    some = hashes(size)
    root = merkle.root_of_hashes(some)
    for index in range(size):
        proof = merkle.inclusion_proof(some, index)
        merkle.verify_inclusion(some[index], index, size, proof, root)
        _refuse_inclusion(bytes(32), index, size, proof, root)
        _refuse_inclusion(some[index], index, size, [*proof, bytes(32)], root)
        _refuse_inclusion(some[index], index, size, proof, bytes(32))
        if proof:
            _refuse_inclusion(some[index], index, size, proof[:-1], root)
            _refuse_inclusion(some[index], (index + 1) % size, size, proof, root)


def _refuse_inclusion(value: bytes, index: int, size: int, proof: list[bytes], root: bytes) -> None:
    with pytest.raises(ProofError):
        merkle.verify_inclusion(value, index, size, proof, root)


@pytest.mark.parametrize("size", range(1, MAX_SIZE))
def test_consistency_proof_verifies_unless_altered(size: int) -> None:
    some = hashes(size)
    new_root = merkle.root_of_hashes(some)
    for old_size in range(1, size + 1):
        old_root = merkle.root_of_hashes(some[:old_size])
        proof = merkle.consistency_proof(some, old_size)
        merkle.verify_consistency(old_size, old_root, size, new_root, proof)
        _refuse_consistency(old_size, bytes(32), size, new_root, proof)
        _refuse_consistency(old_size, old_root, size, bytes(32), proof)
        _refuse_consistency(old_size, old_root, size, new_root, [*proof, bytes(32)])
        _refuse_consistency(0, old_root, size, new_root, proof)
        if proof:
            _refuse_consistency(old_size, old_root, size, new_root, proof[:-1])
            _refuse_consistency(old_size, old_root, size, new_root, proof[1:])


def _refuse_consistency(
    old_size: int, old_root: bytes, size: int, new_root: bytes, proof: list[bytes]
) -> None:
    with pytest.raises(ProofError):
        merkle.verify_consistency(old_size, old_root, size, new_root, proof)


@pytest.mark.parametrize("index", [-1, 3])
def test_out_of_range_leaf_index_is_rejected(index: int) -> None:
    with pytest.raises(FieldError):
        merkle.inclusion_proof(hashes(3), index)
    with pytest.raises(ProofError):
        merkle.verify_inclusion(hashes(1)[0], index, 3, [], bytes(32))


@pytest.mark.parametrize("old_size", [0, 4])
def test_out_of_range_old_tree_size_is_rejected(old_size: int) -> None:
    with pytest.raises(FieldError):
        merkle.consistency_proof(hashes(3), old_size)
