"""The native tree against the RFC 6962 reference root, and against the plain Python tree."""

from typing import Final

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tallystick_core import (
    tree_inclusion_paths,
    tree_root,
    tree_subtree_roots,
    tree_verify_inclusion,
)

from tallystick_ledger.proofs import merkle

# The eight leaves of the Certificate Transparency reference tree.
REFERENCE_LEAVES: Final = (
    "",
    "00",
    "10",
    "2021",
    "3031",
    "40414243",
    "5051525354555657",
    "606162636465666768696a6b6c6d6e6f",
)


def test_root_matches_rfc_6962_reference_vector() -> None:
    leaves = [bytes.fromhex(leaf) for leaf in REFERENCE_LEAVES]
    root = merkle.tree_root(leaves).hex()
    assert root == "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328"
    # The native functions take leaves of one length; single leaves cover each length.
    for leaf in leaves[1:]:
        assert tree_root(leaf, len(leaf)) == merkle.leaf_hash(leaf)
    assert tree_root(b"", 16) == merkle.tree_root([])


@given(
    leaf_bytes=st.sampled_from([1, 16, 63, 64, 128, 344]),
    count=st.integers(0, 40),
    fill=st.binary(min_size=1, max_size=32),
    data=st.data(),
)
def test_root_and_paths_agree_with_python(
    leaf_bytes: int, count: int, fill: bytes, data: st.DataObject
) -> None:
    size = leaf_bytes * count
    leaves = (fill * (size // len(fill) + 1))[:size]
    hashes = [merkle.leaf_hash(leaves[at : at + leaf_bytes]) for at in range(0, size, leaf_bytes)]
    root = tree_root(leaves, leaf_bytes)
    assert root == merkle.root_of_in_python(leaves, leaf_bytes)
    if count:
        index = data.draw(st.integers(0, count - 1))
        (path,) = tree_inclusion_paths(leaves, leaf_bytes, [index])
        assert path == b"".join(merkle.inclusion_proof(hashes, index))
        assert tree_verify_inclusion(hashes[index], index, count, path, root)


@pytest.mark.parametrize("threads", [1, 2, 3])
def test_full_envelope_root_is_independent_of_thread_count(threads: int) -> None:
    records = bytes(range(256)) * (8_190 // 2)
    assert tree_root(records, 128, threads) == merkle.root_of_in_python(records, 128)


@pytest.mark.parametrize(("data", "leaf_bytes"), [(b"abc", 2), (b"abc", 0), (b"", 0)])
def test_partial_trailing_leaf_is_rejected(data: bytes, leaf_bytes: int) -> None:
    with pytest.raises(ValueError, match="whole number of leaves"):
        tree_root(data, leaf_bytes)
    with pytest.raises(ValueError, match="whole number of leaves"):
        tree_inclusion_paths(data, leaf_bytes, [0])


def test_inclusion_path_for_missing_leaf_raises_index_error() -> None:
    with pytest.raises(IndexError):
        tree_inclusion_paths(bytes(32), 16, [0, 2])


@pytest.mark.parametrize("width", [1, 2, 256])
def test_subtree_roots_agree_with_python(width: int) -> None:
    hashes = [merkle.leaf_hash(b"%d" % number) for number in range(3 * width)]
    expected = [merkle.root_of_hashes(hashes[at : at + width]) for at in range(0, 3 * width, width)]
    assert tree_subtree_roots(b"".join(hashes), width) == b"".join(expected)


@pytest.mark.parametrize(
    ("size", "width"), [(32, 0), (32, 2), (96, 3), (33, 1), (32, 1 << 59), (32, 1 << 63)]
)
def test_subtree_roots_rejects_incomplete_subtrees(size: int, width: int) -> None:
    with pytest.raises(ValueError, match="complete subtrees"):
        tree_subtree_roots(bytes(size), width)
