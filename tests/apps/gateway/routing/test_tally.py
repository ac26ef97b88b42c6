"""What a tally of real calls shows about failures and costs."""

from decimal import Decimal

import pytest

from tallystick_gateway import limits
from tallystick_gateway.apis.vendor_cost import read_cost, without_cost
from tallystick_gateway.problems.server_faults import ServerFault
from tallystick_gateway.routing.tally import Failure, Tally


@pytest.mark.parametrize(
    ("fault", "calls", "count"),
    [
        pytest.param(ServerFault.CAP, ("A" + "b" * 99) * 5, 5, id="an added cap"),
        pytest.param(ServerFault.CREDIT, ("AB" + "cdefgh" * 9) * 3, 6, id="two of many customers"),
        pytest.param(ServerFault.FAILED, "ABCDEfghij", 5, id="half of all calls"),
        pytest.param(ServerFault.FAILED, "A" * 60 + "B", None, id="one customer and a mishap"),
        pytest.param(ServerFault.FAILED, "ABCDE" + "f" * 20, None, id="rare"),
        pytest.param(ServerFault.REFUSED, "AB" * 20, None, id="invalid requests"),
        pytest.param(ServerFault.BUSY, "AB" * 20 + "ab" * 16, None, id="cured"),
    ],
)
def test_many_calls_fail(fault, calls, count):
    """A letter is a customer's call, which has failed if it is a capital."""
    tally = Tally()
    for letter in calls:
        if letter.isupper():
            tally.add_failed(letter.lower().encode(), Failure.REFUSAL, fault, 0)
        else:
            tally.add_served(letter.encode(), 100, 0)
    assert tally.failing_calls(60) == (count and (fault, count))
    assert tally.failing_calls(1) is tally.failing_calls(limits.TALLY_S + 1) is None


@pytest.mark.parametrize(
    ("usage", "servers_unit", "is_compared"),
    [
        ({"cost": 2e-05}, "USD", True),
        ({"cost": "0.00002", "currency": "usd"}, "", True),
        ({"cost_in_usd_ticks": 200_000}, "", True),
        ({"cost": {"total_cost": 2e-05}}, "", True),
        (
            {"cost": 0, "is_byok": True, "cost_details": {"upstream_inference_cost": 2e-05}},
            "USD",
            True,
        ),
        ({"cost": 2e-05}, "", False),
        ({"cost": 2e-05}, "EUR", False),
        ({"cost": 2e-05, "currency": "CNY"}, "USD", False),
        ({"estimated_cost": 2e-05}, "USD", True),
        *(({"cost": x}, "USD", False) for x in (0, -1, True, "NaN", 1e300, [1], {}, None)),
    ],
)
def test_only_a_valid_cost_in_the_sellers_currency_is_compared(usage, servers_unit, is_compared):
    tally = Tally()
    for _ in range(limits.MIN_COMPARED_SALES):
        if cost := read_cost(usage):
            tally.add_sale(10, cost)
    assert tally.earned_share("USD", 6, servers_unit) == (Decimal("0.5") if is_compared else None)
    assert without_cost(usage).keys() <= {"is_byok"}
