"""What a back-up lacks, by what nodes have signed for somebody since."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.restore import Restoration, explains
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.notes import Note
from tallystick_ledger.proofs.receipts import SignedReceipt


@dataclass(frozen=True, slots=True)
class Signed:
    """A log that nodes have signed.

    Attributes:
        name: Of the file that says so.
        size: Its envelopes.
        root: Of its tree, 32 bytes.
        at_s: When nodes had that log, in seconds since 1970.
        leaf_index: Place of the envelope that a receipt proves; -1 for a checkpoint.
        sequence: Sequence number of the record that a receipt proves; 0 for a checkpoint.
    """

    name: str
    size: int
    root: bytes
    at_s: int
    leaf_index: int = -1
    sequence: int = 0


def signed_in(name: str, read: SignedReceipt | Note, history: History) -> Signed:
    """Returns what a receipt or a checkpoint says about the log.

    Raises:
        UnknownNodesError: Nodes have signed that may have joined since.
        ProofError: Nodes of this ledger have not signed it.
    """
    note = read if isinstance(read, Note) else read.checkpoint
    endorsement = history.check(note) if isinstance(read, Note) else history.verify(read)
    tree = endorsement.checkpoint
    at_s = checkpoints.signed_at_s(note, history.genesis, history.at(tree.size))
    if isinstance(read, Note):
        return Signed(name, tree.size, tree.root, at_s)
    return Signed(name, tree.size, tree.root, at_s, read.leaf_index, read.sequence)


def without_given_up(
    shown: Iterable[Signed], restorations: Sequence[Restoration]
) -> tuple[list[Signed], list[tuple[Signed, Restoration]]]:
    """Separates what a log must have from what operators have given up the end of.

    What is left of the latter has to be in the log, too: compare it with the restorations' trees.
    """
    kept, given_up = list[Signed](), list[tuple[Signed, Restoration]]()
    for each in shown:
        found = explains(restorations, each.size, each.at_s)
        if found is None:
            kept.append(each)
        else:
            given_up.append((each, found))
    return kept, given_up


def missing(size: int, shown: Iterable[Signed]) -> list[Signed]:
    """Returns those that a log of so many envelopes lacks something of, the longest last."""
    return sorted((each for each in shown if each.size > size), key=lambda each: each.size)
