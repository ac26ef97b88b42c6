"""The operators in office, and only they, raise the headers' version to 4."""

import pytest
from tests.differential.book import OPERATORS, Book, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import (
    approved_upgrade,
    ceiling,
    quorum,
    withdraw,
)
from tests.differential.rules.setups import enact, restart

from tallystick_ledger.codes import Code
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import Table

FOUNDERS = sorted(OPERATORS[:3], key=lambda each: each.public_key)  # as in the genesis
NEW = [SigningKey(bytes([number]) * 32) for number in (21, 22, 23)]


def ledger(engine, version):
    return Book(engine, genesis_for_tests(rules_version=version, operators=3, quorum=2))


def upgrade(book, version, *keys):
    book.rules_version = version
    record = approved_upgrade(book.genesis.ledger_id, version, *keys)
    (code,) = book.codes(keys[0].public_key, record)
    restart(book)
    return code


def assert_unapproved(book, *keys):
    """The block is invalid with version 4 in its header, and changes no rules with version 3."""
    digest = book.engine.digest()
    with pytest.raises(ValueError, match="rules version 4"):
        upgrade(book, 4, *keys)
    assert book.engine.digest() == digest
    book.rules_version = 3
    record = approved_upgrade(book.genesis.ledger_id, 4, *keys)
    codes = book.codes(keys[0].public_key, record, withdraw(1))
    assert codes == [Code.RULES_STATE, Code.UNKNOWN_KIND]


def revocation(operator):
    return raw.key(raw.REVOKE, operator.key, operator.principal)


def test_later_operators_upgrade_and_founders_do_not(engine):
    book = ledger(engine, 3)
    for key, place in zip(NEW, (0, 1, 1), strict=True):
        principal = book.operators[place].principal
        enact(book, raw.key(raw.ADD, key.public_key, principal, scope=raw.OPERATE))
    for key in NEW[:2]:
        book.ok(key.public_key, *map(revocation, book.operators))
    assert_unapproved(book, NEW[0], *FOUNDERS)
    assert_unapproved(book, NEW[1], NEW[2])
    assert upgrade(book, 4, *NEW[:2], FOUNDERS[0]) == Code.OK
    assert upgrade(book, 4, *NEW[:2]) == Code.RULES_STATE
    assert not book.engine.rows(Table.CHANGE_OVER)


@pytest.mark.parametrize("change", [revocation, lambda _: quorum(3)])
def test_the_state_directly_before_the_block_decides(engine, change):
    book, keys = ledger(engine, 3), (FOUNDERS[0], FOUNDERS[2])
    earlier, record = book.copy(), change(book.operators[2])
    enact(book, record)
    assert_unapproved(book, *keys)
    earlier.rules_version = 4
    first = earlier.envelope(book.operator.key, approved_upgrade(book.genesis.ledger_id, 4, *keys))
    racing = [earlier.envelope(each.key, record) for each in book.operators[:2]]
    with pytest.raises(ValueError, match="rules version 4"):
        earlier.apply(*racing, first)
    assert [each.codes for each in earlier.apply(first, *racing)] == [[Code.OK]] * 3


def test_version_3_must_be_in_force_and_keeps_its_row(engine):
    book = ledger(engine, 2)
    with pytest.raises(ValueError, match="rules version 4"):
        upgrade(book.copy(), 4, *FOUNDERS)
    enact(book, revocation(book.operators[2]))
    assert upgrade(book, 3, FOUNDERS[0], FOUNDERS[2]) == Code.RULES_STATE
    assert_unapproved(book, *FOUNDERS[:2])
    assert upgrade(book, 3, *FOUNDERS[:2]) == Code.OK
    (third,) = book.engine.rows(Table.CHANGE_OVER)
    assert upgrade(book, 4, *FOUNDERS[:2]) == Code.OK
    assert [*book.engine.rows(Table.CHANGE_OVER)] == [third]
    enact(book, ceiling(book.usd, 0))
