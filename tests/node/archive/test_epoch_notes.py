"""Whose signatures count for an epoch, and which of its notes a restore supersedes."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.ledger.governance import membership_history as members

from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.archive.install import VerifiedNote
from tallystick_node.epochs.notes import RESTORED_RUNS, block_of_index, index_of_block, sign_epoch

HISTORY = History.from_genesis(members.genesis_of())
RUNS = ((1, 1), (4, 2), (5, 4))


def restores(*sizes):
    return [Note(Restoration("ledger", x, bytes(32), x, 1).encode(), ()) for x in sizes]


def signed_by(raft_ids, restored_at=()):
    """Returns the note of an epoch that ends with envelope 10 and entry 5."""
    summary, signatures = (
        SimpleNamespace(name=bytes(32), tree_size=10, next_timestamp_ns=10**18),
        (),
    )
    for each in raft_ids:
        identity = SimpleNamespace(
            genesis=HISTORY.genesis,
            restorations=restores(*restored_at),
            member=HISTORY.newest.members[each],
            cosigner_key=members.NODES[each].cosigner,
        )
        signed = sign_epoch(identity, 1, summary, bytes(32), 5, (*RUNS, (6, 5)))
        signatures += signed.note.signatures
    return replace(signed, note=Note(signed.note.text, signatures))


@pytest.mark.parametrize(
    ("earlier", "restored_at", "expected"),
    [
        (([1, 2, 3], [5, 6]), [5, 6], {1, 2, 3}),
        (([2, 3], [5, 6]), [5, 6], {1, 2}),
        (([1, 2, 3], [5]), [5, 6], {1, 2}),
        (([1, 2, 3], [5, 6]), [5, 6, 20], set()),
    ],
)
def test_only_signatures_since_the_latest_restore_count(earlier, restored_at, expected):
    signed = replace(signed_by([1, 2], [5, 6]), unanimous=signed_by(*earlier).note)
    identity = SimpleNamespace(restorations=restores(*restored_at))
    assert VerifiedNote(signed, RUNS, None, HISTORY).signers(identity) == expected


def test_a_note_needs_a_majority_its_own_terms_and_a_log_that_every_restore_kept():
    signed = signed_by([1, 3], [5])
    assert signed.verify(HISTORY, restores(5)) == (RUNS, True)
    assert signed.verify(HISTORY, restores(5, 11, 8), kept_size=8) == (RESTORED_RUNS, False)
    for note, sizes in (
        (signed_by([1], [5]), [5]),
        (replace(signed, runs=RUNS[:2]), [5]),
        (signed, [6]),
        (signed, [5, 10, 11]),
        (signed, [5, 11, 10]),
    ):
        with pytest.raises(ProofError):
            note.verify(HISTORY, restores(*sizes), kept_size=8)


@pytest.mark.parametrize(("is_restored", "indexes"), [(False, [2, 3, 6]), (True, [1, 2, 3, 6])])
def test_blocks_are_numbered_without_each_leaders_empty_entry(is_restored, indexes):
    numbers = {index: number for number, index in enumerate(indexes, 1)}
    assert [index_of_block(x, RUNS, is_restored=is_restored) for x in numbers.values()] == indexes
    for index in range(1, 7):
        assert block_of_index(index, RUNS, is_restored=is_restored) == numbers.get(index)
