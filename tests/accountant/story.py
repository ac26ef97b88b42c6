"""A seeded story: calls and corrections over two or three months, and then the parties' reports."""

import random
from itertools import permutations, product
from unittest import mock

from tests.accountant import calls, corrections, views
from tests.accountant.ledger import DAY_S, SECOND, Profile
from tests.accountant.market import Market, Month
from tests.accountant.model import unit

from tallystick.statements.cache import _sums

STEPS = (
    *(calls.short, calls.growing, calls.late, calls.overrun) * 2,
    *(calls.long, calls.estimated, calls.estimated, calls.killed),
    *(calls.metered, calls.dated, calls.twins, calls.joint_expiry, Market.make_grant),
    *(Market.transfer, Market.channel, Market.exchange, Market.settle_netting),
)
CORRECTIONS = (
    *(corrections.refund_by_sdk,) * 4,
    *(corrections.refund, corrections.dispute, corrections.reprice),
    *(corrections.refund_call, corrections.reprice_call),
)
_CALLS = ("short", "long", "growing", "late", "overrun")
_WITH_ANY_PAYMENT = ("correction", "second account", "second unit", "month end")
# Each pair must have met in one call by the end of a run.
PAIRS = {
    *product(_CALLS, ("mandate", "grant", "price change", "netting", *_WITH_ANY_PAYMENT)),
    *product(("claim", "transfer", "channel"), _WITH_ANY_PAYMENT),
    *product(("grant",), ("claim", "joint expiry", "second account", "metered", "excess")),
    *product(("correction",), ("ended grant", "several grants", "paid claim", "netting")),
    *product(("refund_call", "reprice_call"), ("long", "claim", "grant")),
    *product(("high estimate", "low estimate", "killed"), ("accepted", "mandate", "grant")),
    *product(("claim",), ("late", "overrun")),
}
# West and east of UTC, with summer time, and with an offset that is no whole hour.
_ZONES = ("UTC", "America/Los_Angeles", "Pacific/Auckland", "Asia/Kathmandu")
# The rows after which the cache for bills adds up a batch. A story never reaches the real number.
_BATCH_ROWS = (1, 4, 12, _sums.MAX_UNSUMMED_ROWS)
_STEPS_IN_A_MONTH = 5
_CORRECTABLE_NS = 89 * DAY_S * SECOND


class Story:
    """`view_count` limits the reports that are drawn from each list. `without` names steps."""

    def __init__(self, node, directory, seed, view_count, without=()):
        self.rng, self.view_count, self.without = random.Random(seed), view_count, without
        self.market = Market(Profile(node, directory), self.rng, self.rng.choice(_ZONES))

    def play(self):
        """Returns the pairs of situations that have met."""
        with mock.patch.object(_sums, "MAX_UNSUMMED_ROWS", self.rng.choice(_BATCH_ROWS)):
            self._play()
        situations = (_situations(call, self.market.zone) for call in self.market.books.calls)
        return {pair for each in situations for pair in permutations(each, 2)}

    def _play(self):
        market, rng = self.market, self.rng
        for _ in range(rng.choice((0, 1, 2, 4, 6))):
            market.make_grant()
        self._trade()
        if len(market.months) == 1:
            market.wait_for_month_end(-rng.choice((3, 15)) * 3_600)
        readers = [(x, rng.choice(views.OF_A_MONTH[x])) for x in self._draw(views.OF_A_MONTH)]
        closed = [view(market, market.months[0], party) for view, party in readers]
        self._refund_other_payers()
        self._trade()
        market.settle_netting()  # the next story's members share the window
        for (view, party), before in zip(readers, closed, strict=True):
            after = view(market, market.months[0], party)
            assert after == before, f"a closed month's {view.__name__} changed: {before}, {after}"
            view(market, rng.choice(market.months[1:]), party)

    def _draw(self, choices, count=0):
        allowed = [each for each in choices if each.__name__ not in self.without]
        return self.rng.sample(allowed, min(count or self.view_count, len(allowed)))

    def _trade(self):
        market, rng = self.market, self.rng
        earlier = rng.sample(market.books.calls, min(2, len(market.books.calls)))
        for step in self._draw(STEPS, _STEPS_IN_A_MONTH):
            if (call := step(market)) and rng.random() < (0.7 if call.debt else 0.25):
                self._correct(call)
            if rng.random() < 0.2:
                market.wait(rng.randrange(1, 4) * DAY_S)
        for call in earlier:
            self._correct(call)
        views.balances(market)
        for view in self._draw(views.OF_TODAY) if earlier else ():
            view(market)

    def _refund_other_payers(self):
        """Refunds what grants and second accounts paid in the closed month, often to a pool."""
        market, oldest_ns = self.market, self.market.books.now_ns - _CORRECTABLE_NS
        if self.rng.random() < 0.4:
            market.end_grants(market.books.grants[::2])
        for payment in market.books.charges(range(oldest_ns, market.months[0].period.stop)):
            is_second_account = payment.payer != payment.call.customer
            if payment.left and (is_second_account or (payment.shares and self.rng.random() < 0.3)):
                corrections.refund_part(market, payment)

    def _correct(self, call):
        books, (correction,), before = self.market.books, self._draw(CORRECTIONS, 1), call.cost
        if not call.paid or call.payments[0].at_ns < books.now_ns - _CORRECTABLE_NS:
            return
        # A command's records must not span the end of a month.
        if books.now_ns + 60 * SECOND not in self.market.months[-1].period:
            self.market.wait(120)
        correction(self.market, call)
        if call.cost != before:
            call.situations |= {"correction", correction.__name__}
            if any(each.has_ended for each in call.reserved):
                call.situations.add("ended grant")
            if call.payments[0].at_ns not in self.market.months[-1].period:
                call.situations.add("month end")


def _situations(call, zone):
    times = filter(None, (call.started_ns, *(each.at_ns for each in call.payments)))
    derived = {
        "grant": call.reserved,
        "several grants": len(call.reserved) > 1,
        "second account": "2" in call.customer + call.seller,
        "second unit": unit(call.seller) == "EUR",
        "month end": len({Month(each, zone).name for each in times}) > 1,
    }
    return call.situations | {name for name, applies in derived.items() if applies}
