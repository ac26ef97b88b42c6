"""Type stubs for SHA-256 Merkle trees (RFC 6962 section 2.1, format.md section 1).

A leaf hashes as `H(0x00 ‖ leaf)`, an inner node as `H(0x01 ‖ left ‖ right)` and the empty tree as
`H("")`. Hashing a tree releases the GIL.
"""

def short_sha256(data: bytes) -> bytes:
    """Returns the SHA-256 hash of a short input, without releasing the GIL.

    OpenSSL is several times slower at this in a process that has just woken up.
    """

def tree_lanes() -> int:
    """Returns how many SHA-256 hashes this CPU computes in parallel with SIMD.

    Returns 1 if the CPU has SHA instructions or lacks wide vector registers.
    """

def tree_root(data: bytes, leaf_bytes: int, threads: int = 1) -> bytes:
    """Returns the Merkle root of `data`, split into leaves of `leaf_bytes` each.

    Args:
        data: The leaves, concatenated.
        leaf_bytes: Size of one leaf: 128 for records, 16 for results, 344 for log leaves.
        threads: Maximum number of threads. More than one helps above a few thousand leaves.

    Raises:
        ValueError: `data` is not a whole number of leaves, or `leaf_bytes` is 0.
    """

def tree_root_of_cut(data: bytes, leaf_bytes: int) -> bytes:
    """Returns the Merkle root of `data`, whose last leaf may be shorter.

    Raises:
        ValueError: `leaf_bytes` is 0.
    """

def tree_subtree_roots(hashes: bytes, width: int) -> bytes:
    """Returns the Merkle root of each consecutive group of `width` hashes.

    Args:
        hashes: Concatenated 32-byte leaf or subtree hashes. The count is a multiple of `width`.
        width: Number of hashes per subtree, a power of two.

    Raises:
        ValueError: The hashes do not form complete subtrees.
    """

def tree_inclusion_paths(data: bytes, leaf_bytes: int, indices: list[int]) -> list[bytes]:
    """Returns the Merkle inclusion proof for each leaf in `indices`.

    Each proof is a concatenation of 32-byte hashes, nearest sibling first (RFC 9162 section
    2.1.3.1). The tree is hashed only once.

    Raises:
        ValueError: As for `tree_root`.
        IndexError: An index is out of range.
    """

def tree_verify_inclusion(
    leaf_hash: bytes, index: int, size: int, path: bytes, root: bytes
) -> bool:
    """Returns whether `path` proves that a leaf is in the tree with root `root`.

    See RFC 9162 section 2.1.3.2.

    Raises:
        ValueError: A hash is not 32 bytes long, or `path` is not a whole number of hashes.
    """
