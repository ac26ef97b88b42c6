"""Finds signed receipts and checkpoints that lie beyond the end of a backup."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.restore import Restoration, explains
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note


@dataclass(frozen=True, slots=True)
class SignedTreeHead:
    """The log size and Merkle root that a verified receipt or checkpoint attests to.

    Attributes:
        name: The name of the receipt or checkpoint file.
        size: Number of envelopes in the tree.
        root: The tree's root hash (32 bytes).
        at_s: When the nodes had this log, in Unix seconds.
        leaf_index: The index of the envelope that a receipt proves, or -1 for a checkpoint.
        sequence: The sequence number of the record that a receipt proves, or 0 for a checkpoint.
    """

    name: str
    size: int
    root: bytes
    at_s: int
    leaf_index: int = -1
    sequence: int = 0


def read_tree_head(name: str, read: SignedReceipt | Note, history: History) -> SignedTreeHead:
    """Verifies a receipt or checkpoint and returns the log size and Merkle root that it signs.

    Raises:
        UnknownNodesError: The signers are unknown and may have joined later.
        ProofError: The file was not signed by this ledger's nodes.
    """
    note = read if isinstance(read, Note) else read.checkpoint
    endorsement = history.check(note) if isinstance(read, Note) else history.verify(read)
    tree = endorsement.checkpoint
    at_s = checkpoints.signed_at_s(note, history.genesis, history.at(tree.size))
    if isinstance(read, Note):
        return SignedTreeHead(name, tree.size, tree.root, at_s)
    return SignedTreeHead(name, tree.size, tree.root, at_s, read.leaf_index, read.sequence)


def split_discarded(
    shown: Iterable[SignedTreeHead], restorations: Sequence[Restoration]
) -> tuple[list[SignedTreeHead], list[tuple[SignedTreeHead, Restoration]]]:
    """Splits verified receipts and checkpoints into those still valid and those that a restore from
    backup discarded.

    The part of a discarded log that the restoration preserved must still be in the log. Verify that
    against the restorations' trees.
    """
    kept, given_up = list[SignedTreeHead](), list[tuple[SignedTreeHead, Restoration]]()
    for each in shown:
        found = explains(restorations, each.size, each.at_s)
        if found is None:
            kept.append(each)
        else:
            given_up.append((each, found))
    return kept, given_up


def find_missing(size: int, shown: Iterable[SignedTreeHead]) -> list[SignedTreeHead]:
    """Returns the verified receipts and checkpoints whose log size exceeds `size`, smallest
    first.
    """
    return sorted((each for each in shown if each.size > size), key=lambda each: each.size)
