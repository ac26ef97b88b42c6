"""Typed amounts are parsed exactly or rejected."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.client.spelled_amounts import spelled

from tallystick.errors import InvalidArgument
from tallystick.texts.amounts import ParsedAmount, format_amount, parse_amount

UNITS = {"USD": 9, "TOKEN": 0, "EUR-2.X": 2, "1INCH": 4, "E3": 1, "100": 0}


@pytest.mark.parametrize(
    ("text", "steps", "symbol"),
    [
        ("12.50 USD", 12_500_000_000, "USD"),
        ("12.50USD", 12_500_000_000, "USD"),
        (" 0.000000001 USD ", 1, "USD"),
        ("1.0000000000000 USD", 1_000_000_000, "USD"),  # extra trailing zeros are harmless
        ("7 TOKEN", 7, "TOKEN"),
        ("7.00 TOKEN", 7, "TOKEN"),
        ("3.1 EUR-2.X", 310, "EUR-2.X"),
        ("0", 0, ""),
        (f"{2**128 - 1} TOKEN", 2**128 - 1, "TOKEN"),
        ("12,50 USD", 12_500_000_000, "USD"),
        ("0,125 USD", 125_000_000, "USD"),
        ("1,000,000 TOKEN", 1_000_000, "TOKEN"),
        # the unit has no decimals, so the comma cannot be a decimal separator
        ("20,000 TOKEN", 20_000, "TOKEN"),
        ("1,234.50 USD", 1_234_500_000_000, "USD"),
        ("1.234,50 USD", 1_234_500_000_000, "USD"),
        ("1\u202f000 USD", 10**12, "USD"),
        ("1\u2019000.5 USD", 1_000_500_000_000, "USD"),
        ("1 000 TOKEN", 1000, "TOKEN"),
        ("USD 5", 5_000_000_000, "USD"),
        ("\uff11\uff12\uff0e\uff15\u3000\uff35\uff33\uff24", 12_500_000_000, "USD"),
        ("5 1INCH", 50_000, "1INCH"),
        ("5 E3", 50, "E3"),
        ("5.0 100", 5, "100"),
    ],
)
def test_valid_amounts_are_parsed(text: str, steps: int, symbol: str) -> None:
    assert parse_amount(text, UNITS) == ParsedAmount(steps, symbol)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "USD",
        "1500",
        "1 000",
        "-1",
        "+1",
        "1e3",
        "1_000",
        "1,000",
        "1.",
        ".5 USD",
        "1.5",
        "1 usd",
        "1 GBP",
        "0.0000000001 USD",
        "7.5 TOKEN",
        "\u0661\u0662",
        "nan",
        str(2**128),
        f"{2**128} USD",
        "1,2,3 USD",
        "12 34 USD",
        "1.000,000.5 USD",
        "5 USD USD",
    ],
)
def test_invalid_amounts_are_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument):
        parse_amount(text, UNITS)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("12.00", "no unit. Add the unit: 12.00 EUR"),
        ("1,000", "no unit. Add the unit: 12.50 EUR"),
        ("1,000 USD", "can mean 1.000 or 1000"),
        ("1.000 EUR-2.X", "can mean 1.000 or 1000"),
        ("20.000 TOKEN", "can mean 20.000 or 20000"),
        (
            "10 USD E3",
            (
                "contains 2 units. "
                "Put quotation marks around an amount that is an option's value: '5 E3'"
            ),
        ),
        ("5 100", "can mean 5 or 5100"),
        ("10 usd", "lowercase unit symbol. Write 10 USD"),
        ("$5", "does not identify a unit"),
        ("5 \N{EURO SIGN}", "does not identify a unit"),
        ("-5 USD", "is negative"),
        ("\N{MINUS SIGN}5 USD", "is negative"),
        ("1e3", "scientific notation"),
        ("1E3", "scientific notation"),
        ("5 GBP", "GBP is not in the address book"),
        ("0.005 EUR-2.X", "has 2 decimals"),
        ("9" * 5_000, "too long for an amount: 5,000 characters"),
        ("\x1b[2J5", "Invalid amount"),
    ],
)
def test_invalid_amount_error_names_the_cause(text: str, cause: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        parse_amount(text, UNITS, example="EUR")
    assert cause in str(caught.value)
    assert len(str(caught.value)) < 300
    assert "\x1b" not in str(caught.value)


def test_bare_number_uses_the_unit_argument() -> None:
    for text in ("12.50", "12,50", "12.50 USD"):
        assert parse_amount(text, UNITS, unit="USD") == ParsedAmount(12_500_000_000, "USD")
    assert parse_amount("1000", UNITS, unit="USD").steps == 10**12


@given(st.integers(0, 2**128 - 1), st.sampled_from(["USD", "EUR-2.X", "1INCH", "E3"]))
def test_amount_round_trips_through_format_and_parse(steps: int, symbol: str) -> None:
    written = format_amount(steps, symbol, UNITS[symbol])
    assert parse_amount(written, UNITS) == ParsedAmount(steps, symbol)
    if UNITS[symbol] > 0:
        with pytest.raises(InvalidArgument, match="no unit"):
            parse_amount(written.removesuffix(f" {symbol}"), UNITS)


@given(st.integers(0, 2**100), st.sampled_from(list(UNITS)[:5]), st.integers(0, 2**32))
def test_every_notation_parses_to_the_same_amount(steps: int, symbol: str, seed: int) -> None:
    words = spelled(random.Random(seed), steps, symbol, UNITS[symbol])
    assert parse_amount(" ".join(words), UNITS).steps == steps, words


@pytest.mark.parametrize(
    ("steps", "exponent", "written"),
    [
        (0, 9, "0.00 X"),
        (1, 9, "0.000000001 X"),
        (1_500_000_000, 9, "1.50 X"),
        (-1_500_000_000, 9, "-1.50 X"),
        (5, 1, "0.5 X"),
        (1_234, 0, "1234 X"),
        (12_345_678, 0, "12345678 X"),
    ],
)
def test_format_amount_gives_the_expected_text(steps: int, exponent: int, written: str) -> None:
    assert format_amount(steps, "X", exponent) == written
