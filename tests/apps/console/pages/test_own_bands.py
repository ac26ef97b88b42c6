"""In another currency than the vendor's, the form saves only the bands that the seller enters."""

from contextlib import nullcontext
from decimal import Decimal
from functools import partial
from types import SimpleNamespace

import pytest

from tallystick import Meter
from tallystick_console.errors import PageError
from tallystick_console.pages import new_models
from tallystick_console.pages.price_fields import read_own_bands, require_price_changes
from tallystick_console.web.site import PageRequest
from tallystick_gateway.facts.costs import Cost
from tallystick_gateway.facts.model import ModelFacts

VISIT = SimpleNamespace(gettext=lambda message, **values: message % values)
VISIT.number = partial(PageRequest.number, VISIT)
BANDS = {0: {Meter.INPUT: Decimal(1)}, 256_000: {Meter.INPUT: Decimal(3)}}


def row_in(unit, billed_in="", **fields):
    facts = ModelFacts("m", cost=Cost("USD", BANDS, billed_in=billed_in))
    typed = dict.fromkeys(new_models._FIELDS, "") | {"matches": "yes", "input": "2"} | fields
    return new_models._Row(facts, unit, typed)


@pytest.mark.parametrize(
    ("unit", "billed_in", "derived"), [("USD", "", "6"), ("CNY", "", None), ("USD", "CNY", None)]
)
def test_bands_are_derived_only_in_the_shops_currency(unit, billed_in, derived):
    console = SimpleNamespace(exponent=9)
    proposed = new_models._proposed_prices(console, row_in(unit, billed_in), None, None)
    assert proposed.get("input_above_256000") == derived


@pytest.mark.parametrize("one_price", ["", "yes"])
@pytest.mark.parametrize("prices", [{}, {"input_above_128000": "3"}])
def test_the_seller_chooses_between_bands_and_one_price(one_price, prices):
    row = row_in("CNY", one_price=one_price)
    row.prices = {"input": "2"} | prices
    if bool(one_price) == bool(prices):
        with pytest.raises(PageError, match="confirm one price"):
            new_models._require_complete(VISIT, row)
    else:
        new_models._require_complete(VISIT, row)


@pytest.mark.parametrize(
    ("above", "price"), [("", "3"), ("256000", ""), ("256", "3"), ("128K", "3"), ("128000", "3")]
)
def test_an_incomplete_or_repeated_band_is_refused(above, price):
    first = {"band0_above": "128000", "band0_output": "20"}
    assert read_own_bands(VISIT, first, 2) == {"output_above_128000": "20"}
    with pytest.raises(PageError):
        read_own_bands(VISIT, first | {"band1_above": above, "band1_input": price}, 2)


@pytest.mark.parametrize("above", ["128,000", "128K", "128 k", "\uff11\uff12\uff18\uff2b"])
def test_a_threshold_may_be_spelt_as_vendors_do(above):
    row = {"band0_above": above, "band0_input": "3"}
    assert read_own_bands(VISIT, row, 1) == {"input_above_128000": "3"}


@pytest.mark.parametrize("above", ["128.000", "12,80", "1M", "K", "1.5K", "-1000"])
def test_an_unclear_threshold_is_refused_with_examples(above):
    with pytest.raises(PageError, match=f"tokens: {above}. .* 128K"):
        read_own_bands(VISIT, {"band0_above": above, "band0_input": "3"}, 1)


@pytest.mark.parametrize(
    ("rows", "refused"),
    [
        ({"input_above_128000": "2.0", "input_above_256000": "6"}, "128,000"),
        ({"input_above_128000": "3", "input_above_256000": "3"}, "256,000"),
        ({"output_above_128000": "free"}, "128,000"),
        ({"input_above_128000": "2", "output_above_128000": "9"}, None),
        ({"input_above_128000": "3", "input_above_256000": "2"}, None),
    ],
)
def test_a_row_that_changes_no_price_is_refused(rows, refused):
    prices = {"input": "2", "output": "free", "input_above_64000": ""} | rows
    with pytest.raises(PageError, match=f"above {refused} tokens") if refused else nullcontext():
        require_price_changes(VISIT, prices, rows)
