"""The database's secret, and what it binds a row to."""

from functools import reduce

import pytest
from sqlalchemy import Boolean, Column, Integer, MetaData, Table, Text

from tallystick import ConfigurationError
from tallystick_gateway.store import encryption
from tallystick_gateway.store.encryption import OLD_SECRET_VARIABLE, SECRET_VARIABLE, Cipher

OWN, OTHER = Cipher("s" * 32), Cipher("t" * 32)


def test_a_ciphertext_opens_only_with_its_secret_and_in_its_row():
    row = dict.fromkeys(("name", "hash", "account", "principal", "mandate", "mandates"), "a")
    stored = row | {"sealed": OWN.encrypt(b"private", row)}
    assert (OWN.decrypt(stored), OTHER.decrypt(stored)) == (b"private", None)
    assert {OWN.decrypt(stored | {column: "b"}) for column in row} == {None}


def test_a_mac_covers_the_table_and_each_value_as_it_is_read_back():
    columns = map(Column, ("a", "b", "c", "mac"), (Integer, Integer, Boolean, Text))
    table = Table("t", MetaData(), *columns)
    row = OWN.sign(table, {"a": True, "b": None, "c": True}) | {"a": 1, "c": True}
    assert OWN.is_genuine(table, row)
    assert not OTHER.is_genuine(table, row)
    assert not OWN.is_genuine(table.to_metadata(MetaData(), name="other"), row)
    nested = reduce(lambda inner, _: [inner], range(20_000), [])
    for forged in ({"a": 2}, {"b": 0}, {"c": False}, {"mac": None}, {"a": nested}):
        assert not OWN.is_genuine(table, row | forged)


def test_secrets_are_long_and_come_from_the_environment_before_a_private_file(
    tmp_path, monkeypatch
):
    created = encryption.create_secret_file(tmp_path)
    assert (tmp_path / "secret").stat().st_mode & 0o777 == 0o600
    assert [x.check for x in encryption.ciphers(tmp_path)] == [created.check]
    monkeypatch.setenv(SECRET_VARIABLE, "s" * 32)
    monkeypatch.setenv(OLD_SECRET_VARIABLE, "t" * 32)
    assert [x.check for x in encryption.ciphers(tmp_path)] == [
        OWN.check,
        OTHER.check,
        created.check,
    ]
    monkeypatch.setenv(SECRET_VARIABLE, "s" * 31)
    with pytest.raises(ConfigurationError):
        encryption.ciphers(tmp_path)
