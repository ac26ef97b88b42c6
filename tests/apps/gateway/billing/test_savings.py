"""How much a customer may save before its streams are buffered."""

from unittest.mock import Mock

import pytest

from tallystick_gateway.billing.savings import Savings

ANN, BOB, SHOP, LAB = (bytes([number]) * 16 for number in range(4))


async def test_the_allowance_is_the_highest_price_plus_a_tenth_of_the_payments():
    savings = Savings()
    for allowance in (3_000, 150):
        savings.raise_allowance(SHOP, allowance)
    savings.add((ANN, SHOP), saved=0, paid=10_000)
    savings.add((ANN, SHOP), saved=4_000, paid=0)
    assert not savings.exceed_allowance((ANN, SHOP))
    savings.add((ANN, SHOP), saved=500, paid=0)
    assert savings.exceed_allowance((ANN, SHOP))
    savings.add((ANN, SHOP), saved=0, paid=5_000)
    assert not savings.exceed_allowance((ANN, SHOP))


async def test_neither_other_customers_nor_other_providers_count():
    savings = Savings()
    savings.raise_allowance(SHOP, 3_000)
    savings.raise_allowance(LAB, 10**9)
    savings.add((ANN, LAB), saved=0, paid=10**9)
    savings.add((ANN, SHOP), saved=3_500, paid=0)
    parties = (ANN, SHOP), (BOB, SHOP), (ANN, LAB)
    assert [*map(savings.exceed_allowance, parties)] == [True, False, False]


@pytest.mark.parametrize(("paid", "most"), [(0, 3_000), (10_000, 4_000)])
def test_a_sum_falls_to_zero_and_only_later_payments_lower_it_further(monkeypatch, paid, most):
    monkeypatch.setattr("tallystick_gateway.billing.savings.asyncio", asyncio := Mock())
    savings, time = Savings(), asyncio.get_running_loop().time
    savings.raise_allowance(SHOP, 3_000)
    time.return_value = 0
    savings.add((ANN, SHOP), saved=3_000, paid=0)
    time.return_value = 2 * 3_600
    savings.add((ANN, SHOP), saved=0, paid=paid)
    savings.add((ANN, SHOP), saved=most, paid=0)
    assert not savings.exceed_allowance((ANN, SHOP))
    savings.add((ANN, SHOP), saved=1, paid=0)
    assert savings.exceed_allowance((ANN, SHOP))


@pytest.mark.parametrize("has_saved", [False, True])
async def test_a_more_expensive_model_raises_the_allowance(worker, has_saved):
    cheap = await worker.reserve()
    cheap.note_savings(saved=3_000_000)
    assert not cheap.may_stream()
    worker.pricing = await worker.publish({"input": 4, "output": 8})
    expensive = await worker.reserve()
    if has_saved:
        expensive.note_savings(saved=1)
    else:
        assert expensive.may_stream()
    assert cheap.may_stream()
