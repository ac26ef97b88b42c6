"""Payers outside the machines, who write down each payment that the ledger acknowledges."""

import itertools
import math
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.cluster.nodes import until
from tests.machines.ledger import Ledger
from tests.machines.machine import SLOW_S

_PAYER_COUNT = 6


class Payers:
    """Each payment has another amount. `acknowledged` has its sequence number, by that amount.

    Half of the payers use idempotency keys. Only the SDK retries, for as long as a boot can take.
    """

    def __init__(self, ledger: Ledger) -> None:
        self.acknowledged: dict[int, int] = {}
        self._payer, self._payee = ledger.client("acme", valid_for_s=SLOW_S), ledger.client("shop")
        self._amounts, self._is_stopping = itertools.count(1), threading.Event()
        self._calls, self._sent_at_s = [], {}

    @contextmanager
    def paying(self, pause_s: float = 0) -> Iterator[None]:
        """Pays until the body ends or calls `stop`, and raises the error of any payment."""
        self._is_stopping.clear()
        with ThreadPoolExecutor(_PAYER_COUNT) as threads:
            self._calls = [
                threads.submit(self._pay, number % 2 == 1, pause_s)
                for number in range(_PAYER_COUNT)
            ]
            try:
                yield
            finally:
                self.stop()
        self._raise_errors()

    def stop(self) -> None:
        """Starts no more payments. Those in flight go on."""
        self._is_stopping.set()

    @property
    def have_stopped(self) -> bool:
        return all(each.done() for each in self._calls)

    def await_more(self, count: int, or_in_flight_s: float = math.inf) -> None:
        """Waits for `count` more acknowledgments, or until a payment is that long in flight."""
        goal = len(self.acknowledged) + count

        def is_done() -> bool:
            self._raise_errors()
            oldest_s = min(self._sent_at_s.copy().values(), default=math.inf)
            return len(self.acknowledged) >= goal or time.monotonic() - oldest_s > or_in_flight_s

        until(is_done, "payments", SLOW_S)

    def postings(self) -> list[tuple[int, int]]:
        """Returns the amount and sequence number of each payment in the ledger."""
        pages = self._payee.history.changes("shop.USD", follow=False)
        postings = (change.posting for page in pages for change in page.changes)
        return [(int(each.posted_change), each.sequence) for each in postings]

    def check(self) -> None:
        """Checks that the ledger has each acknowledged payment once, and nothing else."""
        found, expected = Counter(self.postings()), Counter(self.acknowledged.items())
        assert not expected - found, "payments were lost"
        assert not found - expected, "payments were repeated"
        total = sum(self.acknowledged)
        assert self._payee.accounts.balance("shop.USD") == total
        assert self._payer.accounts.balance("acme.USD") == 100 * 10**9 - total

    def _pay(self, has_key: bool, pause_s: float) -> None:
        while not self._is_stopping.wait(pause_s):
            amount = next(self._amounts)
            key = f"payment-{amount}" if has_key else None
            self._sent_at_s[amount] = time.monotonic()
            paid = self._payer.payments.transfer(
                "acme.USD", "shop.USD", amount, idempotency_key=key
            )
            self.acknowledged[amount] = paid.sequence
            del self._sent_at_s[amount]

    def _raise_errors(self) -> None:
        for each in self._calls:
            if each.done():
                each.result()
