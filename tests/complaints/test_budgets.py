"""C1 to C4: budgets that are overspent or falsely exhausted, due to two sources of truth."""

from tests.differential.book import SECOND_NS, Book
from tests.differential.builders import raw
from tests.differential.engines import KernelEngine, Outcome, SpecEngine

from tallystick_ledger.codes import Code
from tallystick_ledger.state_rows import HoldStatus


def test_c01_concurrent_calls_cannot_overspend_a_budget(book: Book) -> None:
    # Naive: each call checks the recorded spend, and records its own only after it is served.
    budget, booked = 1_000, 0
    passed = [cost for cost in [100] * 50 if booked + cost <= budget]
    booked += sum(passed)
    assert booked == 5_000

    # Here: fifty holds arrive at once, in one block. Ten fit.
    until_ns = book.now_ns + 60 * SECOND_NS
    record = raw.reserve(book.alice.account, book.bob.account, 100, until_ns)
    envelopes = [book.envelope(book.alice.key, record) for _ in range(50)]
    codes = [receipt.codes[0] for receipt in book.apply(*envelopes)]
    assert codes == [Code.OK] * 10 + [Code.FUNDS_HELD] * 40
    assert book.available(book.alice) == 0


def test_c02_leaked_holds_expire_and_free_their_funds(book: Book) -> None:
    # Naive: a counter goes up before the call and down after it, unless the process dies between.
    limit, counter = 1_000, 0
    for _ in range(10):
        counter += 100  # and is never decremented
    assert counter + 1 > limit  # "budget exceeded", with nothing spent
    # Here: an abandoned hold expires at its exact time, before any funds check. Until then it is a
    # row that shows its owner.
    holds = [book.reserve(book.alice, book.bob, 100, 10 * SECOND_NS) for _ in range(10)]
    rows = [book.hold(hold) for hold in holds]
    assert sum(row.rest for row in rows) == book.row(book.alice.account).debits_pending == 1_000
    last_ns = max(row.expires_at_ns for row in rows)
    payment = raw.transfer(book.alice.account, book.bob.account, 1_000)
    assert book.codes(book.alice.key, payment, at_ns=last_ns - 1) == [Code.FUNDS_HELD]
    assert book.codes(book.alice.key, payment, at_ns=last_ns) == [Code.OK]
    assert {book.hold(hold).status for hold in holds} == {HoldStatus.EXPIRED}


def test_c03_balances_do_not_drift_across_restarts_and_replicas() -> None:
    # Naive: after the cache is lost, each of four replicas adds the database's value to it.
    truth, cache = 55, 0
    for _ in range(4):
        if cache < 220:
            cache += truth
    assert cache == 4 * truth
    # Here: there is one source of truth. Every node derives its state from the same log, and a node
    # restored from a snapshot counts nothing twice.
    taped = Tape()
    book = Book(taped.engine)
    book.ok(book.alice.key, raw.transfer(book.alice.account, book.bob.account, 55))
    hold = book.reserve(book.alice, book.bob, 100)
    restarted = taped.restartable.restarted()
    assert restarted.account(book.alice.account) == book.row(book.alice.account)
    assert restarted.hold(hold) == book.hold(hold)
    replica = SpecEngine(book.genesis.encode())
    for block in taped.blocks:
        replica.apply(block)
    assert replica.digest() == restarted.digest() == taped.digest()


class Tape(KernelEngine):
    """A kernel that records the blocks that it applies."""

    def __init__(self) -> None:
        self.blocks: list[bytes] = []

    def engine(self, genesis: bytes) -> "Tape":
        super().__init__(genesis)
        return self

    @property
    def restartable(self) -> KernelEngine:
        return KernelEngine(self._genesis, self.kernel)

    def apply(self, block: bytes) -> Outcome:
        self.blocks.append(block)
        return super().apply(block)


def test_c04_retried_capture_neither_loses_nor_doubles_spend(book: Book) -> None:
    # Naive: release the estimate, then record the actual cost. It may fail in between, or retry
    # both.
    def reconcile(fails_between: bool, tries: int) -> int:
        spent = 100  # the estimate
        for attempt in range(tries):
            spent -= 100
            if fails_between and attempt == 0:
                continue
            spent += 70
        return spent

    assert reconcile(fails_between=True, tries=1) == 0  # 70 were used
    # 70 added again, and the estimate subtracted again
    assert reconcile(fails_between=False, tries=2) == 40

    # Here: one record pays for the usage and releases the rest, and it is idempotent.
    hold = book.reserve(book.alice, book.bob, 100)
    final = raw.capture(hold, 70, flags=raw.FINAL)
    for _ in range(3):
        book.ok(book.bob.key, final)
    row = book.row(book.alice.account)
    assert (row.debits_posted, row.debits_pending) == (70, 0)
    assert book.available(book.bob) == 1_070
