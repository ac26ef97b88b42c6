"""Proofs built from stored tree levels match proofs built from all leaves."""

import hashlib
from typing import Final

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallystick_ledger.errors import FieldError, ProofError
from tallystick_ledger.proofs import merkle, merkle_tiles

pytestmark = pytest.mark.thorough

COUNT: Final = 70_000  # three levels
HASHES: Final = [hashlib.sha256(b"%d" % index).digest() for index in range(COUNT)]


def levels() -> list[list[bytes]]:
    """Computes the roots of all full subtrees of 256^L leaves from the definition."""
    found = [HASHES]
    while len(found[-1]) >= merkle_tiles.LEVEL_WIDTH:
        below = found[-1]
        whole = len(below) - len(below) % merkle_tiles.LEVEL_WIDTH
        starts = range(0, whole, merkle_tiles.LEVEL_WIDTH)
        found.append(
            [merkle.root_of_hashes(below[at : at + merkle_tiles.LEVEL_WIDTH]) for at in starts]
        )
    return found


LEVELS: Final = levels()


def read(level: int, first: int, count: int) -> bytes:
    assert 0 < count < merkle_tiles.LEVEL_WIDTH
    found = LEVELS[level][first : first + count]
    assert len(found) == count
    return b"".join(found)


@pytest.mark.parametrize("size", [1, 2, 3, 7, 255, 256, 257, 600, 65_535, 65_536, 65_537, COUNT])
def test_tile_root_matches_full_tree(size: int) -> None:
    assert merkle_tiles.root(read, size) == merkle.root_of_hashes(HASHES[:size])


def test_empty_tree_has_empty_root_and_no_proofs() -> None:
    assert merkle_tiles.root(read, 0) == merkle.EMPTY_ROOT
    with pytest.raises(FieldError):
        merkle_tiles.inclusion_proof(read, 0, 0)
    with pytest.raises(FieldError):
        merkle_tiles.consistency_proof(read, 0, 5)


@given(st.data())
def test_tile_inclusion_proof_matches_full_tree(data: st.DataObject) -> None:
    size = data.draw(st.integers(1, 1_100))
    index = data.draw(st.integers(0, size - 1))
    proof = merkle_tiles.inclusion_proof(read, index, size)
    assert proof == merkle.inclusion_proof(HASHES[:size], index)
    assert len(proof) == merkle.path_length(index, size)


@given(st.data())
def test_tile_consistency_proof_matches_full_tree(data: st.DataObject) -> None:
    size = data.draw(st.integers(1, 1_100))
    old = data.draw(st.integers(1, size))
    assert merkle_tiles.consistency_proof(read, old, size) == merkle.consistency_proof(
        HASHES[:size], old
    )


@given(st.integers(0, COUNT - 1), st.integers(1, COUNT))
def test_proofs_over_all_levels_verify(index: int, size: int) -> None:
    root, old_root = merkle_tiles.root(read, COUNT), merkle_tiles.root(read, size)
    proof = merkle_tiles.inclusion_proof(read, index, COUNT)
    merkle.verify_inclusion(HASHES[index], index, COUNT, proof, root)
    merkle.verify_consistency(
        size, old_root, COUNT, root, merkle_tiles.consistency_proof(read, size, COUNT)
    )


def test_out_of_range_leaf_has_no_path() -> None:
    for index, size in ((0, 0), (1, 1), (-1, 3)):
        with pytest.raises(ProofError):
            merkle.path_length(index, size)
