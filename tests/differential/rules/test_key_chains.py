"""Since version 2, a key's expiry and revocation also apply to all keys derived from it."""

from dataclasses import replace

import pytest
from tests.differential.book import SECOND_NS, Book, MakeEngine, genesis_for_tests
from tests.differential.builders import raw, raw_recovery
from tests.differential.engines import KernelEngine, SpecEngine

from tallystick_ledger.codes import Code
from tallystick_ledger.genesis import Caps
from tallystick_ledger.limits import ENDED_KEYS_FACTOR
from tallystick_ledger.state_rows import KeyRow, KeyStatus

KEYS = 6
ROTATING = (raw.OWNER, raw.SPEND, raw.METER_SCOPE, raw.PRICE_SCOPE, raw.CHANNEL_SCOPE)


def ledger(engine: MakeEngine, rules_version: int = 2) -> Book:
    caps = replace(Caps(), keys=KEYS)
    return Book(engine, genesis_for_tests(caps, rules_version=rules_version))


@pytest.fixture
def book(engine: MakeEngine) -> Book:
    return ledger(engine)


def row(book: Book, key: bytes) -> KeyRow:
    found = book.engine.key(key)
    assert found is not None
    return found


def active(book: Book, *keys: bytes) -> list[bool]:
    return [row(book, key).status is KeyStatus.ACTIVE for key in keys]


def rotated(book: Book, until_ns: int = 0) -> bytes:
    """Builds a ROTATE from one of Alice's keys to a new key."""
    return raw.key(raw.ROTATE, book.fresh_key(), book.alice.principal, until_ns=until_ns)


def revoked(book: Book, key: bytes) -> bytes:
    return raw.key(raw.REVOKE, key, book.alice.principal)


def later(book: Book) -> int:
    return book.now_ns + 10 * SECOND_NS


@pytest.mark.parametrize("scope", ROTATING)
def test_rotated_key_inherits_expiry(book: Book, scope: int) -> None:
    end_ns = later(book)
    first = book.add_key(book.alice, scope, end_ns)
    second = book.rotate_key(first, end_ns - SECOND_NS)
    third = book.rotate_key(second)
    assert [row(book, key).until_ns for key in (second, third)] == [end_ns, end_ns]
    assert book.codes(third, rotated(book), at_ns=end_ns) == [Code.KEY_EXPIRED]


@pytest.mark.parametrize("scope", ROTATING)
def test_key_can_be_rotated_only_once(book: Book, scope: int) -> None:
    first = book.add_key(book.alice, scope)
    second = book.rotate_key(first, later(book))
    assert book.codes(first, rotated(book)) == [Code.KEY_STATE]
    third = book.rotate_key(second, later(book))
    book.revoke_key(book.alice, third)
    assert book.codes(second, rotated(book)) == [Code.KEY_STATE], "also if the new one is gone"


@pytest.mark.parametrize("scope", ROTATING)
def test_revoking_key_revokes_its_rotation_successors(book: Book, scope: int) -> None:
    stolen, other = (book.add_key(book.alice, scope) for _ in range(2))
    second = book.rotate_key(stolen)
    third = book.rotate_key(second, later(book))
    fourth = book.rotate_key(third)
    assert active(book, stolen, second, third, fourth) == [False, True, False, True]
    book.revoke_key(book.alice, stolen)
    assert active(book, second, fourth, other) == [False, False, True]
    assert book.codes(book.alice.key, revoked(book, stolen)) == [Code.KEY_STATE]


def test_revoking_key_keeps_its_rotation_predecessors(book: Book) -> None:
    first = book.add_key(book.alice, raw.METER_SCOPE)
    second = book.rotate_key(first, later(book))
    third = book.rotate_key(second, later(book))
    book.revoke_key(book.alice, second)
    assert active(book, first, second, third) == [True, False, False]


def test_cascading_revocation_must_leave_an_owner_key(book: Book) -> None:
    """The check looks at the owners that remain after the whole revocation."""
    owner = book.alice.key
    heir = book.rotate_key(owner, later(book))
    assert book.codes(owner, revoked(book, owner)) == [Code.LAST_OWNER_KEY]
    book.ok(heir, revoked(book, owner))
    assert active(book, owner, heir) == [False, True], "who revokes an older key stays"


@pytest.mark.parametrize("scope", [raw.READ, raw.AUDIT])
def test_read_only_key_cannot_rotate(book: Book, scope: int) -> None:
    person = book.operator if scope == raw.AUDIT else book.alice
    key = book.add_key(person, scope)
    record = raw.key(raw.ROTATE, book.fresh_key(), person.principal)
    assert book.codes(key, record) == [Code.SCOPE_DENIED]
    book.ok(key, raw.key(raw.REVOKE, key, person.principal))


def test_key_slots_are_reserved_for_owner_and_recovery(book: Book) -> None:
    """Alice has her OWNER key, a RECOVERY key, and a SPEND key that a thief rotates."""
    vault = book.add_key(book.alice, raw.RECOVERY)
    spend = stolen = book.add_key(book.alice, raw.SPEND)
    for _ in range(KEYS - 3):
        spend = book.rotate_key(spend, later(book))
    assert book.codes(spend, rotated(book)) == [Code.CAP_EXCEEDED]
    assert book.codes(book.alice.key, rotated(book, later(book))) == [Code.CAP_EXCEEDED]
    recover = raw_recovery.recover(book.fresh_key(), book.alice.principal)
    assert book.codes(vault, recover) == [Code.OK]
    book.revoke_key(book.alice, stolen)
    book.add_key(book.alice, raw.SPEND, later(book))
    heir = book.rotate_key(book.alice.key)
    assert active(book, heir) == [True]


def test_number_of_inactive_keys_is_capped(book: Book) -> None:
    for _ in range(KEYS * ENDED_KEYS_FACTOR - 1):
        end_ns = book.now_ns + 1_000
        book.add_key(book.alice, raw.SPEND, end_ns)
        book.now_ns = end_ns
    added = raw.key(raw.ADD, book.fresh_key(), book.alice.principal, scope=raw.SPEND)
    assert book.codes(book.alice.key, added, rotated(book)) == [Code.CAP_EXCEEDED] * 2


def test_delegate_and_kill_reject_rotated_meter_key(book: Book) -> None:
    meter = book.rotate_key(book.add_key(book.alice, raw.METER_SCOPE))
    spend = book.rotate_key(book.add_key(book.alice, raw.SPEND))
    records = (raw.delegate(meter, spend), raw.delegate(spend, meter), raw.kill(meter))
    assert book.codes(book.alice.key, *records) == [Code.KEY_NOT_FOUND] * 3


def test_rotation_chains_survive_snapshot_restore() -> None:
    books = [ledger(make) for make in (SpecEngine, KernelEngine)]
    for book in books:
        first = book.add_key(book.alice, raw.METER_SCOPE)
        second = book.rotate_key(first, later(book))
        if isinstance(book.engine, KernelEngine):
            assert book.engine.kernel.verify_invariants() == []
            book.engine = book.engine.restarted()
        book.revoke_key(book.alice, first)
        assert active(book, second) == [False]
    assert books[0].engine.digest() == books[1].engine.digest()


def test_v1_does_not_propagate_expiry_or_revocation(engine: MakeEngine) -> None:
    book = ledger(engine, rules_version=1)
    end_ns = later(book)
    for scope in (raw.METER_SCOPE, raw.READ):
        first = book.add_key(book.alice, scope, end_ns)
        second = book.rotate_key(first, end_ns)
        assert row(book, second).until_ns == 0
        book.revoke_key(book.alice, first)
        assert active(book, second) == [True]
        assert book.codes(book.alice.key, revoked(book, first)) == [Code.KEY_STATE]
    third = book.rotate_key(second, end_ns)
    assert book.codes(second, rotated(book)) == [Code.CAP_EXCEEDED]
    for key in (second, third):
        book.revoke_key(book.alice, key)
    assert book.codes(book.alice.key, rotated(book)) == [Code.CAP_EXCEEDED]
