"""Which idempotency keys survive a spreadsheet."""

import pytest

from tallystick_cli.commands.payout.keys import key_problem


@pytest.mark.parametrize(
    "key",
    [
        *("0", "0123", "123456789012", "1.23457E+11", "12e45", "1,001", "1001.0", "1_2", "50%"),
        *("2031-04-01", "4/1", "dec-1", "1-Dez", "April 2031", "10:30", "3 PM", "2031-04-01T10:30"),
        *("=A1", "-a", "'7", "true", "#REF!", "müller-1", "a\u200b", "k" * 201),
    ],
)
def test_keys_that_a_spreadsheet_could_change(key):
    assert key_problem(key)


@pytest.mark.parametrize(
    "key",
    [
        *("7", "12345678901", "pay-007", "may", "salary-2031-04-bob", "pi_3Nx", "dec-1-bob", "A1"),
        "12345678-1234-4123-8123-123456789012",
    ],
)
def test_keys_that_a_spreadsheet_keeps(key):
    assert not key_problem(key)
