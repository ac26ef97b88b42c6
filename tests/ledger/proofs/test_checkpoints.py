"""Signed checkpoints: identifying their signers and rejecting invalid ones."""

from dataclasses import replace
from typing import Final

import pytest
from tests.ledger.receipt_samples import GENESIS, NODE_KEYS, TIME_NS, note

from tallystick_ledger.errors import FieldError, ProofError
from tallystick_ledger.proofs import checkpoints, merkle
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.signed_notes import Note, NoteKey

ROOT: Final = b"\x07" * 32
TREE: Final = (5, ROOT)


def test_checkpoint_signed_by_all_nodes_lists_all_signers() -> None:
    endorsement = checkpoints.check(Note.parse(note(TREE).encode()), GENESIS)
    assert endorsement.checkpoint == Checkpoint(checkpoints.origin_of(GENESIS), *TREE)
    assert endorsement.publishers == endorsement.cosigners == {1, 2, 3}
    endorsement.require()


def test_checkpoint_requires_cosigner_quorum() -> None:
    endorsement = checkpoints.check(note(TREE, (1, 3)), GENESIS)
    assert endorsement.cosigners == {1, 3}
    endorsement.require(2)
    with pytest.raises(ProofError, match="2 of 3 nodes have cosigned the checkpoint, 3 are"):
        endorsement.require()


def test_checkpoint_with_only_cosignatures_is_rejected() -> None:
    whole = note(TREE)
    cosigned = tuple(line for line in whole.signatures if line.name.endswith("/1"))
    with pytest.raises(ProofError, match="no node of the ledger has signed"):
        checkpoints.check(Note(whole.text, cosigned), GENESIS)


def test_checkpoint_for_other_ledger_or_tree_is_rejected() -> None:
    other = replace(GENESIS, random_bytes=b"\x07" * 32)
    with pytest.raises(ProofError, match="the checkpoint is for ledger"):
        checkpoints.check(note(TREE), other)
    with pytest.raises(FieldError, match="signatures of different checkpoints"):
        checkpoints.merged([note(TREE), note((6, ROOT))])
    forged = replace(note(TREE), text=note((6, ROOT)).text)
    with pytest.raises(ProofError, match="invalid signature from"):
        checkpoints.check(forged, GENESIS)


def test_key_shared_by_two_nodes_counts_once() -> None:
    first, second, third = GENESIS.nodes
    twin = replace(second, cosigner_key=first.cosigner_key)
    genesis = replace(GENESIS, nodes=[first, twin, third])
    keys = {1: NODE_KEYS[1], 2: (NODE_KEYS[2][0], NODE_KEYS[1][1])}
    signed = checkpoints.merged(
        checkpoints.sign(genesis, node, keys[node.raft_id], TREE, TIME_NS) for node in (first, twin)
    )
    assert len(checkpoints.check(signed, genesis).cosigners) == 1


TEXT: Final = Checkpoint("example.org/a", *TREE).encode()


@pytest.mark.parametrize(
    "text",
    [
        "",
        TEXT[:-1],
        TEXT + "extension\n",
        TEXT.replace("\n5\n", "\n05\n"),
        TEXT.replace("\n5\n", "\n+5\n"),
        TEXT.replace("\n5\n", "\n-5\n"),
        TEXT.replace("\n5\n", "\n18446744073709551616\n"),
        TEXT.replace("\n5\n", "\n0\n"),
        TEXT.replace("=\n", "\n"),
        TEXT.replace("Bw", "Bx", 1),
    ],
)
def test_malformed_checkpoint_is_rejected(text: str) -> None:
    if text == TEXT.replace("Bw", "Bx", 1):
        assert Checkpoint.parse(text).root != ROOT  # a different but canonically encoded root
        return
    with pytest.raises(ProofError):
        Checkpoint.parse(text)


def test_an_empty_log_has_a_checkpoint() -> None:
    empty = Checkpoint("example.org/a", 0, merkle.EMPTY_ROOT)
    assert Checkpoint.parse(empty.encode()) == empty


def test_the_policy_names_every_key_once() -> None:
    lines = checkpoints.policy(GENESIS, 2).splitlines()
    words = [line.split() for line in lines]
    logs = [NoteKey.parse(row[1]) for row in words if row[0] == "log"]
    witnesses = {row[1]: NoteKey.parse(row[2]) for row in words if row[0] == "witness"}
    assert logs == [checkpoints.log_key(GENESIS, node) for node in GENESIS.nodes]
    assert list(witnesses.values()) == [
        checkpoints.cosigner_key(GENESIS, node) for node in GENESIS.nodes
    ]
    assert lines[-2:] == [f"group nodes 2 {' '.join(witnesses)}", "quorum nodes"]
