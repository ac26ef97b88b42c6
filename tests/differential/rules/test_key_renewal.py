"""Since version 5, a key's expiry can be postponed in place."""

import pytest
from tests.differential.book import SECOND_NS, Book, genesis_for_tests
from tests.differential.builders import raw

from tallystick_ledger.codes import Code
from tallystick_ledger.genesis import Caps

LIFETIME_NS = 10 * SECOND_NS


@pytest.fixture
def book(engine):
    return Book(engine, genesis_for_tests(rules_version=5))


def expiring(book, scope=raw.SPEND):
    return book.add_key(book.alice, scope, book.now_ns + LIFETIME_NS)


def renewal(book, key, later_ns=LIFETIME_NS, **fields):
    until_ns = book.engine.key(key).until_ns + later_ns
    return raw.key(raw.RENEW, key, book.principal_of(key), until_ns=until_ns, **fields)


def pay(book, key, amount):
    (code,) = book.codes(key, raw.transfer(book.alice.account, book.bob.account, amount))
    return code


def test_an_expired_key_works_again_and_keeps_what_it_has_spent(book):
    key = expiring(book)
    book.ok(book.alice.key, raw.limit(raw.OF_KEY, raw.TOTAL, key, book.usd, 10))
    assert pay(book, key, 7) is Code.OK
    book.now_ns += LIFETIME_NS
    assert pay(book, key, 1) is Code.KEY_EXPIRED
    record = renewal(book, key)
    book.ok(book.alice.key, record, record)
    assert [pay(book, key, amount) for amount in (4, 3)] == [Code.LIMIT_EXCEEDED, Code.OK]
    book.now_ns += LIFETIME_NS
    assert pay(book, key, 1) is Code.KEY_EXPIRED


@pytest.mark.parametrize(
    ("version", "codes"),
    [(4, [Code.BAD_FIELD] * 3), (5, [Code.OK, Code.RESERVED_NONZERO, Code.BAD_FIELD])],
)
def test_it_has_no_proof_and_no_scope(engine, version, codes):
    book = Book(engine, genesis_for_tests(rules_version=version))
    key = expiring(book)
    shapes = ({}, {"possession": b"\1" * 64}, {"scope": raw.SPEND})
    assert book.codes(book.alice.key, *(renewal(book, key, **x) for x in shapes)) == codes


def test_an_expiry_is_only_postponed_and_never_set_or_removed(book):
    key, lasting = expiring(book), book.add_key(book.alice, raw.SPEND)
    until_ns = book.engine.key(key).until_ns
    records = (
        renewal(book, key, -1),
        renewal(book, key, -until_ns),
        renewal(book, lasting, until_ns),
    )
    assert book.codes(book.alice.key, *records) == [Code.EXPIRY_INVALID] * 3
    past = book.codes(book.alice.key, renewal(book, key, 5), at_ns=until_ns + 5)
    assert past == [Code.EXPIRY_INVALID]


def test_a_revoked_or_replaced_key_stays_dead(book):
    revoked, replaced = expiring(book), expiring(book)
    book.revoke_key(book.alice, revoked)
    successor = book.rotate_key(replaced, book.now_ns + SECOND_NS)
    codes = book.codes(book.alice.key, *(renewal(book, x) for x in (revoked, replaced, successor)))
    assert codes == [Code.KEY_STATE, Code.KEY_STATE, Code.OK]


def test_only_an_owner_key_of_the_same_principal_renews(book):
    key, owner = expiring(book), expiring(book, raw.OWNER)
    foreign = raw.key(raw.RENEW, key, book.bob.principal, until_ns=2**63)
    assert book.codes(key, renewal(book, key)) == [Code.SCOPE_DENIED]
    assert book.codes(book.bob.key, foreign) == [Code.KEY_NOT_FOUND]
    book.ok(owner, renewal(book, owner))


def test_reviving_a_key_needs_room_among_the_active_keys(engine):
    book = Book(engine, genesis_for_tests(Caps(keys=2), rules_version=5))
    old = expiring(book)
    book.now_ns += LIFETIME_NS
    new = expiring(book)
    codes = book.codes(book.alice.key, renewal(book, old), renewal(book, new))
    assert codes == [Code.CAP_EXCEEDED, Code.OK]
    book.revoke_key(book.alice, new)
    book.ok(book.alice.key, renewal(book, old))


def test_an_operators_key_needs_a_quorum(engine):
    book = Book(engine, genesis_for_tests(rules_version=5, operators=3, quorum=2))
    key, until_ns, first = book.fresh_key(), book.now_ns + LIFETIME_NS, book.operator
    for each in book.operators[:2]:
        book.ok(
            each.key, raw.key(raw.ADD, key, first.principal, scope=raw.AUDIT, until_ns=until_ns)
        )
    record, seen = raw.key(raw.RENEW, key, first.principal, until_ns=until_ns + 1), []
    for each in book.operators[1:]:
        book.ok(each.key, record)
        seen.append(book.engine.key(key).until_ns)
    assert seen == [until_ns, until_ns + 1]
