"""Which captures a hold sends, and which of them it may refund."""

from tests.client.outcomes import RECEIPT, outage, unknown

import tallystick as ts
from tallystick.holding._captures import CaptureQueue, PeriodicCapture
from tallystick.holding._meter import Report, UsageMeter

HOLD, SOURCE = b"h" * 16, ts.CaptureSource.PROVIDER_REPORTED


def test_the_next_capture_raises_the_total_or_states_the_final_usage():
    queue = CaptureQueue(HOLD, total=50, usage=b"old")
    for cost, usage, final, expected in (
        (51, b"", False, (51, False)),
        (50, b"", True, None),
        (51, b"new", False, (51, False)),
        (50, b"new", False, None),
        (50, b"new", True, (50, True)),
        (49, b"new", True, None),
        (51, b"old", True, None),  # overrun CAP has lowered the total
    ):
        record = queue.next_capture(Report(SOURCE, 0, cost=cost, encoded=usage), final=final)
        assert (record and (record.amount, record.final)) == expected, (cost, usage, final)


def test_only_a_periodic_capture_that_may_have_paid_stays_refundable():
    first, second, explicit = (ts.Capture(HOLD, amount, SOURCE) for amount in (10, 20, 30))
    queue = CaptureQueue(HOLD, periodic=(PeriodicCapture(first), PeriodicCapture(second)))
    queue.on_failed(second, outage())
    queue.on_failed(explicit, outage())
    queue.on_failed(first, error := unknown())
    assert queue.periodic == (PeriodicCapture(first, error),)
    queue.on_captured(explicit, 30, RECEIPT)
    queue.on_failed(explicit, outage())
    assert (queue.total, queue.floor, queue.periodic) == (30, 30, ())


def test_a_hold_of_100_covers_a_cost_up_to_its_debt_limit():
    for overrun, debt_limit, cost, expected in (
        ("REJECT", 0, 100, (True, 100)),
        ("REJECT", 0, 101, (False, 0)),
        ("CAP", 0, 101, (True, 100)),
        ("DEBT", 20, 120, (True, 120)),
        ("DEBT", 20, 121, (False, 0)),
    ):
        terms = ts.CardTerms(
            b"c" * 16, b"m" * 16, overrun=ts.Overrun[overrun], debt_limit=debt_limit
        )
        meter = UsageMeter(terms, 0)
        assert (meter.store(Report(SOURCE, 0, cost=cost), 100), meter.observed) == expected
