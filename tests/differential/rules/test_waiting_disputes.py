"""Random disputes that defer netting: both engines must agree after each envelope.

The kernel caches what the specification looks up at each cut-off. The tests partly accept and
reopen disputes so that more is disputed than remains, let disputes lapse between cut-offs, and roll
back envelopes.
"""

from random import Random
from typing import Final

import pytest
from tests.differential.book import SECOND_NS, Book, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.engines import KernelEngine, SpecEngine

from tallystick_ledger.state_rows import DeferredUnitRow, DisputeRow, PairRow, Table

STEPS: Final = 90
MEMBERS: Final = 2  # so that many disputes are about the same pair
MAXIMUM: Final = 10**6


class Story:
    """One principal issues the unit and owns all accounts, so one key can sign any record."""

    def __init__(self, seed: int, rules_version: int) -> None:
        genesis = genesis_for_tests(rules_version=rules_version)
        self.random = Random(seed)
        self.books = [Book(make, genesis) for make in (SpecEngine, KernelEngine)]
        units = [book.deferred_unit() for book in self.books]
        members = [
            [book.member(book.bank, unit, MAXIMUM, MAXIMUM) for _ in range(MEMBERS)]
            for book, unit in zip(self.books, units, strict=True)
        ]
        self.book, self.unit = self.books[1], units[1]
        self.accounts = [member.account for member in members[1]]
        self.window = 1
        self.paid = [self.send([self.pay()])]
        self.waiting: set[int] = set()
        self.cut_short = 0

    def send(self, records: list[bytes], *, atomic: bool = False) -> int:
        """Sends the records to both engines and returns the first sequence number."""
        receipts = [book.send(book.bank.key, *records, atomic=atomic) for book in self.books]
        assert receipts[0].results == receipts[1].results
        assert receipts[0].effects == receipts[1].effects
        assert self.books[0].engine.digest() == self.books[1].engine.digest()
        return receipts[0].first_sequence

    def pay(self) -> bytes:
        return raw.transfer(*self.random.sample(self.accounts, 2), self.random.randint(1, 9))

    def dispute(self) -> bytes:
        wait_ns = self.random.choice((2, 100)) * SECOND_NS
        cited = self.random.choice(self.paid[-5:])
        return raw.dispute(cited, self.random.randint(1, 9), self.book.now_ns + wait_ns)

    def answer(self) -> bytes:
        return raw.dispute_answer(self.random.choice(self.paid[-5:]), self.random.choice((0, 1, 1)))

    def close(self) -> bytes:
        return raw.window_close(self.unit, self.window)

    def settle(self) -> bytes:
        """Builds a SETTLE from the current rows, which may be stale within an envelope."""
        rows = map(PairRow.decode, self.book.engine.rows(Table.PAIR))
        closed = [
            (row.debtor_account, row.creditor_account, int(row.amount))
            for row in rows
            if row.window == self.window - 1
        ]
        return self.book.settle(self.unit, max(1, self.window - 1), closed)

    def step(self) -> None:
        """Sends random records, sometimes in an envelope that is rolled back."""
        kinds = (
            *(self.pay, self.dispute, self.dispute, self.dispute),
            *(self.answer, self.answer, self.close, self.settle),
        )
        made = self.random.choices(kinds, k=self.random.choice((1, 4)))
        records = [make() for make in made]
        if self.random.random() < 0.3:
            self.send([*records, raw.transfer(self.accounts[0], self.accounts[0], 0)], atomic=True)
        else:
            first = self.send(records)
            self.paid += [first + at for at, make in enumerate(made) if make == self.pay]
        later_ns = self.random.choice((0, 0, SECOND_NS))
        for book in self.books:
            book.now_ns += later_ns
        self.look()

    def look(self) -> None:
        """Tracks the open window and counts disputes with nothing left at a cut-off."""
        (unit,) = map(DeferredUnitRow.decode, self.book.engine.rows(Table.DEFERRED_UNIT))
        rows = map(DisputeRow.decode, self.book.engine.rows(Table.DISPUTE))
        waiting = {row.cited for row in rows if row.rolled and row.is_open_at(self.book.now_ns)}
        if unit.open_window > self.window:
            self.cut_short += len(self.waiting - waiting)
        self.window, self.waiting = unit.open_window, waiting


@pytest.mark.parametrize("rules_version", [1, 2, 3])
def test_engines_agree_on_amounts_deferred_by_random_disputes(rules_version: int) -> None:
    story = Story(3, rules_version)
    for step in range(STEPS):
        story.step()
        kernel = story.book.engine
        assert isinstance(kernel, KernelEngine)
        if step % 5 == 0:
            # A restart rebuilds the cached data and compares it.
            assert kernel.restarted().digest() == kernel.digest()
    assert story.cut_short > 0
