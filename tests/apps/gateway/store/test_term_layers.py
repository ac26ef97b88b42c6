"""An API key's terms can only narrow those of its customer."""

import pytest

from tallystick_gateway.store.terms import NOTHING, combine, narrowed


@pytest.mark.parametrize(
    ("name", "first", "second", "expected"),
    [
        ("max_price", "output=8", "output=15", "output=8"),
        ("max_price", "input=10,output=0.5", "input=9.5", "input=9.5,output=0.5"),
        ("max_price", "output=8", "", "output=8"),
        ("expires_at", 900, 1_000, 900),
        ("expires_at", 900, 0, 900),
        ("rate_limit", 9, 10, 9),
        ("rate_limit", 9, 0, 9),
        *(
            (name, *case)
            for name in ("models", "providers", "regions")
            for case in (
                (("a", "b"), ("b", "c"), ("b",)),
                (("a",), (), ("a",)),
                (("a",), ("b",), NOTHING),
            )
        ),
    ],
)
def test_the_stricter_restriction_applies_in_either_order(name, first, second, expected):
    for general, specific in ((first, second), (second, first)):
        assert combine({name: general}, {name: specific})[name] == expected
        assert narrowed({name: general}, {name: specific})[name] == expected


def test_the_most_specific_discount_applies_and_narrowing_adds_none():
    assert combine({"discount": 500}, {"discount": 0})["discount"] == 0
    assert combine({"discount": 500}, {})["discount"] == 500
    assert narrowed({}, {"discount": 500}) == {}
