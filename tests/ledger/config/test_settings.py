"""Misspelt environment variables are reported, and unrelated ones are ignored."""

import pytest

from tallystick_ledger.config.settings import misspelt_variable


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("TALLYSTICK_ENDPOINT", "ENDPOINTS"),
        ("TALLYSTICK_VALID_FOR", "VALID_FOR_S"),
        ("tallystick_listen_metric", "LISTEN_METRICS"),
        ("TALLYSTICK_LOG_LEVEL", "LOG__LEVEL"),
        ("TALLYSTICK_PROFLE", "PROFILE"),
        ("TALLYSTICK_RAFT__TICK_MSS", "RAFT__TICK_MS"),
    ],
)
def test_misspelt_variable_gets_suggestion(name: str, meant: str) -> None:
    said = misspelt_variable(["PATH", name])
    assert said == f"unknown environment variable {name}; did you mean TALLYSTICK_{meant}?"


@pytest.mark.parametrize(
    "name",
    [
        "PATH",
        "TALLYSTICK_CA",
        "tallystick_ca",
        "TALLYSTICK_NODES__2__CLIENT",
        "TALLYSTICK_API_KEY",
        "TALLYSTICK_SHOP_ACCOUNT",
        "TALLYSTICK_SERVICE_HOST",
        "TALLYSTICK_SERVICE_PORT_CLIENT",
        "TALLYSTICK_PORT",
        "TALLYSTICK_PORT_7401_TCP_PROTO",
        "TALLYSTICK_LOG_PORT",
    ],
)
def test_unrelated_variables_are_ignored(name: str) -> None:
    assert misspelt_variable([name]) == ""
