"""The address book never loses a name or changes its meaning by accident."""

import json
from pathlib import Path
from uuid import UUID

import pytest
from tests.cli.commands.command_line import Run, cluster, run
from tests.client.fake_node import FakeCluster

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick_cli.support.address_book import (
    AccountEntry,
    AddressBook,
    UnitEntry,
    load_book,
    require_name,
)
from tallystick_ledger.ids import AccountId, PrincipalId, UnitId

__all__ = ["cluster", "run"]  # fixtures

ONE, TWO = bytes(range(16)), b"\xab" * 16


def test_concurrent_saves_lose_no_entries(tmp_path: Path) -> None:
    first, second = load_book(tmp_path), load_book(tmp_path)
    first.accounts["till"] = AccountEntry(AccountId(ONE), "USD")
    first.save()
    second.accounts["shop"] = AccountEntry(AccountId(TWO))
    second.units["USD"] = UnitEntry(UnitId(ONE), 9)
    second.principals["alice"] = PrincipalId(TWO)
    second.save()
    read = load_book(tmp_path)
    assert sorted(read.accounts) == ["shop", "till"]
    assert read == second
    del read.accounts["till"]
    read.save()
    first.principals["bob"] = PrincipalId(ONE)
    first.save()  # it had loaded `till` and did not change it
    assert sorted(load_book(tmp_path).accounts) == ["shop"]


def test_name_is_reassigned_only_with_replace(tmp_path: Path) -> None:
    book = AddressBook(tmp_path / "tallystick-book.json")
    book.accounts["shop"] = AccountEntry(AccountId(ONE), "USD")
    book.units["USD"] = UnitEntry(UnitId(ONE), 9)
    book.save()
    book.accounts |= {"shop": AccountEntry(AccountId(TWO)), "till": AccountEntry(AccountId(TWO))}
    book.units["USD"] = UnitEntry(UnitId(ONE), 2)
    with pytest.raises(InvalidArgument) as caught:
        book.save()
    assert f"shop is {ONE.hex()}, not {TWO.hex()}" in caught.value.message
    assert "9 decimals, not" in caught.value.message
    read = load_book(tmp_path)
    assert read.accounts == {
        "shop": AccountEntry(AccountId(ONE), "USD"),
        "till": AccountEntry(AccountId(TWO)),
    }
    assert read.units["USD"].exponent == 9
    read.accounts["shop"] = AccountEntry(AccountId(ONE))  # the same account, with fewer details
    read.save()
    assert load_book(tmp_path).accounts["shop"].unit == "USD"
    read.accounts["shop"] = AccountEntry(AccountId(TWO))
    read.save(replace=True)
    assert load_book(tmp_path).accounts["shop"].id == TWO


def test_ids_are_accepted_in_uppercase_and_with_whitespace(tmp_path: Path) -> None:
    text = {
        "accounts": {"shop": {"id": f" {TWO.hex().upper()}", "unit": " USD "}},
        "principals": {"al": TWO.hex()},
    }
    (tmp_path / "tallystick-book.json").write_text(json.dumps(text), encoding="utf-16")
    book = load_book(tmp_path)
    assert book.accounts == {"shop": AccountEntry(AccountId(TWO), "USD")}
    assert book.account(f" {ONE.hex().upper()}\n") == ONE
    assert book.account(str(UUID(bytes=ONE))) == book.account(f"0x{ONE.hex()}") == ONE
    with pytest.raises(InvalidArgument, match="32 hexadecimal digits; this one has 31"):
        book.account(ONE.hex()[1:])
    with pytest.raises(InvalidArgument, match="did you mean shop"):
        book.account("shpo")


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("[]", "the file must be an object"),
        ('{"acounts": {}}', "acounts is unknown; did you mean accounts?"),
        ('{"accounts": {\n"a": "x"}}', "accounts.a must be an object"),
        ('{"accounts": {"a": {"id": "x"}}}', "accounts.a.id must be an id"),
        ('{"accounts": {"a": {"id": "00112233445566778899aabbccddeeff", "unit": 1}}}', "unit must"),
        ('{"units": {"A": {"id": "x", "exponent": "9"}}}', "units.A.exponent must be a number"),
        ('{"principals": {"a": 1, "a": 2}}', "duplicate key 'a'"),
        ("", "the file is empty"),
    ],
)
def test_corrupt_address_book_error_names_the_location(
    tmp_path: Path, text: str, told: str
) -> None:
    (tmp_path / "tallystick-book.json").write_text(text)
    with pytest.raises(ConfigurationError) as caught:
        load_book(tmp_path)
    assert told in caught.value.message
    assert "tallystick-book.json" in caught.value.message


def test_invalid_name_is_rejected_with_advice() -> None:
    assert require_name("alice.usd-2") == "alice.usd-2"
    with pytest.raises(InvalidArgument, match="is an id"):
        require_name(TWO.hex().upper())
    for name in ("a" * 65, "zoë", "", ".hidden", "a b"):
        with pytest.raises(InvalidArgument) as caught:
            require_name(name)
        assert "at most 64 letters a-z" in caught.value.advice


@pytest.mark.usefixtures("cluster")
def test_add_commands_need_replace_flag_to_overwrite_a_name(run: Run) -> None:
    for add in (["account", "add"], ["principal", "add"]):
        assert run(*add, "other", ONE.hex()).exit_code == 0
        assert run(*add, "other", ONE.hex()).exit_code == 0  # nothing changes
        refused = run(*add, "other", TWO.hex())
        assert refused.exit_code == 2
        assert "--replace" in refused.err
        assert run(*add, "other", TWO.hex(), "--replace").exit_code == 0
    assert run("unit", "add", "XYZ", ONE.hex(), "--exponent", "2").exit_code == 0
    assert run("unit", "add", "XYZ", ONE.hex(), "--exponent", "9").exit_code == 2
    assert run("unit", "add", "XYZ", ONE.hex(), "--exponent", "9", "--replace").exit_code == 0


def test_principal_is_not_registered_under_a_taken_name(cluster: FakeCluster, run: Run) -> None:
    assert run("principal", "add", "other", ONE.hex()).exit_code == 0
    before = len(cluster.ledger.state.principals)
    assert "already" in run("principal", "new", "other").err
    assert len(cluster.ledger.state.principals) == before
