"""Signed trees conflict exactly when they cannot be of one log."""

import random
from dataclasses import replace
from itertools import combinations

import pytest

from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs import forks, merkle
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.leaf import Leaf

SIZE = 19


def log_of(size, fork_at=SIZE):
    """Returns leaves of one record each. Those from `fork_at` on are of a second log."""
    marks = (bytes([index >= fork_at]) for index in range(size))
    return [
        Leaf(1, 1, index + 1, index, mark * 192, bytes(64), bytes(32), bytes(32))
        for index, mark in enumerate(marks)
    ]


def tree_of(log, *, leaf=None, since=None, at_s=0):
    hashes = [each.leaf_hash() for each in log]
    tree = forks.SignedTree(Checkpoint("log", len(log), merkle.root_of_hashes(hashes)), at_s)
    if leaf is not None:
        tree.add_inclusion(leaf, log[leaf], merkle.inclusion_proof(hashes, leaf))
    if since is not None:
        tree.add_consistency(since, merkle.consistency_proof(hashes, since))
    return tree


def advised(size):
    return size + (size.bit_count() == 1)


def test_one_log_never_conflicts_and_the_advised_proof_settles_it():
    draw = random.Random(1).randrange
    for old, new in combinations(range(2, SIZE), 2):
        trees = [tree_of(log_of(size), leaf=draw(size)) for size in (old, new)]
        trees.append(tree_of(log_of(new), since=advised(old)))
        assert not forks.find_conflicts(trees)
        assert forks.are_of_one_log(trees[:2], trees), (old, new)


def test_the_advised_proof_exposes_every_fork_whichever_log_it_is_from():
    draw = random.Random(2).randrange
    for old, new in combinations(range(2, SIZE), 2):
        fork_at = draw(old)
        for served in (SIZE, fork_at):
            trees = [
                tree_of(log_of(old), leaf=draw(old)),
                tree_of(log_of(new, fork_at), leaf=draw(new)),
                tree_of(log_of(new, served), since=advised(old)),
            ]
            conflicts = forks.find_conflicts(trees)
            assert conflicts, (old, new, fork_at)
            assert all(each.size > fork_at for each in conflicts)


def test_a_proof_from_a_power_of_two_needs_the_old_root():
    old, new = tree_of(log_of(8)), tree_of(log_of(19))
    hashes = merkle.consistency_proof([each.leaf_hash() for each in log_of(19)], 8)
    with pytest.raises(ProofError):
        new.add_consistency(8, hashes, bytes(32))
    new.add_consistency(8, hashes, old.checkpoint.root)
    assert new.extends(old)


def test_receipts_alone_conflict_in_a_subtree_or_in_their_order():
    assert forks.find_conflicts([tree_of(log_of(9), leaf=8), tree_of(log_of(14, 3), leaf=12)])
    longer, shorter = log_of(15), log_of(11)
    assert not forks.find_conflicts([tree_of(longer, leaf=14), tree_of(shorter, leaf=10)])
    shorter[10] = replace(shorter[10], timestamp_ns=99)
    assert forks.find_conflicts([tree_of(longer, leaf=14), tree_of(shorter, leaf=10)])


def test_a_smaller_tree_with_a_later_time_proves_a_rollback():
    before, after = tree_of(log_of(15), leaf=14, at_s=1_000), tree_of(log_of(11, 9), at_s=2_000)
    (conflict,) = forks.find_conflicts([before, after])
    decision = Restoration("log", 9, tree_of(log_of(9)).checkpoint.root, 9, 1_500 * 10**9, b"")
    assert forks.explaining_restore(conflict, [before, after], [decision])
    assert not forks.find_conflicts([before, replace(after, is_time_agreed=False)])
    assert not forks.find_conflicts([before, tree_of(log_of(11), at_s=1_000)])


def test_a_false_proof_adds_nothing():
    tree = tree_of(log_of(13))
    other = merkle.consistency_proof([each.leaf_hash() for each in log_of(13, 2)], 6)
    for old_size, hashes in (
        (6, other),
        (6, other[1:]),
        (6, [b""] * len(other)),
        (14, []),
        (0, []),
    ):
        with pytest.raises(ProofError):
            tree.add_consistency(old_size, hashes)
    assert not forks.find_conflicts([tree, tree_of(log_of(6), leaf=5)])


def test_a_restore_explains_only_what_it_has_discarded_between_the_two():
    trees = [tree_of(log_of(7), leaf=6, at_s=1_000), tree_of(log_of(7, 4), leaf=4, at_s=2_000)]
    (conflict,) = forks.find_conflicts(trees)

    def is_explained(size, time_s, fork_at=SIZE):
        root = tree_of(log_of(size, fork_at)).checkpoint.root
        decision = Restoration("log", size, root, size, time_s * 10**9, b"")
        return forks.explaining_restore(conflict, trees, [decision]) is not None

    assert is_explained(4, 1_500)
    assert not is_explained(6, 1_500)
    assert not is_explained(4, 1_500, fork_at=1)
    assert not is_explained(4, 999)
    assert not is_explained(4, 3_000)
