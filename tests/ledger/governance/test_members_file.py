"""The members file proves the membership at every log size, starting from the genesis."""

import hashlib
import json
from dataclasses import replace

import pytest
from tests.differential.builders.raw_proposals import (
    GONE,
    LEARNER,
    VOTER,
    authority,
    members,
)
from tests.ledger.governance.membership_history import (
    CERTIFICATE,
    NODES,
    OPERATORS,
    Ledger,
    Story,
    genesis_of,
    story,
)

from tallystick_ledger.codes import Code
from tallystick_ledger.errors import ProofError, UnknownNodesError
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.proofs import checkpoints

__all__ = ["story"]  # fixtures


def test_members_file_verifies_receipts_across_membership_changes(story: Story) -> None:
    ledger, file, first, last = story
    read = MembersFile.parse(file.encode())
    assert read == file
    history = read.verify(ledger.genesis)
    assert [sorted(membership.voters) for _, membership in history.rosters] == [
        [1, 2, 3],
        [1, 2, 3],
        [1, 2, 3, 4],
        [2, 3, 4],
        [2, 3, 4],
        [2, 3, 4, 5],
        [3, 4, 5],
    ]
    for receipt in (first, last):
        size = receipt.leaf_index + 1
        receipt.verify(ledger.genesis, history.at(size)).require()
    with pytest.raises(ProofError):
        last.verify(ledger.genesis).require()
    assert history.newest.gone.keys() == {1, 2}
    assert history.authorities == {hashlib.sha256(CERTIFICATE).digest(), b"z" * 32}


def test_proved_membership_matches_ledger_state(story: Story) -> None:
    ledger, file, *_ = story
    rows = b"".join(row.encode() for row in sorted(ledger.state.nodes, key=lambda row: row.raft_id))
    now, proved = Membership.from_rows(ledger.genesis, rows), file.verify(ledger.genesis).newest
    assert (now.number, now.voters, now.learners) == (proved.number, proved.voters, frozenset())
    assert [each.cosigner_key for each in now.members.values()] == [
        each.cosigner_key for each in proved.members.values()
    ]
    four = now.members[4]
    assert (four.peer_address, four.client_address) == ("n:1", "n:2")
    assert Membership.from_rows(ledger.genesis, b"") == Membership.from_genesis(ledger.genesis)


def test_a_newer_file_continues_the_older_one(story: Story) -> None:
    ledger, file, *_ = story
    whole = file.verify(ledger.genesis)
    older = replace(file, steps=file.steps[:4]).verify(ledger.genesis)
    assert whole.continues(older)
    assert whole.continues(History.from_genesis(ledger.genesis))
    assert not older.continues(whole)


def test_new_nodes_cannot_prove_their_own_membership() -> None:
    """Otherwise an invited node could convince clients that all other nodes had left."""
    ledger = Ledger()
    ledger.invite(4)
    for by in ((4,), (1, 4)):
        fresh = Ledger()
        fresh.invite(4)
        step = fresh.step(LEARNER, 4, 1, by)
        with pytest.raises(ProofError):
            MembersFile(fresh.genesis, (step,)).verify(fresh.genesis)
    step = ledger.step(LEARNER, 4, 1, (1, 2))
    MembersFile(ledger.genesis, (step,)).verify(ledger.genesis)
    with pytest.raises(ProofError, match="3 are required"):
        MembersFile(ledger.genesis, (step,)).verify(ledger.genesis, quorum=3)


def test_signature_counts_only_while_node_is_member(story: Story) -> None:
    """Nor do nodes that joined later count for an earlier log size."""
    ledger, file, *_ = story
    history = file.verify(ledger.genesis)
    with pytest.raises(ProofError, match="no node of the ledger has signed"):
        checkpoints.check(ledger.checkpoint((1, 2)), ledger.genesis, history.newest)
    late = checkpoints.check(ledger.checkpoint((3, 4, 5)), ledger.genesis, history.at(1))
    assert late.cosigners == {3}


def test_omitted_reordered_or_repeated_change_is_rejected(story: Story) -> None:
    ledger, file, *_ = story
    steps = file.steps
    for wrong in (
        (*steps[:1], *steps[2:]),
        (*steps[:2], steps[1]),
        (steps[1], steps[0]),
        (steps[0], steps[0]),
    ):
        with pytest.raises(ProofError):
            replace(file, steps=wrong, certificates=()).verify(ledger.genesis)


def test_rejected_or_pending_change_is_invalid_in_members_file() -> None:
    ledger = Ledger(quorum=2)
    waiting = ledger.send(OPERATORS[0], authority(1, b"z" * 32))
    refused = ledger.send(NODES[1].ledger, members(GONE, 2, 1, NODES[2].keys))
    payment = ledger.send(NODES[1].ledger, members(VOTER, 99, 1, NODES[2].keys))
    assert refused.outcome.code == Code.NODE_STATE
    for step in (waiting, refused, payment):
        with pytest.raises(ProofError, match="a membership change in the file was rejected"):
            MembersFile(ledger.genesis, (step,)).verify(ledger.genesis)


def test_unapproved_ca_certificate_is_rejected(story: Story) -> None:
    ledger, file, *_ = story
    with pytest.raises(ProofError, match="CA certificate that the operators have not approved"):
        replace(file, certificates=(b"a stranger's",)).verify(ledger.genesis)
    with pytest.raises(ProofError, match="CA certificate that the operators have not approved"):
        MembersFile(ledger.genesis, certificates=(CERTIFICATE,)).verify(ledger.genesis)
    with pytest.raises(ProofError, match="a different ledger"):
        file.verify(genesis_of(quorum=2))


def test_malformed_members_file_is_rejected(story: Story) -> None:
    _, file, *_ = story
    good = json.loads(file.encode())
    wrong = [{**good, key: value} for key in good for value in (None, 7, "x", [7], {"x": 7})]
    texts = ["", "[]", "{}", "nan", *map(json.dumps, wrong)]
    for text in texts:
        with pytest.raises(ProofError):
            MembersFile.parse(text)


def test_outdated_members_file_raises_unknown_nodes_error(story: Story) -> None:
    """Only an outdated file gives UnknownNodesError: an unknown key's signature proves nothing."""
    ledger, file, first, last = story
    history = file.verify(ledger.genesis)
    for receipt in (first, last):
        history.verify(receipt).require()
    known = History.from_genesis(ledger.genesis)
    with pytest.raises(UnknownNodesError, match="1 of 3 nodes"):
        known.verify(last).require()
    with pytest.raises(UnknownNodesError, match="no node"):
        known.check(ledger.checkpoint((4, 5)))
    with pytest.raises(ProofError) as caught:
        history.check(ledger.checkpoint((3,))).require()
    assert type(caught.value) is ProofError, "all who signed are known: more have to"
    with pytest.raises(ProofError) as caught:
        history.check(ledger.checkpoint((1, 2)))
    assert type(caught.value) is ProofError, "they have gone"
