"""FAIL among random members removes the same members as re-netting all pairs each round."""

from collections import Counter
from random import Random

import pytest
from tests.differential.book import Book, Member, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.engines import KernelEngine, SpecEngine
from tests.differential.rules.netting_ring import Ring

from tallystick_ledger.codes import Code

Pairs = dict[tuple[bytes, bytes], int]

MEMBERS = 9
CROWDS = 6


def debts_of(pairs: Pairs) -> Counter[bytes]:
    """Returns each account's net debt."""
    debts: Counter[bytes] = Counter()
    for (debtor, creditor), amount in pairs.items():
        debts[debtor] += amount
        debts[creditor] -= amount
    return debts


def staying(pairs: Pairs, maxima: dict[bytes, int], failed: bytes) -> tuple[Pairs, int]:
    """Returns the pairs that remain according to semantics.md, and how many members left."""
    before, gone = debts_of(pairs), {failed}
    while True:
        left = {pair: amount for pair, amount in pairs.items() if gone.isdisjoint(pair)}
        debts = debts_of(left)
        above = {each for each in debts if debts[each] > max(maxima[each], before[each], 0)}
        if not above:
            return left, len(gone)
        gone |= above


def crowd(book: Book, seed: int) -> tuple[Ring, list[Member]]:
    """Members of a closed window with large mutual debts and mostly low maximum debits."""
    chance = Random(seed)
    ring = Ring(book)
    members = [book.member(book.register(), ring.unit, 2_000) for _ in range(MEMBERS)]
    for debtor in members:
        for creditor in members:
            if debtor is not creditor and chance.random() < 0.4:
                ring.pay(debtor, creditor, chance.randrange(1, 200))
    for member in members:
        most = max(chance.choice([0, 50, 400]), -ring.balance(member))
        book.ok(member.key, raw.join(member.account, member.settlement, most))
    ring.close()
    return ring, members


@pytest.mark.thorough
def test_member_failure_cascade_matches_iterative_netting() -> None:
    followed = 0
    for seed in range(CROWDS):
        digests = set()
        for engine in (SpecEngine, KernelEngine):
            book = Book(engine, genesis_for_tests(rules_version=2))
            ring, members = crowd(book, seed)
            for member in members:
                pairs = ring.pairs()
                maxima = {each.account: ring.member(each).maximum_debit for each in members}
                if ring.fail(member) == [Code.OK]:
                    expected, gone = staying(pairs, maxima, member.account)
                    assert ring.pairs() == expected
                    followed += gone - 1
            digests.add(book.engine.digest())
        assert len(digests) == 1, seed
    assert followed > CROWDS, "most failures take others along"


def test_v1_netting_default_leaves_other_members_debts_unchanged() -> None:
    for seed in range(2):
        digests = set()
        for engine in (SpecEngine, KernelEngine):
            book = Book(engine, genesis_for_tests(rules_version=1))
            ring, members = crowd(book, seed)
            for member in members[::2]:
                left = {
                    pair: each for pair, each in ring.pairs().items() if member.account not in pair
                }
                if ring.fail(member) == [Code.OK]:
                    assert ring.pairs() == left
            digests.add(book.engine.digest())
        assert len(digests) == 1, seed
