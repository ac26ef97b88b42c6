"""Since rules version 4, signatures on pending proposals can be taken back."""

import pytest
from tests.differential.book import Book, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import (
    ceiling,
    quorum,
    withdraw,
)
from tests.differential.rules.setups import enact, restart

from tallystick_ledger.codes import Code
from tallystick_ledger.limits import MAX_ORDERS, MAX_SIGNED_ORDERS
from tallystick_ledger.results import Result
from tallystick_ledger.state_rows import OrderRow, Table


def ledger(engine, version=4, needed=2):
    return Book(engine, genesis_for_tests(rules_version=version, operators=3, quorum=needed))


def signers(book):
    rows = sorted(map(OrderRow.decode, book.engine.rows(Table.ORDER)), key=lambda x: x.proposed_at)
    places = {each.principal: place for place, each in enumerate(book.operators)}
    return [[places[each] for each in row.signers if any(each)] for row in rows]


def add_key(book, operator, scope=raw.OPERATE):
    key = book.fresh_key()
    enact(book, raw.key(raw.ADD, key, operator.principal, scope=scope))
    return key


@pytest.mark.parametrize(("version", "missing"), [(3, 0), (4, 1)])
def test_a_rival_cannot_complete_what_a_replaced_key_signed(engine, version, missing):
    book = ledger(engine, version)
    robbed = book.operators[2]
    book.ok(robbed.key, quorum(1))
    add_key(book, robbed)
    enact(book, raw.key(raw.REVOKE, robbed.key, robbed.principal))
    restart(book)
    assert book.send(book.operator.key, quorum(1)).results == [Result(Code.OK, missing)]


def test_only_a_completed_revocation_of_an_operate_key_voids(engine):
    book = ledger(engine)
    first, second, third = book.operators
    book.ok(third.key, quorum(1))
    enact(book, raw.key(raw.REVOKE, add_key(book, third, raw.AUDIT), third.principal))
    revocation = raw.key(raw.REVOKE, third.key, third.principal)
    book.ok(first.key, quorum(2), revocation)
    book.send(second.key, revocation, raw.tick(), atomic=True)
    assert signers(book) == [[2], [0], [0]]
    book.ok(second.key, revocation)
    assert signers(book) == [[0]]


def test_an_operator_that_signs_last_revokes_several_of_its_keys(engine):
    book = ledger(engine)
    own = book.operators[2]
    spare, new = add_key(book, own), add_key(book, own)
    for signer in (book.operator.key, new):
        book.ok(signer, *(raw.key(raw.REVOKE, key, own.principal) for key in (own.key, spare)))
    assert signers(book) == []
    assert book.codes(spare, quorum(1)) == [Code.KEY_REVOKED]


def test_an_operator_withdraws_only_its_own_signature(engine):
    book = ledger(engine, needed=3)
    first, second, third = (each.key for each in book.operators)
    record = withdraw(book.next_sequence)
    enact(book, quorum(1))
    assert book.codes(third, record) == [Code.SIGNATURE_NOT_FOUND]
    assert book.codes(first, record, record) == [Code.OK, Code.SIGNATURE_NOT_FOUND]
    book.ok(third, quorum(1))
    restart(book)
    assert signers(book) == [[1, 2]]
    for key in (second, third):
        book.ok(key, record)
    assert signers(book) == []


def test_passing_proposals_on_cannot_fill_the_table(engine):
    book = ledger(engine, needed=3)
    first, second, third = (each.key for each in book.operators)
    for start in range(0, MAX_SIGNED_ORDERS, MAX_ORDERS):
        number = book.next_sequence
        enact(book, *(ceiling(book.usd, start + each) for each in range(MAX_ORDERS)))
        book.ok(first, *(withdraw(number + each) for each in range(MAX_ORDERS)))
    book.ok(first, quorum(2))
    assert book.codes(second, quorum(2), ceiling(book.usd, 0)) == [Code.CAP_EXCEEDED, Code.OK]
    book.ok(third, quorum(2))
    assert book.send(second, quorum(2)).results == [Result()]
