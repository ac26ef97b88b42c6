"""Mistakes in `--price` and in a route's prices are reported."""

import pytest

from tallystick import InvalidArgument
from tallystick_gateway import Gateway
from tallystick_gateway.cli.shared import routes_of


def routes(price):
    return routes_of("http://127.0.0.1:1/v1", "m", price, None, "USD", 100)


def test_a_threshold_that_may_mean_thousands_is_refused():
    with pytest.raises(InvalidArgument, match="_above_999000"):
        routes("input=1,output=4,input_above_999=2")
    assert routes("input=1,output=4,input_above_1000=2")["m"].prices["input_above_1000"] == "2"


@pytest.mark.extended
async def test_a_gateway_logs_such_a_threshold_once(place, caplog):
    prices = {"input": "2000", "output": "8000", "input_above_32": "4000"}
    async with Gateway(place.settings({"prices": prices})):
        assert caplog.text.count("For 32K tokens, write _above_32000.") == 1


def test_an_extra_comma_is_named():
    with pytest.raises(InvalidArgument, match="comma only between two meters"):
        routes("input=1,output=4,")
