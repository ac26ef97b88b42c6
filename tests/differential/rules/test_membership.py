"""Nodes join, leave and rotate keys by proposal, and the leader applies each change in turn.

The second half tests misuse of these records by a node's operator, a single ledger operator, or a
dishonest leader.
"""

from collections.abc import Callable

import pytest
from tests.differential.book import Book, MakeEngine, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import (
    CHANGE,
    GONE,
    INVITE,
    LEARNER,
    PROMOTE,
    REMOVE,
    VOTER,
    NewNode,
    authority,
    members,
    node,
    quorum,
)
from tests.differential.engines import KernelEngine, SpecEngine
from tests.differential.rules.setups import change_over

from tallystick_ledger.codes import Code
from tallystick_ledger.limits import MAX_AUTHORITIES, MAX_LIVING_NODES, MAX_NODES
from tallystick_ledger.records import Node, NodeDetails, NodeOperation, NodeRole
from tallystick_ledger.state_rows import AuthorityRow, NodeRow, Table

FIRST = 7  # the node in the genesis


@pytest.fixture
def book(engine: MakeEngine) -> Book:
    return Book(engine, genesis_for_tests(rules_version=3))


def new_node(book: Book, raft_id: int, seed: int = 0) -> NewNode:
    made = NewNode(book.genesis.ledger_id, raft_id, seed)
    book.owns(made.key, made.principal)
    return made


def rows(book: Book) -> dict[int, NodeRow]:
    found = map(NodeRow.decode, book.engine.rows(Table.NODE))
    return {row.raft_id: row for row in found}


def roles(book: Book) -> dict[int, NodeRole]:
    return {raft_id: row.role for raft_id, row in rows(book).items()}


def step(book: Book, role: int, raft_id: int, by: bytes | None = None) -> Code:
    """Has the leader write the next configuration from the node table."""
    present = rows(book)
    number = 1 + max(row.number for row in present.values())
    record = members(role, raft_id, number, present[raft_id].next_keys.encode())
    return book.codes(by or book.node.key, record)[0]


def join(book: Book, raft_id: int) -> NewNode:
    made = new_node(book, raft_id)
    book.ok(book.operator.key, made.invite())
    assert [step(book, role, raft_id) for role in (LEARNER, VOTER)] == [Code.OK, Code.OK]
    return made


def test_node_joins_as_learner_becomes_voter_and_leaves(book: Book) -> None:
    made = new_node(book, 8)
    assert book.codes(made.key, raw.tick()) == [Code.UNKNOWN_KEY]
    book.ok(book.operator.key, made.invite())
    assert roles(book) == {FIRST: NodeRole.VOTER, 8: NodeRole.INVITED}
    book.ok(made.key, raw.tick())
    for role in (LEARNER, VOTER):
        assert step(book, role, 8) == Code.OK
        assert roles(book) == {FIRST: NodeRole.VOTER, 8: NodeRole(role)}
    book.ok(book.operator.key, node(REMOVE, FIRST))
    assert roles(book)[FIRST] is NodeRole.VOTER, "an order changes the wish only"
    assert step(book, GONE, FIRST, by=made.key) == Code.OK
    row = rows(book)[FIRST]
    assert (row.role, row.number) == (NodeRole.GONE, 3)
    assert row.keys.ledger_key == book.node.key, "its last keys stay known"
    assert book.codes(book.node.key, raw.tick()) == [Code.KEY_REVOKED]


def test_library_encoded_node_records_are_accepted(book: Book) -> None:
    made = new_node(book, 8)
    details = NodeDetails.prove(
        book.genesis.ledger_id, 8, made.keys[:32], (made.ledger, made.cosigner), "n:1 n:2 [::1]:2"
    )
    invitation = Node(NodeOperation.INVITE, 8, NodeRole.VOTER, details)
    book.ok(book.operator.key, invitation.encode(b"n" * 96))
    assert rows(book)[8].addresses == "n:1 n:2 [::1]:2"
    (first,) = rows(book)[8].steps(1)
    assert book.codes(book.node.key, first.encode(b"n" * 16)) == [Code.OK]
    assert roles(book)[8] is NodeRole.LEARNER


def test_learner_promotion_requires_separate_proposal(book: Book) -> None:
    book.ok(book.operator.key, new_node(book, 8).invite(LEARNER))
    assert step(book, LEARNER, 8) == Code.OK
    assert step(book, VOTER, 8) == Code.NODE_STATE
    book.ok(book.operator.key, node(PROMOTE, 8))
    assert step(book, VOTER, 8) == Code.OK
    assert book.codes(book.operator.key, node(PROMOTE, 8)) == [Code.NODE_STATE]


def test_cancelled_invitation_revokes_node_key(book: Book) -> None:
    made = new_node(book, 8)
    book.ok(book.operator.key, made.invite(), node(REMOVE, 8))
    assert roles(book)[8] is NodeRole.GONE
    assert step(book, LEARNER, 8) == Code.NODE_STATE
    assert book.codes(made.key, raw.tick()) == [Code.KEY_REVOKED]
    assert book.codes(book.operator.key, node(PROMOTE, 8)) == [Code.NODE_STATE]


def test_node_key_rotation_overlaps_until_next_membership_change(book: Book) -> None:
    """Old and new keys both work until the next configuration, so the node can restart."""
    new = new_node(book, FIRST, seed=1)
    book.ok(book.operator.key, new.change(b"moved:1 moved:2 other:2"))
    row = rows(book)[FIRST]
    assert row.addresses == "moved:1 moved:2 other:2"
    assert (row.keys.ledger_key, row.next_keys.ledger_key) == (book.node.key, new.key)
    for key in (book.node.key, new.key):
        book.ok(key, raw.tick())
    assert step(book, VOTER, FIRST) == Code.OK
    assert book.codes(book.node.key, raw.tick()) == [Code.KEY_REVOKED]
    book.ok(new.key, raw.tick())
    book.ok(book.operator.key, new.change())
    assert step(book, VOTER, FIRST, by=new.key) == Code.NODE_STATE, "nothing changes"


def test_next_proposal_revokes_unused_pending_node_keys(book: Book) -> None:
    first, second = (new_node(book, FIRST, seed) for seed in (1, 2))
    book.ok(book.operator.key, first.change())
    book.ok(book.operator.key, second.change())
    assert book.codes(first.key, raw.tick()) == [Code.KEY_REVOKED]
    assert book.codes(book.operator.key, first.change()) == [Code.KEY_EXISTS]
    invited = [new_node(book, 8, seed) for seed in (0, 1)]
    book.ok(book.operator.key, invited[0].invite(), invited[1].change())
    assert book.codes(invited[0].key, raw.tick()) == [Code.KEY_REVOKED]
    assert rows(book)[8].keys == rows(book)[8].next_keys


def test_node_ids_and_keys_cannot_be_reused(book: Book) -> None:
    made = join(book, 8)
    book.ok(book.operator.key, node(REMOVE, 8))
    assert step(book, GONE, 8) == Code.OK
    again = new_node(book, 8, seed=1)
    assert book.codes(book.operator.key, again.invite(), again.change()) == [
        Code.NODE_EXISTS,
        Code.NODE_STATE,
    ]
    other = new_node(book, 9)
    for part in range(3):
        keys = bytearray(other.keys)
        keys[32 * part : 32 * part + 32] = made.keys[32 * part : 32 * part + 32]
        record = node(INVITE, 9, VOTER, bytes(keys) + other.proofs + b"a b")
        assert book.codes(book.operator.key, record) == [Code.NODE_EXISTS]


def test_number_of_voters_and_learners_is_capped(book: Book) -> None:
    operator = book.operator.key
    for raft_id in range(100, 100 + MAX_NODES - 1):
        book.ok(operator, new_node(book, raft_id).invite())
    more = new_node(book, 8)
    assert book.codes(operator, more.invite()) == [Code.CAP_EXCEEDED]
    for raft_id in range(200, 200 + MAX_LIVING_NODES - MAX_NODES):
        book.ok(operator, new_node(book, raft_id).invite(LEARNER))
    assert book.codes(operator, more.invite(LEARNER)) == [Code.CAP_EXCEEDED]
    assert book.codes(operator, node(PROMOTE, 200)) == [Code.CAP_EXCEEDED]
    book.ok(operator, node(REMOVE, 100), more.invite(LEARNER), node(PROMOTE, 200))


def test_tenth_voter_is_rejected_until_one_leaves(book: Book) -> None:
    for raft_id in range(10, 10 + MAX_NODES - 1):
        join(book, raft_id)
    book.ok(book.operator.key, node(REMOVE, 10), new_node(book, 8).invite())
    assert step(book, LEARNER, 8) == Code.OK
    assert step(book, VOTER, 8) == Code.NODE_STATE
    assert step(book, GONE, 10) == Code.OK
    assert step(book, VOTER, 8) == Code.OK


def test_last_voter_cannot_be_removed(book: Book) -> None:
    assert book.codes(book.operator.key, node(REMOVE, FIRST)) == [Code.NODE_STATE]
    book.ok(book.operator.key, new_node(book, 8).invite(), node(REMOVE, FIRST))
    assert step(book, LEARNER, 8) == Code.OK
    assert step(book, GONE, FIRST) == Code.NODE_STATE, "the other one still learns"
    assert step(book, VOTER, 8) == Code.OK
    assert step(book, GONE, FIRST) == Code.OK


def test_operators_change_their_quorum(engine: MakeEngine) -> None:
    book = Book(engine, genesis_for_tests(operators=3, quorum=2, rules_version=3))
    first, second, third = (operator.key for operator in book.operators)
    waiting = authority(raw.ADD, b"a" * 32)

    def missing(key: bytes, record: bytes) -> int:
        return book.ok(key, record).results[0].detail

    assert missing(first, quorum(1)) == 1, "nobody takes the others' part alone"
    assert missing(first, waiting) == 1
    assert missing(second, quorum(1)) == 0
    assert missing(first, waiting) == 0, "one that waited is complete by one signature now"
    assert book.engine.rows(Table.ORDER) == []
    assert book.codes(first, quorum(4), quorum(0), quorum(17)) == [
        Code.LAST_OWNER_KEY,
        Code.BAD_FIELD,
        Code.BAD_FIELD,
    ]
    assert missing(third, quorum(3)) == 0
    assert missing(first, quorum(1)) == 2
    gone = raw.key(raw.REVOKE, third, book.operators[2].principal)
    assert book.codes(first, gone) == [Code.LAST_OWNER_KEY], "the quorum needs it"


def test_certificate_authorities_can_be_added_and_retired(book: Book) -> None:
    operator = book.operator.key
    hashes = [bytes([number]) * 32 for number in range(MAX_AUTHORITIES + 1)]
    for each in hashes[:-1]:
        book.ok(operator, authority(raw.ADD, each))
    assert book.codes(operator, authority(raw.ADD, hashes[-1]), authority(raw.ADD, hashes[0])) == [
        Code.CAP_EXCEEDED,
        Code.AUTHORITY_STATE,
    ]
    end = authority(2, hashes[0])
    assert book.codes(operator, end, end) == [Code.OK, Code.AUTHORITY_STATE]
    found = map(AuthorityRow.decode, book.engine.rows(Table.AUTHORITY))
    assert [row.certificate_hash for row in found] == hashes[1:-1]


BAD_SHAPES = {
    "no operation": (lambda made: raw.patched(made.invite(), 6, b"\0"), Code.BAD_FIELD),
    "no CONTs": (lambda made: node(INVITE, made.raft_id, VOTER), Code.CONT_NOT_ALLOWED),
    "CONTs of a REMOVE": (lambda _: node(REMOVE, FIRST, 0, b"x"), Code.CONT_NOT_ALLOWED),
    "reserved": (lambda made: raw.patched(made.invite(), 10, b"\1"), Code.RESERVED_NONZERO),
    "flags": (lambda made: raw.patched(made.invite(), 2, b"\1"), Code.UNKNOWN_FLAGS),
    "invited to be gone": (lambda made: made.invite(GONE), Code.BAD_FIELD),
    "invited as nothing": (lambda made: made.invite(0), Code.BAD_FIELD),
    "removed as something": (lambda _: node(REMOVE, FIRST, VOTER), Code.BAD_FIELD),
    "no id": (lambda _: node(PROMOTE, 0), Code.BAD_FIELD),
    "an unknown node": (lambda _: node(PROMOTE, 99), Code.NODE_NOT_FOUND),
    **{
        f"addresses {text!r}": (lambda made, text=text: made.invite(VOTER, text), Code.BAD_FIELD)
        for text in (b"", b"one", b"a  b", b" a b", b"a b ", b"a\nb c", b"a\0b c", b"\xffa b")
    },
}


@pytest.mark.parametrize("name", BAD_SHAPES)
def test_invalid_membership_proposal_is_rejected(book: Book, name: str) -> None:
    make, code = BAD_SHAPES[name]
    assert book.codes(book.operator.key, make(new_node(book, 8))) == [code]


def test_engines_agree_after_rollbacks_and_restarts() -> None:
    books = [Book(make, genesis_for_tests(rules_version=3)) for make in (SpecEngine, KernelEngine)]
    for book in books:
        join(book, 8)
        wrong = quorum(0)
        for record in (
            new_node(book, 9).invite(),
            node(REMOVE, 8),
            new_node(book, 8, seed=1).change(),
            quorum(1),
            authority(raw.ADD, b"a" * 32),
        ):
            sent = book.send(book.operator.key, record, wrong, atomic=True)
            assert sent.codes == [Code.ATOMIC_ABORTED, Code.BAD_FIELD]
        assert roles(book) == {FIRST: NodeRole.VOTER, 8: NodeRole.VOTER}
        book.ok(book.operator.key, quorum(1), authority(raw.ADD, b"a" * 32))
    kernel = books[1].engine
    assert isinstance(kernel, KernelEngine)
    assert kernel.kernel.verify_invariants() == []
    assert kernel.kernel.nodes() == b"".join(books[0].engine.rows(Table.NODE))
    books[1].engine = kernel.restarted()
    for book in books:
        book.ok(book.operator.key, node(REMOVE, FIRST))
        assert step(book, GONE, FIRST) == Code.OK
    assert len({book.engine.digest() for book in books}) == 1


# Misuse.


def test_one_operator_without_the_quorum_changes_nothing(engine: MakeEngine) -> None:
    book = Book(engine, genesis_for_tests(operators=3, quorum=2, rules_version=3))
    made = new_node(book, 8)
    records = (made.invite(), quorum(1), authority(raw.ADD, b"a" * 32))
    for record in records * 2:
        assert book.ok(book.operator.key, record).results[0].detail == 1
    assert list(rows(book)) == [FIRST]
    assert book.codes(made.key, raw.tick()) == [Code.UNKNOWN_KEY]
    assert book.engine.rows(Table.AUTHORITY) == []
    # The head commits to keys and addresses, so a second operator signs the same invitation.
    forged = new_node(book, 8, seed=1).invite()
    assert book.ok(book.operators[1].key, forged).results[0].detail == 1
    assert book.ok(book.operators[1].key, made.invite()).results[0].detail == 0
    assert rows(book)[8].keys.ledger_key == made.key


LIES: dict[str, Callable[[Book, dict[int, NodeRow]], bytes]] = {
    "a newcomer votes at once": lambda _, now: members(VOTER, 9, 4, now[9].keys.encode()),
    "a learner votes that is not to": lambda _, now: members(VOTER, 10, 4, now[10].keys.encode()),
    "a voter goes without an order": lambda _, now: members(GONE, 8, 4, now[8].keys.encode()),
    "a voter becomes a learner": lambda _, now: members(LEARNER, 8, 4, now[8].keys.encode()),
    "a step is repeated": lambda _, now: members(VOTER, 8, 2, now[8].keys.encode()),
    "a step is left out": lambda _, now: members(LEARNER, 9, 5, now[9].keys.encode()),
    "a step changes nothing": lambda _, now: members(VOTER, 8, 4, now[8].keys.encode()),
    "other keys": lambda book, _: members(LEARNER, 9, 4, new_node(book, 9, seed=5).keys),
}


@pytest.mark.parametrize("lie", LIES)
def test_unapproved_membership_change_by_leader_is_rejected(book: Book, lie: str) -> None:
    """The leader can only apply approved changes, in the right order."""
    join(book, 8)
    book.ok(book.operator.key, new_node(book, 9).invite(), new_node(book, 10).invite(LEARNER))
    assert step(book, LEARNER, 10) == Code.OK
    before = rows(book)
    assert book.codes(book.node.key, LIES[lie](book, before)) == [Code.NODE_STATE]
    assert rows(book) == before


def test_membership_change_must_be_alone_in_block(book: Book) -> None:
    """The consensus layer recognises such a block by its first record."""
    book.ok(book.operator.key, new_node(book, 8).invite())
    record = members(LEARNER, 8, 1, rows(book)[8].keys.encode())
    assert book.codes(book.node.key, record, raw.tick()) == [Code.NODE_STATE, Code.OK]
    tick, step_ = (book.envelope(book.node.key, each) for each in (raw.tick(), record))
    assert [each.codes for each in book.apply(tick, step_)] == [[Code.OK], [Code.NODE_STATE]]
    assert book.codes(book.node.key, record) == [Code.OK]


def test_only_voters_can_sign_membership_change(book: Book) -> None:
    """Keys of new nodes, removed nodes and other principals cannot write a configuration."""
    gone, learner, invited = (new_node(book, raft_id) for raft_id in (8, 9, 10))
    operator = book.operator.key
    book.ok(operator, gone.invite(), learner.invite(), invited.invite())
    assert [step(book, role, 8) for role in (LEARNER, VOTER)] == [Code.OK, Code.OK]
    book.ok(operator, node(REMOVE, 8))
    assert step(book, GONE, 8) == Code.OK
    assert step(book, LEARNER, 9) == Code.OK
    answers = {
        gone.key: Code.KEY_REVOKED,
        learner.key: Code.NODE_STATE,
        invited.key: Code.NODE_STATE,
        operator: Code.SCOPE_DENIED,
        book.alice.key: Code.SCOPE_DENIED,
    }
    assert {key: step(book, VOTER, 9, by=key) for key in answers} == answers


def test_node_cannot_join_with_keys_of_another_party(book: Book) -> None:
    """Otherwise a provider could count as a second cosigner, or claim another key's signatures."""
    victim, made = new_node(book, 9), new_node(book, 8)
    for part, whose in ((1, victim.key), (2, victim.cosigner.public_key)):
        keys = made.keys[: 32 * part] + whose + made.keys[32 * part + 32 :]
        for proofs in (made.proofs, victim.proofs):
            record = node(INVITE, 8, VOTER, keys + proofs + b"a b")
            assert book.codes(book.operator.key, record) == [Code.NODE_UNPROVED]
    keys = made.keys[:32] + book.alice.key + made.keys[64:]
    record = node(INVITE, 8, VOTER, keys + made.proofs + b"a b")
    assert book.codes(book.operator.key, record) == [Code.KEY_EXISTS]
    stolen = node(CHANGE, FIRST, 0, made.keys + made.proofs + b"a b")
    assert book.codes(book.operator.key, stolen) == [Code.NODE_UNPROVED], "proved for another id"


def test_rules_upgrade_creates_node_rows_from_genesis(engine: MakeEngine) -> None:
    book = Book(engine, genesis_for_tests(rules_version=2))
    assert rows(book) == {}
    change_over(book)
    assert roles(book) == {FIRST: NodeRole.VOTER}
    join(book, 8)
    assert roles(book) == {FIRST: NodeRole.VOTER, 8: NodeRole.VOTER}


def test_older_rules_reject_membership_records(engine: MakeEngine) -> None:
    book = Book(engine, genesis_for_tests(rules_version=2))
    records = (new_node(book, 8).invite(), quorum(1), authority(raw.ADD, b"a" * 32))
    assert book.codes(book.operator.key, *records) == [Code.UNKNOWN_KIND] * 3
    assert book.codes(book.node.key, members(VOTER, 7, 1, bytes(96))) == [Code.UNKNOWN_KIND]
    assert rows(book) == {}
