"""Since version 3, ended keys are evicted, so a principal never runs out of key slots."""

from dataclasses import replace
from itertools import chain

import pytest
from tests.differential.book import SECOND_NS, Book, MakeEngine, Person, genesis_for_tests
from tests.differential.builders import raw, raw_recovery
from tests.differential.engines import KernelEngine, SpecEngine
from tests.differential.rules.key_churn import ALL, KEYS, added, churn

from tallystick_ledger.codes import Code
from tallystick_ledger.genesis import Caps
from tallystick_ledger.limits import KEY_MEMORY_NS, MAX_KEY_SEARCHES
from tallystick_ledger.state_rows import Table


def ledger(engine: MakeEngine, rules_version: int = 3) -> Book:
    return Book(engine, genesis_for_tests(replace(Caps(), keys=KEYS), rules_version=rules_version))


@pytest.fixture
def book(engine: MakeEngine) -> Book:
    return ledger(engine)


def rotated(book: Book) -> bytes:
    return raw.key(raw.ROTATE, book.fresh_key(), book.alice.principal)


def used_up(book: Book) -> list[bytes]:
    """Fills Alice's key slots, then revokes the keys other than her OWNER key."""
    keys = [book.add_key(book.alice, raw.CHANNEL_SCOPE) for _ in range(KEYS - 1)]
    while len(keys) < ALL - 1:
        book.revoke_key(book.alice, keys[-1])
        keys.append(book.add_key(book.alice, raw.CHANNEL_SCOPE))
    for key in (*keys[: KEYS - 2], keys[-1]):
        book.revoke_key(book.alice, key)
    return keys


@pytest.mark.parametrize("rules_version", [2, 3])
def test_inactive_keys_without_descendants_are_evicted_immediately(
    engine: MakeEngine, rules_version: int
) -> None:
    book = ledger(engine, rules_version)
    keys = used_up(book)
    expected = Code.OK if rules_version == 3 else Code.CAP_EXCEEDED
    assert book.codes(book.alice.key, added(book), rotated(book)) == [expected] * 2
    assert (book.engine.key(keys[0]) is None) == (rules_version == 3)
    if rules_version == 2:
        book.now_ns += KEY_MEMORY_NS + SECOND_NS
        assert book.codes(book.alice.key, added(book)) == [Code.CAP_EXCEEDED], "permanently"


def test_evicted_key_cannot_be_registered_again(book: Book) -> None:
    keys = used_up(book)
    book.now_ns += KEY_MEMORY_NS + SECOND_NS
    assert book.codes(book.alice.key, added(book, keys[0])) == [Code.KEY_EXISTS]
    book.ok(book.alice.key, added(book))
    assert len(book.engine.rows(Table.FORGOTTEN_KEY)) == 1, "one makes room for one"
    assert book.codes(keys[0], rotated(book)) == [Code.UNKNOWN_KEY]
    again = raw.key(raw.ROTATE, keys[0], book.alice.principal)
    assert book.codes(book.alice.key, added(book, keys[0]), again) == [Code.KEY_EXISTS] * 2
    vault = book.add_key(book.alice, raw.RECOVERY)
    heir = raw_recovery.recover(keys[0], book.alice.principal)
    assert book.codes(vault, heir) == [Code.KEY_EXISTS]
    thief = book.new_id()
    mine = raw.principal(book.derived(book.operator.principal, thief, 0), keys[0])
    sent = book.send(book.operator.key, mine, envelope_id=thief)
    assert sent.codes == [Code.KEY_EXISTS]


def test_each_record_evicts_only_the_oldest_inactive_key(book: Book) -> None:
    """Evicting thousands of keys in one record would cost as much as 10,000 payments."""
    keys = used_up(book)
    book.now_ns += KEY_MEMORY_NS + SECOND_NS
    for gone in range(1, 4):
        book.ok(book.alice.key, added(book))
        left = [key for key in keys if book.engine.key(key) is not None]
        assert left == keys[gone:]


def test_key_evictions_per_block_are_limited(book: Book) -> None:
    """Each eviction scans all keys, even if rolled back, so a full block would take seconds."""
    used_up(book)
    keys = [book.fresh_key() for _ in range(MAX_KEY_SEARCHES + 1)]
    revoked = [raw.key(raw.REVOKE, key, book.alice.principal) for key in keys]
    pairs = zip((added(book, key) for key in keys), revoked, strict=True)
    codes = book.codes(book.alice.key, *chain.from_iterable(pairs))
    assert codes == [Code.OK] * 2 * MAX_KEY_SEARCHES + [Code.CAP_EXCEEDED, Code.KEY_NOT_FOUND]
    assert book.codes(book.alice.key, added(book)) == [Code.OK]


def test_atomic_abort_rolls_back_key_eviction(book: Book) -> None:
    keys = used_up(book)
    book.now_ns += KEY_MEMORY_NS + SECOND_NS
    impossible = raw.transfer(book.alice.account, book.bob.account, 10**9)
    before = book.engine.rows(Table.KEY)
    records = (added(book), added(book), impossible)
    (receipt,) = book.apply(book.envelope(book.alice.key, *records, atomic=True))
    assert receipt.codes[-1] == Code.INSUFFICIENT_FUNDS
    assert book.engine.rows(Table.KEY) == before
    assert book.codes(book.alice.key, raw.key(raw.REVOKE, keys[0], book.alice.principal)) == [
        Code.KEY_STATE
    ]
    book.ok(book.alice.key, added(book))


def test_exhausted_rotations_of_one_key_do_not_block_other_keys(book: Book) -> None:
    """After a stolen key uses up its rotations, other keys can still rotate immediately."""
    honest, stolen = (book.add_key(book.alice, raw.SPEND) for _ in range(2))
    thief = book.rotate_key(book.rotate_key(stolen))
    assert book.codes(thief, rotated(book)) == [Code.CAP_EXCEEDED]
    assert book.codes(honest, rotated(book)) == [Code.OK]
    assert book.codes(book.alice.key, added(book), rotated(book)) == [Code.OK] * 2


def test_repeated_rotation_evicts_intermediate_keys(book: Book) -> None:
    """A rotation chain keeps its first key and evicts the intermediate ones."""
    first = newest = book.add_key(book.alice, raw.SPEND)
    for _ in range(5):
        newest = book.rotate_key(newest)
        book.now_ns += KEY_MEMORY_NS + SECOND_NS
    kept = [book.engine.key(key) is not None for key in (first, newest)]
    assert kept == [True, True]
    assert len(book.engine.rows(Table.FORGOTTEN_KEY)) == 3


def test_active_rotation_chain_keeps_its_first_key_and_limits(book: Book) -> None:
    """The chain's limits and parent key therefore persist, however old its first key is."""
    above, first = (book.add_key(book.alice, raw.SPEND) for _ in range(2))
    book.ok(book.alice.key, raw.delegate(first, above))
    book.ok(book.alice.key, raw.limit(raw.OF_KEY, raw.TOTAL, first, book.usd, 10))
    second = book.rotate_key(first)
    churn(book)
    book.now_ns += KEY_MEMORY_NS + SECOND_NS
    book.ok(book.alice.key, added(book))
    pay = raw.transfer(book.alice.account, book.bob.account, 11)
    assert book.codes(second, pay) == [Code.LIMIT_EXCEEDED]
    book.ok(book.alice.key, raw.kill(above))
    churn(book)
    for _ in range(4):  # unreferenced keys are evicted first
        book.now_ns += KEY_MEMORY_NS + SECOND_NS
        churn(book)
    assert [book.engine.key(key) for key in (above, first, second)] == [None] * 3
    assert book.engine.limits(book.alice.principal) == []


def test_key_with_pending_recovery_is_not_evicted(book: Book) -> None:
    until_ns = book.now_ns + 10 * SECOND_NS
    vault = book.add_key(book.alice, raw.RECOVERY, until_ns)
    heir = book.fresh_key()
    delay_ns = 20 * 86_400 * SECOND_NS
    book.ok(vault, raw_recovery.recover(heir, book.alice.principal, delay_ns))
    churn(book)
    book.now_ns += KEY_MEMORY_NS + 20 * SECOND_NS
    book.ok(book.alice.key, added(book), raw_recovery.veto(heir))
    row = book.engine.key(vault)
    assert row is not None
    assert row.until_ns == until_ns


def test_engines_agree_and_snapshot_preserves_evicted_keys() -> None:
    books = [ledger(make) for make in (SpecEngine, KernelEngine)]
    for book in books:
        payer = Person(book.alice.principal, book.alice.key, book.alice.account)
        key = book.channel_key(payer)
        channel = book.channel(payer, book.bob, 10, key)
        book.revoke_key(payer, key.public_key)
        churn(book)
        book.now_ns += KEY_MEMORY_NS + SECOND_NS
        book.ok(book.alice.key, added(book))
        if isinstance(book.engine, KernelEngine):
            assert book.engine.kernel.verify_invariants() == []
            book.engine = book.engine.restarted()
        assert book.codes(book.alice.key, added(book, key.public_key)) == [Code.KEY_EXISTS]
        assert book.codes(book.alice.key, raw.top_up(channel, 1)) == [Code.KEY_STATE]
        assert book.codes(book.bob.key, book.voucher(key, channel, 10)) == [Code.OK]
    assert books[0].engine.digest() == books[1].engine.digest()
