"""RFC 6962 section 2.1 Merkle trees over SHA-256 (format.md section 1).

A leaf hashes as `H(0x00 ‖ leaf)`, an inner node as `H(0x01 ‖ left ‖ right)`; the tree over nothing
is `H("")`. Trees are hashed without the GIL.
"""

def short_sha256(data: bytes) -> bytes:
    """Returns the SHA-256 of a few bytes, with the GIL.

    OpenSSL takes several times as long for that in a process that has just woken.
    """

def tree_lanes() -> int:
    """Returns how many leaves this processor hashes side by side.

    It is 1 with SHA instructions, and where there are no wide vectors.
    """

def tree_root(data: bytes, leaf_bytes: int, threads: int = 1) -> bytes:
    """Returns the root over equal-size leaves, 32 bytes.

    Args:
        data: The leaves, back to back.
        leaf_bytes: Size of one: 128 for records, 16 for results, 344 for leaves of the log.
        threads: At most so many threads; more than one pays from some thousand leaves on.

    Raises:
        ValueError: `data` is not a whole number of leaves, or `leaf_bytes` is 0.
    """

def tree_root_of_cut(data: bytes, leaf_bytes: int) -> bytes:
    """Returns the root over data of any length, cut into leaves; the last one may be shorter.

    Raises:
        ValueError: `leaf_bytes` is 0.
    """

def tree_subtree_roots(hashes: bytes, width: int) -> bytes:
    """Returns the roots of full subtrees that stand side by side, 32 bytes each.

    Args:
        hashes: Of leaves or subtrees, 32 bytes each; a multiple of `width` of them.
        width: How many each subtree is over, a power of two.

    Raises:
        ValueError: They are not those of whole subtrees.
    """

def tree_inclusion_paths(data: bytes, leaf_bytes: int, indices: list[int]) -> list[bytes]:
    """Returns the paths from some leaves to the root, 32 bytes a step, nearest sibling first.

    The tree is hashed once for all of them. Source: RFC 9162 section 2.1.3.1.

    Raises:
        ValueError: As `tree_root`.
        IndexError: No leaf has one of these indices.
    """

def tree_verify_inclusion(
    leaf_hash: bytes, index: int, size: int, path: bytes, root: bytes
) -> bool:
    """Tells whether `path` leads from a leaf hash at `index` to the root of `size` leaves.

    Source: RFC 9162 section 2.1.3.2.

    Raises:
        ValueError: A hash has not 32 bytes, or the path is not a whole number of hashes.
    """
