"""Operator proposals and quorums, on the specification and on the kernel."""

import pytest
from tests.differential.book import SECOND_NS, Book, MakeEngine, Person, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import upgrade

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import LedgerId, PublicKey, joined_operator_principal

WEEK_NS = 7 * 86_400 * SECOND_NS
OPERATOR = 101
MAX_ORDERS = 16


@pytest.fixture
def book(engine: MakeEngine) -> Book:
    """A ledger with three operators and a quorum of two."""
    return Book(engine, genesis_for_tests(operators=3, quorum=2, rules_version=2))


def signed(book: Book, person: Person, record: bytes) -> tuple[Code, int]:
    """Signs as an operator and returns the code and the number of missing signatures."""
    receipt = book.send(person.key, record)
    return receipt.codes[0], receipt.results[0].detail


def audit_key(book: Book, person: Person) -> tuple[bytes, bytes]:
    """A key, and the record that adds it to an operator's principal."""
    key = book.fresh_key()
    return key, raw.key(raw.ADD, key, person.principal, scope=raw.AUDIT)


def test_proposal_executes_only_at_quorum(book: Book) -> None:
    first, second, _ = book.operators
    key, record = audit_key(book, first)
    assert signed(book, first, record) == (Code.OK, 1)
    assert signed(book, first, record) == (Code.OK, 1), "one operator counts once"
    assert book.engine.key(key) is None
    assert signed(book, second, record) == (Code.OK, 0)
    row = book.engine.key(key)
    assert row is not None
    assert row.principal == first.principal
    assert signed(book, second, record) == (Code.KEY_EXISTS, 0)


def test_different_records_are_separate_proposals(book: Book) -> None:
    first, second, _ = book.operators
    key, record = audit_key(book, first)
    other = raw.key(raw.ADD, key, second.principal, scope=raw.AUDIT)
    assert signed(book, first, record) == (Code.OK, 1)
    assert signed(book, second, other) == (Code.OK, 1)


def test_proposal_is_validated_on_every_signature(book: Book) -> None:
    first, second, _ = book.operators
    table = raw.zone(b"Z", 1, 0, 1 << 62, 0)
    assert signed(book, first, table) == (Code.OK, 1)
    assert signed(book, second, table) == (Code.OK, 0)
    assert signed(book, first, table) == (Code.ZONE_STATE, 0), "there is one by now"


def test_routine_registration_needs_no_quorum(book: Book) -> None:
    person = book.register()
    assert book.account(person)


def test_register_key_is_limited_to_routine_registration(book: Book) -> None:
    first, second, _ = book.operators
    key = book.fresh_key()
    record = raw.key(raw.ADD, key, first.principal, scope=raw.REGISTER)
    assert signed(book, first, record) == (Code.OK, 1)
    assert signed(book, second, record) == (Code.OK, 0)
    envelope_id = book.new_id()
    newcomer = book.derived(first.principal, envelope_id, 0)
    registered = raw.principal(newcomer, book.fresh_key())
    assert book.send(key, registered, envelope_id=envelope_id).codes == [Code.OK]
    assert book.codes(key, raw.unit(newcomer, b"NEW".ljust(16, b"\0"))) == [Code.OK]
    for record in (audit_key(book, first)[1], raw.zone(b"Z", 1, 0, 1 << 62, 0)):
        assert book.codes(key, record) == [Code.SCOPE_DENIED]
    rotated = raw.key(raw.ROTATE, book.fresh_key(), first.principal)
    assert book.codes(key, rotated) == [Code.SCOPE_DENIED]


def test_quorum_can_replace_stolen_operator_key(book: Book) -> None:
    thief, second, third = book.operators
    key, planted = audit_key(book, thief)
    assert signed(book, thief, planted) == (Code.OK, 1)
    revoked = raw.key(raw.REVOKE, thief.key, thief.principal)
    assert signed(book, second, revoked) == (Code.OK, 1)
    assert signed(book, third, revoked) == (Code.OK, 0)
    assert signed(book, thief, planted) == (Code.KEY_REVOKED, 0)
    assert signed(book, second, planted) == (Code.OK, 1), "the thief's signature is gone"
    assert book.engine.key(key) is None
    fresh = book.fresh_key()
    added = raw.key(raw.ADD, fresh, thief.principal, scope=raw.OPERATE)
    assert signed(book, second, added) == (Code.OK, 1)
    assert signed(book, third, added) == (Code.OK, 0)
    assert signed(book, Person(thief.principal, fresh), planted) == (Code.OK, 0)


def test_operators_can_be_added_but_not_reduced_below_quorum(book: Book) -> None:
    first, second, third = book.operators
    key = book.fresh_key()
    ledger_id = LedgerId(book.genesis.ledger_id)
    principal = joined_operator_principal(ledger_id, PublicKey(key))
    record = raw.principal(principal, key, OPERATOR)
    assert signed(book, first, raw.principal(book.new_id(), key, OPERATOR))[0] == (
        Code.PRINCIPAL_MISMATCH
    )
    assert signed(book, first, record) == (Code.OK, 1)
    assert signed(book, second, record) == (Code.OK, 0)
    fourth = Person(principal, key)
    for leaving in (second, third):
        revoked = raw.key(raw.REVOKE, leaving.key, leaving.principal)
        assert signed(book, first, revoked) == (Code.OK, 1)
        assert signed(book, fourth, revoked) == (Code.OK, 0)
    last = raw.key(raw.REVOKE, fourth.key, fourth.principal)
    assert signed(book, first, last) == (Code.LAST_OWNER_KEY, 0)
    ending = raw.key(
        raw.ADD, book.fresh_key(), first.principal, scope=raw.OPERATE, until_ns=book.now_ns * 2
    )
    assert signed(book, first, ending) == (Code.EXPIRY_INVALID, 0)


def test_proposals_expire_after_one_week(book: Book) -> None:
    first, second, _ = book.operators
    _, record = audit_key(book, first)
    made = book.send(first.key, record)
    assert made.results[0].detail == 1
    at_ns = made.timestamp_ns + WEEK_NS
    assert book.send(second.key, record, at_ns=at_ns + 1).results[0].detail == 1


def test_open_proposals_per_operator_are_capped(book: Book) -> None:
    first, second, _ = book.operators
    records = [audit_key(book, first)[1] for _ in range(MAX_ORDERS + 1)]
    assert book.codes(first.key, *records) == [Code.OK] * MAX_ORDERS + [Code.CAP_EXCEEDED]
    assert signed(book, second, records[0]) == (Code.OK, 0)
    assert signed(book, first, records[-1]) == (Code.OK, 1)


def test_atomic_abort_rolls_back_proposal_signature(book: Book) -> None:
    first, second, _ = book.operators
    _, record = audit_key(book, first)
    bad = raw.zone(b"Z", 7, 0, 1 << 62, 0)
    kept = book.send(first.key, record, record, atomic=True)
    assert [result.detail for result in kept.results] == [1, 1]
    undone = book.send(second.key, record, bad, atomic=True)
    assert undone.codes == [Code.ATOMIC_ABORTED, Code.ZONE_STATE]
    assert signed(book, second, record) == (Code.OK, 0)


def test_v1_has_no_proposals(engine: MakeEngine) -> None:
    book = Book(engine, genesis_for_tests(operators=3, quorum=2))
    first = book.operator
    key, record = audit_key(book, first)
    assert signed(book, first, record) == (Code.OK, 0)
    assert book.engine.key(key) is not None
    for scope in (raw.OPERATE, raw.REGISTER):
        record = raw.key(raw.ADD, book.fresh_key(), first.principal, scope=scope)
        assert signed(book, first, record) == (Code.BAD_FIELD, 0)
    record = raw.principal(book.new_id(), book.fresh_key(), OPERATOR)
    assert signed(book, first, record) == (Code.BAD_FIELD, 0)
    assert signed(book, first, upgrade(2, [])) == (Code.UNKNOWN_KIND, 0)
