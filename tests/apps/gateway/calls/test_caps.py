"""Which output cap fits an amount. A token of the prompt costs 2, and one of output 8."""

import pytest

from tallystick_gateway.calls.caps import largest_cap


@pytest.mark.parametrize(
    ("fields", "amount", "cap"),
    [
        ({}, 20 + 8 * 30, 30),
        ({}, 20 + 8 * 30 - 1, 29),
        ({}, 27, 0),
        ({}, 99_999, 100),
        ({"n": 4}, 20 + 8 * 4 * 30, 30),
        ({"n": 4, "thinking_budget": 5}, 20 + 8 * 4 * 30, 25),
    ],
)
async def test_the_largest_cap_covers_all_choices_and_their_thinking(worker, fields, amount, cap):
    request = worker.plan(await worker.upstream(), **fields).request
    assert largest_cap(request, worker.pricing, 10, amount) == cap
