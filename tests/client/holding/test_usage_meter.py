"""What a hold's meter keeps of each report, without a ledger."""

from types import SimpleNamespace

import pytest

from tallystick import CaptureSource, Overrun, parse_usage
from tallystick.holding._meter import Report, UsageMeter
from tallystick.prices.errors import PriceError

REPORTED, COUNTED = CaptureSource.PROVIDER_REPORTED, CaptureSource.GATEWAY_COUNTED
CAPPED = SimpleNamespace(overrun=Overrun.CAP, debt_limit=0, refuses_excess=False)


def report(usage, source=REPORTED, cost=0):
    return Report(source, 0, parse_usage(usage), cost=cost)


@pytest.mark.parametrize(
    ("later", "total"),
    [
        ("output=2", "input=9,output=2"),
        ("cache_read=5,output=2", "cache_read=5,output=2"),
        ("request=1", "request=1"),
    ],
)
def test_only_a_usage_with_output_alone_keeps_the_earlier_input(later, total):
    found = report(later)
    found.keep_input(report("input=9,output=1"))
    assert found.usage == parse_usage(total)


@pytest.mark.parametrize(
    ("sources", "total"),
    [
        ((REPORTED, REPORTED, COUNTED), COUNTED),
        ((COUNTED, REPORTED, REPORTED), COUNTED),
        ((REPORTED, COUNTED, REPORTED), REPORTED),
    ],
)
def test_a_usage_is_an_estimate_if_its_input_or_its_output_is(sources, total):
    first, second, third = map(report, ("input=9", "output=1", "output=2"), sources)
    second.keep_input(first)
    third.keep_input(second)
    assert third.total_source is total


@pytest.mark.parametrize(
    ("replayed", "reported", "owed", "cost"),
    [(0, 40, 40, 40), (0, 150, 100, 150), (70, 40, 70, 70)],
)
def test_the_cost_is_not_capped_and_includes_an_earlier_attempt(replayed, reported, owed, cost):
    meter = UsageMeter(CAPPED, 0, replayed=replayed)
    assert meter.store(report("input=1", cost=reported), 100)
    assert (meter.observed, meter.cost, meter.billed(reported, 100)) == (
        owed,
        cost,
        min(reported, 100),
    )


@pytest.mark.parametrize(("output_cost", "is_settled"), [(50, True), (51, False), (None, False)])
def test_the_output_is_captured_early_only_if_it_costs_no_more_than_the_whole(
    output_cost, is_settled
):
    def price(*_):
        if output_cost is None:
            raise PriceError("This band has no price.")
        return output_cost, b""

    meter = UsageMeter(CAPPED, 0, latest=report("input=9,output=2", cost=50))
    part = meter.settled_part(SimpleNamespace(has_cache_price=True, price=price), CAPPED, 100)
    assert (part and str(part.usage)) == ("output=2" if is_settled else None)
