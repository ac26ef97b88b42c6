"""Replays a hub's commission from the payments of a provider's account, one at a time.

Each fee card has its own running total, of the payments from its mandate until the next card's. The
first card also covers earlier payments.
"""

from array import array
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from tallystick.reading.history import HistoryRecord
from tallystick.reading.whole_calls import HOLD_PAYMENTS
from tallystick.statements.commission import Totals, cited_by, rounded
from tallystick.statements.reconciliation.evidence import Context, Fee
from tallystick_ledger.ids import CardId
from tallystick_ledger.results import Cause

_NO_FEE: Final = CardId(b"")


@dataclass(slots=True)
class Commission:
    """The hub's commission since the account was opened, in minor units.

    Attributes:
        rate: The latest rate in millionths, or None if the account has no fee card.
        accrued: The commission on all captures and paid claims, less refunds.
        collected: What the hub has charged.
        overcollections: For each charge that took `collected` above the highest `accrued` until
            then, its sequence number and the excess.
    """

    rate: int | None = None
    accrued: int = 0
    collected: int = 0
    overcollections: list[tuple[int, int]] = field(default_factory=list)


class CommissionReplay:
    """Adds up the payments before `until_ns`. The context's fees may grow between payments."""

    def __init__(self, until_ns: int) -> None:
        self._until_ns = until_ns
        self._result = Commission()
        self._highest = 0
        self._fee_count = 0
        self._rates: dict[CardId, int] = {}
        self._totals: dict[CardId, Totals] = {}
        # Until the first fee card is known:
        self._early = Totals()
        self._highest_routed = 0
        self._captures = array("Q")  # their sequence numbers, which corrections cite

    def add(self, context: Context, entry: HistoryRecord) -> None:
        """Adds the next payment. `context` must have the fees that apply up to its time."""
        if entry.timestamp_ns >= self._until_ns:
            return
        is_capture = entry.kind in HOLD_PAYMENTS
        cites = not is_capture and self._is_capture(cited_by(entry))
        if is_capture:
            self._captures.append(entry.sequence)
        if not context.fees:
            self._early = self._early.after(entry, context.account, _NO_FEE, cites_capture=cites)
            self._highest_routed = max(self._highest_routed, self._early.routed)
            return
        self._add_fees(context.fees)
        charged = (
            x.card for x in entry.effects if x.cause is Cause.METER and x.card in self._rates
        )
        card = next(charged, None) or _card_at(context.fees, entry.timestamp_ns)
        totals, result = self._totals, self._result
        totals[card] = totals[card].after(entry, context.account, card, cites_capture=cites)
        collected = sum(each.collected for each in totals.values())
        result.accrued = collected + sum(totals[x].due(rate) for x, rate in self._rates.items())
        self._highest = max(self._highest, result.accrued)
        if collected > max(self._highest, result.collected):
            result.overcollections.append((entry.sequence, collected - self._highest))
        result.collected = collected

    def result(self, context: Context) -> Commission:
        if context.fees:
            self._add_fees(context.fees)
            self._result.rate = self._rates[_card_at(context.fees, self._until_ns)]
        return self._result

    def _is_capture(self, sequence: int) -> bool:
        index = bisect_left(self._captures, sequence)
        return sequence in self._captures[index : index + 1]

    def _add_fees(self, fees: Sequence[Fee]) -> None:
        if not self._fee_count:
            first = fees[0]
            self._totals[first.card] = self._early
            self._result.accrued = self._early.due(first.rate)
            self._highest = rounded(self._highest_routed * first.rate)
        for fee in fees[self._fee_count :]:
            self._rates[fee.card] = fee.rate
            self._totals.setdefault(fee.card, Totals())
        self._fee_count = len(fees)


def _card_at(fees: Sequence[Fee], at_ns: int) -> CardId:
    begun = (fee for fee in reversed(fees) if fee.since_ns <= at_ns)
    return next(begun, fees[0]).card
