"""Which ledgers `tallystick verify` trusts."""

import pytest

from tallystick import ConfigurationError
from tallystick_cli.commands.receipt.trusted_ledgers import TrustedLedgers


def test_without_a_profile_the_error_asks_for_the_genesis_file(tmp_path, monkeypatch):
    """A customer who only has a receipt gains nothing from starting a ledger."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(ConfigurationError, match="No profile found") as caught:
        TrustedLedgers([], None)
    assert "--genesis" in caught.value.advice
    assert "cluster up" not in str(caught.value)


def test_a_misspelt_variable_keeps_its_own_advice(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("TALLYSTICK_ENDPOINT", "127.0.0.1:1")
    with pytest.raises(ConfigurationError, match="TALLYSTICK_ENDPOINTS") as caught:
        TrustedLedgers([], None)
    assert caught.value.advice == "Correct or remove the variable."
