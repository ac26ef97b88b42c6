"""Key recovery: started by a RECOVERY key, cancelled by a veto, effective after a delay."""

import pytest
from tests.differential.book import SECOND_NS, Book, MakeEngine, Person, genesis_for_tests
from tests.differential.builders import raw, raw_recovery
from tests.differential.cases.recovery import PENDING_KEY, begin
from tests.differential.engines import KernelEngine

from tallystick_ledger.codes import Code
from tallystick_ledger.genesis import Caps
from tallystick_ledger.limits import MAX_RECOVERY_NS, MAX_U64, MIN_RECOVERY_NS
from tallystick_ledger.records import Scope
from tallystick_ledger.state_rows import KeyStatus, RecoveryRow, Table


def pending(book: Book) -> list[RecoveryRow]:
    return [RecoveryRow.decode(row) for row in book.engine.rows(Table.RECOVERY)]


def due_ns(book: Book) -> int:
    (row,) = pending(book)
    return row.due_ns


def pay(book: Book, person: Person | None = None) -> bytes:
    return raw.transfer((person or book.alice).account, book.bob.account, 1)


def is_active(book: Book, key: bytes) -> bool:
    row = book.engine.key(key)
    assert row is not None
    return row.status is KeyStatus.ACTIVE


def test_pending_recovery_row_has_new_key_and_due_time(book: Book) -> None:
    recovery_key = book.add_key(book.alice, raw.RECOVERY)
    record = raw_recovery.recover(PENDING_KEY, book.alice.principal, MAX_RECOVERY_NS)
    receipt = book.ok(recovery_key, record)
    (row,) = pending(book)
    assert (row.principal, row.key, row.recovery_key) == (
        book.alice.principal,
        PENDING_KEY,
        recovery_key,
    )
    assert (row.begun_at, row.due_ns) == (
        receipt.first_sequence,
        receipt.timestamp_ns + MAX_RECOVERY_NS,
    )
    assert book.engine.key(PENDING_KEY) is None


def test_recovery_takes_effect_at_exact_due_time(book: Book) -> None:
    """In one envelope, the record 1 ns before the due time is the old key's last valid one."""
    second = book.add_key(book.alice, raw.OWNER)
    spend = book.add_key(book.alice, raw.SPEND)
    recovery_key = begin(book, book.alice)
    receipt = book.send(book.alice.key, pay(book), pay(book), at_ns=due_ns(book) - 1)
    assert receipt.codes == [Code.OK, Code.KEY_REVOKED]
    assert pending(book) == []
    for old in (book.alice.key, second):
        row = book.engine.key(old)
        assert row is not None
        assert (row.status, row.revoked_at) == (KeyStatus.REVOKED, receipt.first_sequence + 1)
    row = book.engine.key(PENDING_KEY)
    assert row is not None
    assert (row.principal, row.scope, row.until_ns) == (book.alice.principal, Scope.OWNER, 0)
    assert row.registered_at == receipt.first_sequence + 1
    # Other keys stay valid until the new owner revokes them.
    assert book.codes(spend, pay(book)) == [Code.OK]
    assert book.codes(PENDING_KEY, pay(book)) == [Code.OK]
    revoke = raw.key(raw.REVOKE, recovery_key, book.alice.principal)
    assert book.codes(PENDING_KEY, revoke) == [Code.OK]


def test_recovered_key_is_usable_only_from_due_time(book: Book) -> None:
    begin(book, book.alice)
    book.now_ns = due_ns(book) - 1
    early = book.envelope(PENDING_KEY, raw.name(b"early"))
    late = book.envelope(PENDING_KEY, raw.name(b"late"))
    receipts = book.apply(early, late)
    assert [receipt.codes for receipt in receipts] == [[Code.UNKNOWN_KEY], [Code.OK]]


def test_unrelated_envelope_triggers_due_recovery(book: Book) -> None:
    begin(book, book.alice)
    book.send(book.fresh_key(), raw.tick(), at_ns=due_ns(book))
    assert not is_active(book, book.alice.key)
    assert is_active(book, PENDING_KEY)


def test_recovery_does_not_take_effect_mid_atomic_envelope(book: Book) -> None:
    """The old owner's records succeed, except a veto of a recovery that is already due."""
    begin(book, book.alice)
    records = [pay(book), pay(book)]
    receipt = book.send(book.alice.key, *records, atomic=True, at_ns=due_ns(book) - 1)
    assert receipt.codes == [Code.OK, Code.OK]
    assert len(pending(book)) == 1
    assert book.codes(book.alice.key, pay(book)) == [Code.KEY_REVOKED]


def test_due_recovery_cannot_be_vetoed(book: Book) -> None:
    begin(book, book.alice)
    records = [pay(book), raw_recovery.veto(PENDING_KEY)]
    receipt = book.send(book.alice.key, *records, atomic=True, at_ns=due_ns(book) - 1)
    assert receipt.codes == [Code.ATOMIC_ABORTED, Code.RECOVERY_NOT_FOUND]


def test_veto_just_before_due_time_succeeds(book: Book) -> None:
    begin(book, book.alice)
    veto = raw_recovery.veto(PENDING_KEY)
    assert book.codes(book.alice.key, veto, at_ns=due_ns(book) - 1) == [Code.OK]


def test_veto_cancels_recovery_and_revokes_recovery_key(book: Book) -> None:
    other = book.add_key(book.alice, raw.RECOVERY)
    thief = begin(book, book.alice)
    last_ns = due_ns(book)
    receipt = book.ok(book.alice.key, raw_recovery.veto(PENDING_KEY))
    assert pending(book) == []
    row = book.engine.key(thief)
    assert row is not None
    assert row.revoked_at == receipt.first_sequence
    again = raw_recovery.recover(PENDING_KEY, book.alice.principal)
    assert book.codes(thief, again) == [Code.KEY_REVOKED]
    assert book.codes(book.alice.key, pay(book), at_ns=last_ns + SECOND_NS) == [Code.OK]
    # The announced key is available again, and other RECOVERY keys still work.
    assert book.codes(other, again) == [Code.OK]


def test_revoking_key_with_pending_recovery_is_rejected(book: Book) -> None:
    """Only VETO cancels a recovery, so a revocation must not appear to have done so."""
    recovery_key = begin(book, book.alice)
    revoke = raw.key(raw.REVOKE, recovery_key, book.alice.principal)
    assert book.codes(book.alice.key, revoke) == [Code.RECOVERY_PENDING]
    assert book.codes(recovery_key, revoke) == [Code.RECOVERY_PENDING]
    other = book.add_key(book.alice, raw.RECOVERY)
    assert book.codes(other, raw.key(raw.REVOKE, other, book.alice.principal)) == [Code.OK]


def test_a_recovery_key_does_not_rotate(book: Book) -> None:
    """Otherwise a thief could create a second recovery key before the first is vetoed."""
    recovery_key = book.add_key(book.alice, raw.RECOVERY)
    until_ns = book.now_ns + 100 * SECOND_NS
    rotate = raw.key(raw.ROTATE, book.fresh_key(), book.alice.principal, until_ns=until_ns)
    assert book.codes(recovery_key, rotate) == [Code.SCOPE_DENIED]


def test_kill_spares_recovery_keys(book: Book) -> None:
    recovery_key = book.add_key(book.alice, raw.RECOVERY)
    agent = book.add_key(book.alice, raw.SPEND)
    assert book.codes(book.alice.key, raw.kill(recovery_key)) == [Code.KEY_NOT_FOUND]
    book.ok(book.alice.key, raw.kill(agent))
    assert book.codes(recovery_key, raw_recovery.recover(PENDING_KEY, book.alice.principal)) == [
        Code.OK
    ]


def test_recovery_completes_after_recovery_key_expires(book: Book) -> None:
    """As with a hold, a record signed by a then-valid key stays in effect."""
    recovery_key = book.add_key(book.alice, raw.RECOVERY, book.now_ns + 10 * SECOND_NS)
    record = raw_recovery.recover(PENDING_KEY, book.alice.principal)
    book.ok(recovery_key, record)
    assert book.codes(recovery_key, record, at_ns=book.now_ns + 20 * SECOND_NS) == [
        Code.KEY_EXPIRED
    ]
    assert book.codes(PENDING_KEY, pay(book), at_ns=due_ns(book)) == [Code.OK]


def test_recovery_revokes_owner_keys_added_during_delay(book: Book) -> None:
    begin(book, book.alice)
    added = book.add_key(book.alice, raw.OWNER)
    rotated = book.rotate_key(book.alice.key)
    book.send(book.node.key, raw.tick(), at_ns=due_ns(book))
    assert [is_active(book, key) for key in (added, rotated, PENDING_KEY)] == [False, False, True]


def test_recovery_works_without_active_owner_key(book: Book) -> None:
    recovery_key = book.add_key(book.alice, raw.RECOVERY)
    book.rotate_key(book.alice.key)  # to a key that nobody has
    book.ok(recovery_key, raw_recovery.recover(PENDING_KEY, book.alice.principal))
    assert book.codes(PENDING_KEY, pay(book), at_ns=due_ns(book)) == [Code.OK]


def test_pending_key_cannot_be_registered_by_others(book: Book) -> None:
    begin(book, book.alice)
    bob = book.bob.principal
    add = raw.key(raw.ADD, PENDING_KEY, bob, scope=raw.SPEND)
    rotate = raw.key(raw.ROTATE, PENDING_KEY, bob)
    assert book.codes(book.bob.key, add, rotate) == [Code.KEY_EXISTS] * 2
    envelope_id = book.new_id()
    principal_id = book.derived(book.operator.principal, envelope_id, 0)
    register = raw.principal(principal_id, PENDING_KEY)
    receipt = book.send(book.operator.key, register, envelope_id=envelope_id)
    assert receipt.codes == [Code.KEY_EXISTS]
    book.ok(book.alice.key, raw_recovery.veto(PENDING_KEY))
    assert book.codes(book.bob.key, add) == [Code.OK]


def test_pending_key_counts_toward_key_cap(engine: MakeEngine) -> None:
    book = Book(engine, genesis_for_tests(Caps(keys=4)))
    begin(book, book.alice)
    book.add_key(book.alice, raw.SPEND)
    more = raw.key(raw.ADD, book.fresh_key(), book.alice.principal, scope=raw.SPEND)
    assert book.codes(book.alice.key, more) == [Code.CAP_EXCEEDED]
    assert book.codes(book.alice.key, more, at_ns=due_ns(book)) == [Code.KEY_REVOKED]
    assert book.codes(PENDING_KEY, more) == [Code.CAP_EXCEEDED]


def test_atomic_abort_restores_vetoed_recovery(book: Book) -> None:
    recovery_key = begin(book, book.alice)
    before, digest = pending(book), book.engine.digest()
    bad = raw.transfer(book.alice.account, book.bob.account, 0)
    receipt = book.send(book.alice.key, raw_recovery.veto(PENDING_KEY), bad, atomic=True)
    assert receipt.codes == [Code.ATOMIC_ABORTED, Code.ZERO_AMOUNT]
    assert pending(book) == before
    assert is_active(book, recovery_key)
    assert book.engine.digest() != digest  # log time advanced
    other = book.add_key(book.bob, raw.RECOVERY)
    begun = raw_recovery.recover(b"another key that was not known..", book.bob.principal)
    bad = raw.patched(begun, 120, bytes(8))
    receipt = book.send(other, begun, bad, atomic=True)
    assert receipt.codes == [Code.ATOMIC_ABORTED, Code.BAD_FIELD]
    assert pending(book) == before
    assert book.codes(PENDING_KEY, pay(book), at_ns=due_ns(book)) == [Code.OK]


def test_several_due_recoveries_take_effect_at_same_record(book: Book) -> None:
    carol = book.customer()
    keys = [bytes((number,)) * 32 for number in (1, 2, 3)]
    for person, key, more_ns in zip((book.alice, book.bob, carol), keys, (9, 5, 7), strict=True):
        recovery_key = book.add_key(person, raw.RECOVERY)
        book.ok(
            recovery_key, raw_recovery.recover(key, person.principal, MIN_RECOVERY_NS + more_ns)
        )
    last_ns = max(row.due_ns for row in pending(book))
    receipt = book.send(book.node.key, raw.tick(), at_ns=last_ns)
    rows = [book.engine.key(key) for key in keys]
    assert {row and row.registered_at for row in rows} == {receipt.first_sequence}


def test_recovery_due_time_saturates_at_maximum_timestamp(book: Book) -> None:
    recovery_key = book.add_key(book.alice, raw.RECOVERY)
    record = raw_recovery.recover(PENDING_KEY, book.alice.principal)
    late_ns = MAX_U64 - MIN_RECOVERY_NS // 2
    envelope = book.envelope(recovery_key, record, valid_until_ns=MAX_U64)
    book.apply(envelope, at_ns=late_ns)
    assert due_ns(book) == MAX_U64


def test_snapshot_preserves_pending_recovery() -> None:
    book = Book(KernelEngine)
    begin(book, book.alice)
    assert isinstance(book.engine, KernelEngine)
    engine = book.engine
    assert engine.kernel.verify_invariants() == []
    book.engine = restored = engine.restarted()
    assert restored.digest() == engine.digest()
    assert restored.kernel.status().next_expiry_ns == due_ns(book)
    assert book.codes(PENDING_KEY, pay(book), at_ns=due_ns(book)) == [Code.OK]
    assert restored.kernel.verify_invariants() == []
    assert restored.kernel.status().next_expiry_ns == 0


@pytest.mark.parametrize("scope", [raw.SPEND, raw.READ, raw.CHANNEL_SCOPE])
def test_only_recovery_scope_can_start_recovery(book: Book, scope: int) -> None:
    key = book.add_key(book.alice, scope)
    record = raw_recovery.recover(PENDING_KEY, book.alice.principal)
    assert book.codes(key, record) == [Code.SCOPE_DENIED]
