"""Strategies that decide how much a hold reserves.

    past = PastCaptures()
    async with client.holds.reserve(
        mine, theirs, worst, sizing=RollingP95(past, label="m-small"), payee=provider
    ) as hold:
        async for chunk in answer:
            used += chunk.cost
            await hold.observe(used)      # reserves more before it is needed

`WorstCase` reserves the request's highest possible price. It never needs to grow, but ties up funds
that other requests could use. `RollingP95` reserves the 95th percentile of past costs and adds
slices as needed. Neither charges more than is reserved. Strategies are deterministic: they use no
clock, randomness or ledger state.
"""

from bisect import bisect_left, insort
from collections import OrderedDict, deque
from operator import index
from typing import Final, Protocol

from tallystick.errors import InvalidArgument, LookupFailed
from tallystick_ledger.ids import AccountId

# Captures kept per label: enough for a meaningful 95th percentile.
DEFAULT_WINDOW: Final = 1_000
# The maximum number of labels, such as a payee's models. The least recently updated is evicted.
MAX_LABELS: Final = 4_096
# With fewer samples, a percentile is unreliable, so the worst case is reserved.
DEFAULT_SAMPLES: Final = 20
DEFAULT_SLICE_PARTS: Final = 8
_PERCENT: Final = 100


class Sizing(Protocol):
    """A strategy for a hold's initial amount and later increases, in minor units."""

    def first(self, payee: AccountId, ceiling: int) -> int:
        """Returns a hold's initial amount, between 1 and `ceiling`. `ceiling` is the request's
        worst-case cost.
        """

    def smaller(self, refused: int) -> int:
        """Returns a smaller amount to try after a hold of `refused` was rejected, or 0 to give
        up.
        """

    def more(self, observed: int, pinned: int, ceiling: int) -> int:
        """Returns how much to add to the hold before the cost so far (`observed`) exceeds the
        reserved amount (`pinned`), or 0.
        """

    def learn(self, payee: AccountId, amount: int) -> None:
        """Records the final cost of a completed request."""


class PastCaptures:
    """Recent captured amounts by payee and label, for sizing new holds.

    The data is kept in memory. After a restart, you can refill it with `add`.
    """

    def __init__(self, window: int = DEFAULT_WINDOW) -> None:
        """Creates an empty history.

        Args:
            window: The number of amounts to keep for each payee and label.

        Raises:
            InvalidArgument: `window` is less than 1.
        """
        if window < 1:
            raise InvalidArgument("window must be at least 1.")
        self._window = window
        self._past: OrderedDict[tuple[AccountId, str], _SlidingWindow] = OrderedDict()

    def add(self, payee: AccountId, label: str, amount: int) -> None:
        """Records a captured amount, dropping the oldest one if the history is full."""
        past = self._past.setdefault((payee, label), _SlidingWindow())
        self._past.move_to_end((payee, label))
        past.add(index(amount) if hasattr(amount, "__index__") else amount, self._window)
        if len(self._past) > MAX_LABELS:
            self._past.popitem(last=False)

    def count(self, payee: AccountId, label: str) -> int:
        past = self._past.get((payee, label))
        return 0 if past is None else len(past.ordered)

    def percentile(self, payee: AccountId, label: str, percent: int) -> int:
        """Returns the nearest-rank percentile of the amounts for a payee and label.

        Raises:
            LookupFailed: No amounts are stored for this payee and label.
        """
        past = self._past.get((payee, label))
        if past is None:
            raise LookupFailed(f"Cannot size the hold: there are no past captures of {label!r}.")
        rank = -(-percent * len(past.ordered) // _PERCENT)  # nearest rank, rounded up
        return past.ordered[max(rank, 1) - 1]


class _SlidingWindow:
    """A sliding window of amounts, kept in both insertion and sorted order."""

    __slots__ = ("by_age", "ordered")

    def __init__(self) -> None:
        self.by_age: deque[int] = deque()
        self.ordered: list[int] = []

    def add(self, amount: int, window: int) -> None:
        if len(self.by_age) == window:
            del self.ordered[bisect_left(self.ordered, self.by_age.popleft())]
        self.by_age.append(amount)
        insort(self.ordered, amount)


class WorstCase:
    """A sizing strategy that reserves the maximum possible cost up front."""

    def first(self, payee: AccountId, ceiling: int) -> int:
        del payee
        return ceiling

    def smaller(self, refused: int) -> int:
        """Returns 0, because this strategy never tries a smaller hold."""
        del refused
        return 0

    def more(self, observed: int, pinned: int, ceiling: int) -> int:
        """Returns 0, because the maximum is already reserved."""
        del observed, pinned, ceiling
        return 0

    def learn(self, payee: AccountId, amount: int) -> None:
        """Does nothing, because this strategy uses no history."""


class RollingP95:
    """A sizing strategy that reserves the 95th percentile of past costs.

    Costs are tracked per payee and label. With too few samples, it reserves the worst case. If the
    payer cannot afford an amount, it halves the amount repeatedly, down to one slice.
    """

    def __init__(
        self,
        past: PastCaptures,
        label: str = "",
        *,
        slice_size: int | None = None,
        ahead: int | None = None,
        percent: int = 95,
        min_samples: int = DEFAULT_SAMPLES,
    ) -> None:
        """Creates a strategy that can be shared by any number of holds.

        Args:
            past: The cost history to read and update. Strategies can share one.
            label: The kind of request, such as the model's name.
            slice_size: The amount to add at a time. Defaults to an eighth of the worst case.
            ahead: The hold grows when less than this remains. Defaults to a quarter of a slice. Set
                it above the most that one `observe` call adds, or streams may be cut short.
            percent: The percentile to reserve, from 1 to 100.
            min_samples: The number of samples below which the worst case is reserved.

        Raises:
            InvalidArgument: An argument is out of range.
        """
        if not 1 <= percent <= _PERCENT:
            raise InvalidArgument("percent must be from 1 to 100.")
        if (slice_size is not None and slice_size < 1) or (ahead is not None and ahead < 0):
            raise InvalidArgument("slice_size must be at least 1, and ahead must be at least 0.")
        self._past = past
        self._label = label
        self._slice_size = slice_size
        self._ahead = ahead
        self._percent = percent
        self._min_samples = max(1, min_samples)

    def first(self, payee: AccountId, ceiling: int) -> int:
        """Returns the 95th percentile of past costs, or the worst-case cost `ceiling` if there are
        too few samples.
        """
        if self._past.count(payee, self._label) < self._min_samples:
            return ceiling
        usual = self._past.percentile(payee, self._label, self._percent)
        return min(ceiling, max(1, usual))

    def smaller(self, refused: int) -> int:
        """Returns half of the rejected amount, but at least one increment (the slice size), or 0 to
        give up.
        """
        least = self._slice_size or 1
        return max(least, refused // 2) if refused > least else 0

    def more(self, observed: int, pinned: int, ceiling: int) -> int:
        """Returns how much to add to the hold, in fixed increments, to stay above the cost so far
        without exceeding `ceiling`.
        """
        size = self._slice_size or max(1, ceiling // DEFAULT_SLICE_PARTS)
        ahead = size // 4 if self._ahead is None else self._ahead
        missing = min(observed + ahead, ceiling) - pinned
        if missing <= 0:
            return 0
        return min(-(-missing // size) * size, ceiling - pinned)

    def learn(self, payee: AccountId, amount: int) -> None:
        self._past.add(payee, self._label, amount)
