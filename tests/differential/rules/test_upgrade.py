"""A ledger upgrades to newer rules only with its operators' approval."""

import pytest
from tests.differential.book import OPERATORS, Book, MakeEngine, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import reference_window, upgrade
from tests.differential.engines import KernelEngine, SpecEngine

from tallystick_ledger.codes import Code
from tallystick_ledger.records.upgrade import Approval
from tallystick_ledger.signing.keys import SigningKey


@pytest.fixture
def book(engine: MakeEngine) -> Book:
    """A ledger created with rules version 1, with three operators and a quorum of two."""
    return Book(engine, genesis_for_tests(operators=3, quorum=2))


def approvals(book: Book, *keys: SigningKey, version: int = 2) -> list[bytes]:
    made = [Approval.sign(key, book.genesis.ledger_id, version) for key in keys]
    return [each.encode() for each in sorted(made, key=lambda each: each.key)]


def change_over(book: Book, *approving: bytes, version: int = 2, block_version: int = 2) -> Code:
    """Sends an UPGRADE as the first record of a block that follows the new rules."""
    before, book.rules_version = book.rules_version, block_version
    try:
        return book.codes(book.operator.key, upgrade(version, approving))[0]
    except ValueError:
        book.rules_version = before
        raise


def test_two_of_three_operators_can_upgrade_rules(book: Book) -> None:
    first, second, _ = OPERATORS[:3]
    assert change_over(book, *approvals(book, first, second)) == Code.OK
    record = raw.key(raw.ADD, book.fresh_key(), book.operator.principal, scope=raw.AUDIT)
    assert book.send(book.operator.key, record).results[0].detail == 1, "two have to sign by now"
    again = upgrade(2, approvals(book, first, second))
    assert book.codes(book.operator.key, again) == [Code.RULES_STATE]


def test_upgrade_without_valid_quorum_is_rejected(book: Book) -> None:
    first, second, third, stranger = OPERATORS
    wrong = {
        "too few": approvals(book, first),
        "a stranger": approvals(book, first, second, stranger),
        "for another version": approvals(book, first, second, version=3),
        "twice the same": approvals(book, first) * 2,
        "descending": approvals(book, first, second, third)[::-1],
        "a bad signature": [approvals(book, first)[0], bytes(104)],
        "not padded": [each[:-1] + b"\1" for each in approvals(book, first, second)],
        "none": [],
    }
    digest = book.engine.digest()
    for why, given in wrong.items():
        with pytest.raises(ValueError, match="rules"):
            change_over(book, *given)
        assert book.engine.digest() == digest, why
    with pytest.raises(ValueError, match="rules"):
        change_over(book, *approvals(book, first, second), version=3)
    book.rules_version = 2
    with pytest.raises(ValueError, match="rules"):
        book.ok(book.alice.key, raw.transfer(book.alice.account, book.bob.account, 1))


def test_rules_downgrade_is_rejected(book: Book) -> None:
    assert change_over(book, *approvals(book, *OPERATORS[:3])) == Code.OK
    book.rules_version = 1
    with pytest.raises(ValueError, match="rules"):
        book.ok(book.alice.key, raw.transfer(book.alice.account, book.bob.account, 1))


def test_engines_agree_and_snapshot_preserves_rules_version() -> None:
    books = [Book(make, genesis_for_tests()) for make in (SpecEngine, KernelEngine)]
    for book in books:
        assert change_over(book, *approvals(book, OPERATORS[0])) == Code.OK
    spec, kernel = (book.engine for book in books)
    assert spec.digest() == kernel.digest()
    assert isinstance(kernel, KernelEngine)
    books[1].engine = kernel.restarted()
    for book in books:
        book.ok(book.alice.key, raw.transfer(book.alice.account, book.bob.account, 1))
    assert books[0].engine.digest() == books[1].engine.digest()
    assert kernel.kernel.verify_invariants() == []


# -- version 3, which the current operators must approve ------------------------------------------


@pytest.fixture
def second_version(engine: MakeEngine) -> Book:
    """A ledger on rules version 2, with three operators and a quorum of two."""
    return Book(engine, genesis_for_tests(rules_version=2, operators=3, quorum=2))


def to_third(book: Book, *keys: SigningKey) -> Code:
    return change_over(book, *approvals(book, *keys, version=3), version=3, block_version=3)


def is_third(book: Book) -> bool:
    """Whether the ledger accepts a record that only version 3 has."""
    codes = book.codes(OPERATORS[0].public_key, reference_window(book.now_ns % 10**9 + 10**9))
    assert codes in ([Code.OK], [Code.UNKNOWN_KIND])
    return codes == [Code.OK]


def order(book: Book, record: bytes) -> None:
    for operator in (OPERATORS[0], OPERATORS[2]):
        book.ok(operator.public_key, record)


def leaves(book: Book, key: SigningKey) -> None:
    order(book, raw.key(raw.REVOKE, key.public_key, book.principal_of(key.public_key)))


def test_former_operator_approval_does_not_count(second_version: Book) -> None:
    """A former operator's approval is valid against the genesis, but the old rules stay."""
    book, (first, gone, second) = second_version, OPERATORS[:3]
    leaves(book, gone)
    assert to_third(book, first, gone) == Code.RULES_STATE
    assert not is_third(book)
    again = [approvals(book, *keys, version=3) for keys in ((second, gone), (first, second))]
    sent = [book.codes(first.public_key, upgrade(3, given)) for given in again]
    assert sent == [[Code.RULES_STATE], [Code.OK]]
    assert is_third(book)
    assert book.codes(first.public_key, upgrade(3, again[1])) == [Code.RULES_STATE]


def test_added_operator_approval_counts_once(second_version: Book) -> None:
    """Genesis keys admit the new block version, and the current operators activate its rules."""
    book, (first, lost, third) = second_version, OPERATORS[:3]
    new, other = SigningKey(b"n" * 32), SigningKey(b"o" * 32)
    for key in (new, other):
        principal = book.principal_of(third.public_key)
        order(book, raw.key(raw.ADD, key.public_key, principal, scope=raw.OPERATE))
    leaves(book, lost)
    assert to_third(book, first, lost) == Code.RULES_STATE
    one = upgrade(3, approvals(book, new, other, version=3))
    two = upgrade(3, approvals(book, first, new, version=3))
    pay = raw.transfer(book.alice.account, book.bob.account, 1)
    assert book.codes(third.public_key, one) == [Code.RULES_STATE], "two keys of one operator"
    behind = book.apply(book.envelope(book.alice.key, pay), book.envelope(third.public_key, two))
    assert [each.codes for each in behind] == [[Code.OK]] * 2
    assert is_third(book)


def test_unapproved_upgrade_stays_inactive_after_snapshot_restore() -> None:
    genesis = genesis_for_tests(rules_version=2, operators=3, quorum=2)
    books = [Book(make, genesis) for make in (SpecEngine, KernelEngine)]
    for book in books:
        leaves(book, OPERATORS[1])
        assert to_third(book, *OPERATORS[:2]) == Code.RULES_STATE
        if isinstance(book.engine, KernelEngine):
            assert book.engine.kernel.status().log_version == 3
            assert book.engine.kernel.status().rules_version == 2
            book.engine = book.engine.restarted()
        assert not is_third(book)
        agreed = upgrade(3, approvals(book, OPERATORS[0], OPERATORS[2], version=3))
        assert book.codes(OPERATORS[0].public_key, agreed) == [Code.OK]
        if isinstance(book.engine, KernelEngine):
            book.engine = book.engine.restarted()
        assert is_third(book)
    assert books[0].engine.digest() == books[1].engine.digest()
