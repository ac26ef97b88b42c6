"""How much a customer may save before its streams are buffered."""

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
