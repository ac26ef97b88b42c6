"""Operators can change the reference retention window without breaking idempotency."""

from random import Random

import pytest
from tests.differential.book import SECOND_NS, Book, MakeEngine, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import reference_window
from tests.differential.engines import KernelEngine, SpecEngine

from tallystick_ledger.codes import Code
from tallystick_ledger.genesis import Caps

DAY_NS = 86_400 * SECOND_NS


@pytest.fixture
def book(engine: MakeEngine) -> Book:
    """A ledger that retains references for 100 s, at most two per principal."""
    return Book(engine, genesis_for_tests(Caps(references=2), rules_version=3))


def pay(book: Book, reference: int, after_s: int = 0) -> Code:
    """Pays with a reference, the given time after the last block."""
    record = raw.transfer(book.alice.account, book.bob.account, 1, reference, flags=raw.UNIQUE)
    return book.codes(book.alice.key, record, at_ns=book.now_ns + after_s * SECOND_NS)[0]


def order(book: Book, seconds: int, cap: int = 2) -> None:
    for operator in book.operators:
        book.ok(operator.key, reference_window(seconds * SECOND_NS, cap))


def test_longer_window_extends_existing_idempotency_keys(book: Book) -> None:
    assert pay(book, 1) == Code.OK
    order(book, 1_000)
    assert pay(book, 2, after_s=500) == Code.OK
    assert pay(book, 1, after_s=400) == Code.REFERENCE_USED, "after nine times the old window"
    assert pay(book, 1, after_s=101) == Code.OK
    assert pay(book, 2) == Code.REFERENCE_USED


def test_shorter_window_does_not_shorten_existing_idempotency_keys(book: Book) -> None:
    assert pay(book, 1) == Code.OK
    order(book, 10)
    assert pay(book, 1, after_s=90) == Code.REFERENCE_USED
    assert pay(book, 1, after_s=11) == Code.OK
    assert pay(book, 1, after_s=9) == Code.REFERENCE_USED
    assert pay(book, 1, after_s=2) == Code.OK, "the new window counts for what came after it"


def test_window_change_also_sets_idempotency_key_cap(book: Book) -> None:
    assert [pay(book, reference) for reference in (1, 2, 3)] == [
        Code.OK,
        Code.OK,
        Code.CAP_EXCEEDED,
    ]
    order(book, 100, cap=3)
    assert [pay(book, reference) for reference in (3, 4)] == [Code.OK, Code.CAP_EXCEEDED]


@pytest.mark.parametrize("seed", range(3))
def test_window_changes_never_expire_idempotency_key_early(engine: MakeEngine, seed: int) -> None:
    """A reused reference is rejected for at least the window in force at its first use."""
    rng = Random(seed)
    book = Book(engine, genesis_for_tests(Caps(references=1_000), rules_version=3))
    window_s, until_ns = 100, {}
    for _ in range(300):
        if rng.random() < 0.1:
            window_s = rng.choice((1, 5, 30, 200))
            order(book, window_s, cap=1_000)
        reference, after_s = rng.randrange(1, 20), rng.randrange(8)
        code, used_ns = pay(book, reference, after_s), book.now_ns
        if code == Code.OK:
            assert used_ns > until_ns.get(reference, 0)
            until_ns[reference] = used_ns + (window_s - 1) * SECOND_NS
    assert len(until_ns) == 19


def test_window_change_requires_operator_quorum_and_v3(engine: MakeEngine) -> None:
    record = reference_window(100 * SECOND_NS)
    old = Book(engine, genesis_for_tests(rules_version=2))
    assert old.codes(old.operator.key, record) == [Code.UNKNOWN_KIND]
    book = Book(engine, genesis_for_tests(operators=2, quorum=2, rules_version=3))
    assert book.send(book.operator.key, record).results[0].detail == 1
    assert book.send(book.operators[1].key, record).results[0].detail == 0
    assert book.codes(book.alice.key, record) == [Code.SCOPE_DENIED]


def test_out_of_range_window_or_cap_is_rejected(book: Book) -> None:
    sizes = (SECOND_NS - 1, SECOND_NS, 400 * DAY_NS, 400 * DAY_NS + 1)
    assert [book.codes(book.operator.key, reference_window(size))[0] for size in sizes] == [
        Code.BAD_FIELD,
        Code.OK,
        Code.OK,
        Code.BAD_FIELD,
    ]
    assert book.codes(book.operator.key, reference_window(SECOND_NS, cap=0)) == [Code.BAD_FIELD]


def test_a_failed_atomic_envelope_and_a_restart_keep_the_window() -> None:
    genesis = genesis_for_tests(rules_version=3)
    books = [Book(make, genesis) for make in (SpecEngine, KernelEngine)]
    digests = []
    for book in books:
        before = book.engine.digest()
        order(book, 1_000)
        wrong = reference_window(0)
        book.send(book.operator.key, reference_window(5 * SECOND_NS), wrong, atomic=True)
        digests.append((before, book.engine.digest()))
    assert digests[0] == digests[1]
    assert all(before != after for before, after in digests)
    kernel = books[1].engine
    assert isinstance(kernel, KernelEngine)
    assert kernel.kernel.status().reference_window_ns == 1_000 * SECOND_NS
    books[1].engine = kernel.restarted()
    for book in books:
        assert pay(book, 7) == Code.OK
        assert pay(book, 7, after_s=999) == Code.REFERENCE_USED
    assert len({book.engine.digest() for book in books}) == 1
