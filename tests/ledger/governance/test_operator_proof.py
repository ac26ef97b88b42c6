"""Later operators prove their office with the voters' signatures, and nobody else can."""

from dataclasses import replace

import pytest
from tests.ledger.governance.changed_ledger import (
    COSIGNERS,
    D2,
    FIRST_NODES,
    GENESIS,
    HISTORY,
    LATER_NODES,
    PRESENT,
    A,
    B,
    C,
    D,
    E,
    F,
    decided,
    ended,
    office,
    proved,
)

from tallystick_ledger.errors import ProofError, UnknownNodesError
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.operator_proof import Signatories
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.records import NodeRole

GOOD = proved(decided(D, E))
_OPERATOR_LINE = GOOD.proof.text.splitlines(keepends=True)[-1]


def verify(*notes, history=HISTORY):
    return restore.check_all(restore.parse_all(restore.encode_all(notes)), GENESIS, history)


def test_present_operators_decide_without_any_founder():
    assert verify(GOOD) == (Restoration.parse(GOOD.text),)
    restore.check_in_office(GOOD, GENESIS, PRESENT)
    with pytest.raises(UnknownNodesError, match="membership 9, but only 0"):
        verify(GOOD, history=None)


def test_a_proof_survives_storage_and_further_signatures():
    more = GOOD.with_signatures(decided(F).signatures)
    notes = (decided(A, B, size=5), more, decided(D))
    assert restore.parse_all(restore.encode_all(notes)) == notes
    assert (more.proof, len(more.signatures)) == (GOOD.proof, 3)
    assert restore.lineage(b"", [GOOD]) == restore.lineage(b"", [decided(D)])


def test_a_reader_that_knows_no_proofs_finds_the_file_malformed():
    with pytest.raises(ProofError, match="wrong first line"):
        [Restoration.parse(Note.parse(part).text) for part in GOOD.encode().split("\n---\n")]


_INVENTED_VOTERS = replace(PRESENT, voters={x: COSIGNERS[x].public_key for x in (4,)})
_FORGED = {
    "one operator": (proved(decided(D)), "1 missing"),
    "two keys of one operator": (proved(decided(D, D2)), "1 missing"),
    "former operators": (proved(decided(A, B)), "2 missing"),
    "one node": (proved(decided(D, E), by=(4,)), "1 missing"),
    "one node twice": (proved(decided(D, E), by=(4, 4)), "1 missing"),
    "no proof": (restore.without_proof(GOOD), "2 missing"),
    "one node as all voters": (proved(decided(D, E), _INVENTED_VOTERS, (4,)), "not from the"),
    "former nodes": (proved(decided(A, B), office(A, B, nodes=FIRST_NODES), (1, 2, 3)), "not from"),
    "nodes before they joined": (proved(decided(D, E, size=9)), "not from the voters"),
    "another decision's proof": (
        replace(proved(decided(D, E, size=21)), proof=GOOD.proof),
        "does not belong",
    ),
    "a lowered quorum": (
        replace(GOOD, proof=replace(GOOD.proof, text=GOOD.proof.text.replace("um 2", "um 1"))),
        "invalid signature",
    ),
}


@pytest.mark.parametrize(("note", "why"), _FORGED.values(), ids=_FORGED)
def test_forged_and_minority_decisions_are_refused(note, why):
    with pytest.raises(ProofError, match=why):
        verify(note)


def test_a_key_that_two_voters_share_counts_once():
    shared = replace(PRESENT, voters={**PRESENT.voters, 5: PRESENT.voters[4]})
    text = shared.encode(restore.hash_of(GOOD))
    proof = Note(text, tuple(shared.cosign(text, GENESIS, x, COSIGNERS[4], 1) for x in (4, 5)))
    assert len(shared.cosigners(proof, GENESIS)) == 1


def test_a_learner_does_not_attest():
    learner = replace(LATER_NODES.members[6], role=NodeRole.LEARNER)
    listed = office(D, E, nodes=replace(LATER_NODES, members={**LATER_NODES.members, 6: learner}))
    assert (sorted(listed.voters), listed.majority) == ([4, 5], 2)


def test_the_state_exposes_a_majority_of_nodes_that_lies():
    for note, why in (
        (proved(decided(A, B), office(A, B)), "2 more needed"),
        (proved(decided(D), office(D, E, F, quorum=1)), "1 more needed"),
        (
            proved(
                decided(D, D2),
                replace(PRESENT, operators={x.public_key: x.public_key[:16] for x in (D, D2)}),
            ),
            "1 more needed",
        ),
        (proved(decided(D, E), office(D, E)), "differs from the ledger's state"),
    ):
        verify(note)
        with pytest.raises(ProofError, match=why):
            restore.check_in_office(note, GENESIS, PRESENT)


def test_a_node_counts_an_operator_once_whatever_the_proof_says():
    split = replace(PRESENT, operators={x.public_key: x.public_key[:16] for x in (D, D2)})
    decision = restore.check_signatures(proved(decided(D, D2), split), GENESIS)
    assert decision.lacking(PRESENT.operators.get, 2, LATER_NODES) == 1
    assert decision.lacking(split.operators.__contains__, 2, LATER_NODES) == 0


def test_a_known_removal_ends_later_decisions_but_not_earlier_ones():
    first = decided(A, B, size=5)
    second = proved(decided(D, E, after=first))
    assert len(verify(first, second, proved(decided(E, F, after=second)))) == 3
    by_former_nodes = office(A, B, C, nodes=FIRST_NODES)
    for later in (
        decided(A, B, size=30, after=second),
        decided(A, B, size=5, after=second),
        proved(decided(A, B, size=5, after=second), by_former_nodes, (1, 2)),
    ):
        with pytest.raises(ProofError, match="operators that an earlier one proves"):
            verify(first, second, later)


def test_founders_who_stayed_need_no_proof_after_one():
    first = proved(decided(A, D), office(A, B, D))
    assert len(verify(first, decided(A, B, after=first))) == 2
    with pytest.raises(ProofError, match="an earlier one proves"):
        verify(first, decided(A, C, after=first))


def test_the_first_nodes_cannot_decide_after_a_known_membership_change():
    verify(ended(9))
    with pytest.raises(ProofError, match="2 missing"):
        verify(ended(10))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("quorum 2", "quorum 0"),
        ("quorum 2", "quorum 02"),
        ("quorum 2\n", ""),
        ("quorum 2\n", "quorum 2\nquorum 2\n"),
        ("quorum 2\n", "quorum 2\nextra\n"),
        ("membership 9", "membership -9"),
        ("node 4 ", "node four "),
        ("node 4 ", "node 4 AAAA"),
        ("node 5 ", "node 4 "),
        ("operator ", "operator 00"),
        (_OPERATOR_LINE, 2 * _OPERATOR_LINE),
        (_OPERATOR_LINE, f"{_OPERATOR_LINE}operator {'ff' * 16} {_OPERATOR_LINE.split()[2]}\n"),
        ("operator ", "operator\noperator "),
    ],
)
def test_a_malformed_proof_raises_proof_error(old, new):
    assert Signatories.parse(GOOD.proof.text, restore.hash_of(GOOD)) == PRESENT
    with pytest.raises(ProofError):
        Signatories.parse(GOOD.proof.text.replace(old, new), restore.hash_of(GOOD))


@pytest.mark.parametrize("notes", [[GOOD.proof], [GOOD, GOOD.proof]])
def test_a_proof_needs_its_own_statement(notes):
    with pytest.raises(ProofError, match="does not follow"):
        restore.parse_all(restore.encode_all(notes))
