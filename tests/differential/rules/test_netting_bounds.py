"""Per-block limits on an issuer's netting since rules version 3, on both engines."""

import pytest
from tests.differential.book import SECOND_NS, Book, MakeEngine, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.engines import KernelEngine, SpecEngine
from tests.differential.rules.netting_ring import Ring

from tallystick_ledger.codes import Code
from tallystick_ledger.limits import MAX_CITED_RECORDS, MAX_NETTED, MAX_WAITING_DISPUTES

MEMBERS = 128
TURNS = MAX_NETTED // MEMBERS // 2


def crowded(engine: MakeEngine, version: int) -> Ring:
    """A unit with 128 members, three of whom owe each other."""
    ring = Ring(Book(engine, genesis_for_tests(rules_version=version)))
    book = ring.book
    person = book.register()
    count = MEMBERS - len(ring.members)
    ids = book.ok(
        person.key, *[raw.open_account(ring.unit), raw.open_account(book.usd)] * count
    ).ids
    pairs = list(zip(ids[::2], ids[1::2], strict=True))
    book.ok(book.bank.key, *(raw.credit_limit(ring.unit, account, 1) for account, _ in pairs))
    book.ok(person.key, *(raw.join(*pair, 1) for pair in pairs))
    return ring


def turns(ring: Ring, first: int, count: int) -> list[bytes]:
    """Closes and settles the given number of empty windows."""
    return [
        record
        for window in range(first, first + count)
        for record in (raw.window_close(ring.unit, window), ring.book.settle(ring.unit, window, []))
    ]


def test_netting_work_per_block_is_limited(engine: MakeEngine) -> None:
    ring = crowded(engine, 3)
    book, bank = ring.book, ring.book.bank.key
    codes = book.codes(bank, *turns(ring, 1, TURNS + 1))
    assert codes == [Code.OK] * 2 * TURNS + [Code.NETTING_FULL, Code.WINDOW_STATE]
    ring.pay(ring.alice, ring.bob, 60)
    ring.spend(ring.alice)
    ring.close(TURNS + 1)
    fail = raw.fail(ring.unit, TURNS + 1, ring.alice.account)
    # Rolled-back work still counts.
    undone = [book.envelope(bank, fail, fail, atomic=True) for _ in range(2 * TURNS)]
    receipts = book.apply(*undone, book.envelope(bank, fail))
    assert {receipt.codes[1] for receipt in receipts[:-1]} == {Code.MEMBER_CAN_PAY}
    assert receipts[-1].codes == [Code.NETTING_FULL]
    assert book.codes(bank, fail) == [Code.OK]


def test_per_block_netting_limit_is_per_issuer(engine: MakeEngine) -> None:
    ring = crowded(engine, 3)
    book, bank, other = ring.book, ring.book.bank, ring.book.register()
    made = raw.unit(
        other.principal, b"OWED".ljust(16, b"\0"), settlement=book.usd, flags=raw.DEFERRED
    )
    owed, second = book.ok(book.operator.key, made).ids[0], book.deferred_unit(b"SECOND")
    receipts = book.apply(
        book.envelope(bank.key, *turns(ring, 1, TURNS)),
        book.envelope(bank.key, raw.window_close(second, 1)),
        book.envelope(other.key, raw.window_close(owed, 1)),
    )
    assert [receipt.codes[-1] for receipt in receipts] == [Code.OK, Code.NETTING_FULL, Code.OK]


def test_netting_is_unlimited_before_v3(engine: MakeEngine) -> None:
    ring = crowded(engine, 2)
    codes = ring.book.codes(ring.book.bank.key, *turns(ring, 1, TURNS + 1))
    assert set(codes) == {Code.OK}


@pytest.mark.parametrize("version", [2, 3])
def test_disputes_deferring_netting_are_capped_per_account(version: int) -> None:
    digests = set()
    for engine in (SpecEngine, KernelEngine):
        ring = Ring(Book(engine, genesis_for_tests(rules_version=version)))
        book, alice, bob = ring.book, ring.alice, ring.bob
        cited = []
        for _ in range(MAX_WAITING_DISPUTES // 50 + 1):  # she may owe 100 at a time
            pay = raw.transfer(alice.account, bob.account, 1)
            first = book.ok(alice.key, *[pay] * 50).first_sequence
            book.ok(bob.key, *[raw.transfer(bob.account, alice.account, 1)] * 50)
            cited += range(first, first + 50)
        until_ns = book.now_ns + 900 * SECOND_NS
        for at in range(0, len(cited), MAX_CITED_RECORDS):
            some = cited[at : at + MAX_CITED_RECORDS]
            book.ok(alice.key, *(raw.dispute(each, 1, until_ns) for each in some))
        ring.close()
        held = ring.pairs(2)[alice.account, bob.account]
        assert held == (MAX_WAITING_DISPUTES if version == 3 else len(cited))
        digests.add(book.engine.digest())
    assert len(digests) == 1
