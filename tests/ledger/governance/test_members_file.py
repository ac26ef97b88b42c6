"""The members file proves the membership at every log size, starting from the genesis."""

import hashlib
import json
from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import pytest
from tests.differential.builders.raw_proposals import (
    GONE,
    LEARNER,
    REMOVE,
    VOTER,
    NewNode,
    authority,
    members,
    node,
)

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import block
from tallystick_ledger.encoding.envelope import seal
from tallystick_ledger.errors import ProofError, UnknownNodesError
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import TimestampNs, new_envelope_id
from tallystick_ledger.proofs import checkpoints, merkle
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.spec import State, apply_block

if TYPE_CHECKING:
    from tallystick_ledger.proofs.leaf import Leaf

START_MS: Final = 1_790_000_000_000
OPERATORS: Final = tuple(SigningKey(bytes([number]) * 32) for number in (1, 2))
CERTIFICATE: Final = b"the certificate of a TLS authority"
NODES: Final = {raft_id: NewNode(bytes(32), raft_id) for raft_id in (1, 2, 3)}


def genesis_of(quorum: int = 1) -> Genesis:
    return Genesis(
        random_bytes=b"m" * 32,
        origin="test/members",
        operators=[operator.public_key for operator in OPERATORS],
        operator_quorum=quorum,
        nodes=[
            GenesisNode(raft_id, each.keys[:32], each.key, each.cosigner.public_key)
            for raft_id, each in NODES.items()
        ],
        rules_version=3,
    )


class Ledger:
    """A log with real signatures, and all nodes that were ever members."""

    def __init__(self, quorum: int = 1) -> None:
        self.genesis = genesis_of(quorum)
        self.state = State.from_genesis(self.genesis)
        self.nodes = dict(NODES)
        self.leaves: list[Leaf] = []

    def send(
        self, signer: SigningKey, record: bytes, by: Iterable[int] = (1, 2, 3)
    ) -> SignedReceipt:
        """Appends a record and returns its receipt, cosigned by the given nodes."""
        made_ms = START_MS + len(self.leaves)
        envelope_id = new_envelope_id(made_ms, len(self.leaves).to_bytes(10, "big"))
        until_ns = TimestampNs((made_ms + 1_000) * 1_000_000)
        envelope = seal(signer, self.genesis.ledger_id, envelope_id, until_ns, record)
        place = TimestampNs(made_ms * 1_000_000), self.state.next_sequence_number
        applied = apply_block(self.state, block.build([envelope], *place, 3)).envelopes[0]
        self.leaves.append(applied.leaf)
        results = [result.encode() for result in applied.outcome.results]
        parts = [merkle.leaf_hash(record[at : at + 128]) for at in range(0, len(record), 128)]
        hashes = [leaf.leaf_hash() for leaf in self.leaves]
        return SignedReceipt(
            leaf=applied.leaf,
            leaf_index=len(hashes) - 1,
            log_path=tuple(merkle.inclusion_proof(hashes, len(hashes) - 1)),
            record_index=0,
            record=record,
            record_path=tuple(merkle.inclusion_proof(parts, 0)),
            result=results[0],
            result_path=tuple(merkle.inclusion_proof([*map(merkle.leaf_hash, results)], 0)),
            effects=(),
            effect_count=0,
            checkpoint=self.checkpoint(by),
        )

    def checkpoint(self, by: Iterable[int]) -> checkpoints.Note:
        """Returns a checkpoint of the whole log, signed by the given nodes."""
        tree = len(self.leaves), merkle.root_of_hashes([leaf.leaf_hash() for leaf in self.leaves])
        signed = []
        for raft_id in by:
            made = self.nodes[raft_id]
            listed = GenesisNode(raft_id, bytes(32), made.key, made.cosigner.public_key)
            keys = (made.ledger, made.cosigner)
            signed.append(checkpoints.sign(self.genesis, listed, keys, tree, START_MS * 1_000_000))
        return checkpoints.merged(signed)

    def step(self, role: int, raft_id: int, leader: int, by: Iterable[int]) -> SignedReceipt:
        """Has the leader write the next configuration."""
        number = 1 + max((row.number for row in self.state.nodes), default=0)
        keys = self.state.nodes[raft_id].next_keys.encode()
        record = members(role, raft_id, number, keys)
        return self.send(self.nodes[leader].ledger, record, by)

    def invite(self, raft_id: int) -> None:
        made = self.nodes[raft_id] = NewNode(self.genesis.ledger_id, raft_id)
        self.send(OPERATORS[0], made.invite())


@pytest.fixture(scope="module")
def story() -> tuple[Ledger, MembersFile, SignedReceipt, SignedReceipt]:
    """Nodes 4 and 5 replace nodes 1 and 2, which sign nothing after their removal."""
    ledger = Ledger()
    first = ledger.send(OPERATORS[0], authority(1, hashlib.sha256(CERTIFICATE).digest()))
    steps = [first]
    for new, old, by in ((4, 1, (1, 2, 3)), (5, 2, (2, 3, 4))):
        ledger.invite(new)
        steps += [ledger.step(role, new, 3, by) for role in (LEARNER, VOTER)]
        ledger.send(OPERATORS[0], node(REMOVE, old))
        steps.append(ledger.step(GONE, old, 3, (*by, new)))
    last = ledger.send(OPERATORS[0], authority(1, b"z" * 32), by=(3, 4, 5))
    file = MembersFile(
        ledger.genesis, (*steps, last), {4: "four:1 four:2"}, certificates=(CERTIFICATE,)
    )
    return ledger, file, first, last


Story = tuple[Ledger, MembersFile, SignedReceipt, SignedReceipt]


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
