"""References can be texts, which map to stable numbers."""

import re
from functools import partial
from pathlib import Path
from uuid import UUID

import pytest
from tests.cli.commands.command_line import cluster, market, run

from tallystick import (
    Client,
    InvalidArgument,
    ReferenceUsed,
    Transfer,
    reference_number,
)
from tallystick.building.references import key_number, key_to_pay_with
from tallystick_ledger.ids import HoldId
from tallystick_ledger.proofs.cross_ledger import reference_of

__all__ = ["cluster", "market", "run"]  # fixtures

PI_3NX = 0xE45E1FF84D5C8CBB76D2DB13602C90E0


def test_text_to_reference_number_mapping_is_stable():
    assert reference_number("pi_3Nx") == reference_number(" pi_3Nx\n") == PI_3NX
    assert reference_number("pi_3nx") != PI_3NX
    assert reference_number("\u00e9") == reference_number("e\u0301")
    assert [reference_number(each) for each in (7, "7", "007", "+7", "7.0", "0_7")] == [7] * 6
    assert reference_number(str(2**128 - 1)) == 2**128 - 1
    assert 2**127 <= reference_number("9" * 5_000) < 2**128


def test_bytes_are_opaque_and_a_uuid_is_its_string():
    assert reference_number(b"pi_3Nx") == PI_3NX
    assert len({*map(reference_number, (b"1_23", b"12_3", b"123", b" 123", b"\0", 123))}) == 6
    assert reference_number(UUID(int=7)) == reference_number(str(UUID(int=7))) != 7


@pytest.mark.parametrize("key", ["1_23", "+123", "123.0", " 12_3\n"])
def test_a_number_with_other_characters_than_digits_pays_nothing_but_is_looked_up(key):
    with pytest.raises(InvalidArgument) as caught:
        key_to_pay_with(key)
    assert re.findall(r"reference_number\D+(\d+)", caught.value.advice) == ["123"]
    assert key_number(key) == 123


@pytest.mark.parametrize("key", ["\ufeffdec-1", "dec\u200b-1", "dec\u00a01", "dec-\x001"])
def test_a_key_with_an_invisible_character_pays_nothing_and_keeps_its_number(key):
    with pytest.raises(InvalidArgument):
        key_to_pay_with(key)
    assert key_number(key) == reference_number(key.encode())


def test_ordinary_keys_pay():
    assert {*map(key_to_pay_with, (123, "123", "000123", " 123\n"))} == {123}
    assert key_to_pay_with("pi_3Nx\r\n") == PI_3NX
    for key in ("a_1", "订单 1", "1.5", "1-23", b"1_23", UUID(int=1), "9_" * 39 + "9"):
        assert key_to_pay_with(key) == reference_number(key)


@pytest.mark.usefixtures("market")
def test_a_payment_with_a_refused_key_is_repeated_by_its_number():
    with Client.from_profile(Path(), key="alice") as client:
        client.payments.transfer("till", "shop", 5, idempotency_key=456)
        with pytest.raises(InvalidArgument):
            client.payments.transfer("till", "shop", 5, idempotency_key="45_6", replay=True)
        with pytest.raises(InvalidArgument):
            client.payments.transfer_many(["till"], ["shop"], [5], idempotency_keys=["7_8"])
        with pytest.raises(ReferenceUsed):
            client.payments.transfer("till", "shop", 5, idempotency_key=reference_number("45_6"))


@pytest.mark.parametrize("key", [0, -1, 2**128, True, 1.0, None, ("a",)])
def test_invalid_keys_are_refused(key):
    with pytest.raises(InvalidArgument, match="Invalid idempotency key"):
        key_number(key)


@pytest.mark.parametrize("text", ["", " ", "-1", b""])
def test_empty_and_negative_references_are_refused(text):
    with pytest.raises(InvalidArgument, match="Invalid reference"):
        reference_number(text)


@pytest.mark.extended
@pytest.mark.usefixtures("market")
@pytest.mark.parametrize(
    "command",
    ["transfer till shop 1 USD", "issue till 1 USD", "burn till 1 USD", "reserve till shop 1 USD"],
)
def test_a_repeat_names_the_command_that_shows_the_earlier_record(run, command):
    words = (*command.split(), "-k", "alice", "--idempotency-key")
    sequence = run(*words, "pi_3Nx", "--json").json["receipt"]["sequence"]
    assert run(*words, "pi_other").exit_code == 0
    again = run(*words, "pi_3Nx")
    assert again.exit_code == 3
    advised = again.err.partition("record: tallystick ")[2].split()
    assert (advised[:2], run(*advised).exit_code) == (["show", str(sequence)], 0)


@pytest.mark.usefixtures("market")
def test_a_relayers_transfer_is_found_by_the_id_of_its_hold(run):
    hold = HoldId(bytes(range(16)))
    for reference in (reference_of(hold), 7):
        run("transfer", "till", "shop", "1 USD", "-k", "alice", "--reference", str(reference))
    assert len(run("history", "till", "--reference", hold.hex(), "--json").json["records"]) == 1


@pytest.mark.usefixtures("market")
def test_a_number_too_large_for_a_reference_is_treated_as_text(run):
    words = ("transfer", "till", "shop", "1 USD", "-k", "alice", "--idempotency-key")
    assert run(*words, str(2**128)).exit_code == 0
    assert run(*words, str(reference_number(str(2**128)))).exit_code == 3


@pytest.mark.usefixtures("market")
def test_the_sdk_treats_a_text_and_its_number_alike():
    with Client.from_profile(Path(), key="alice") as client:
        client.payments.transfer("till", "shop", 1, idempotency_key="pi_3Nx")
        with pytest.raises(ReferenceUsed):
            client.payments.transfer("till", "shop", 1, idempotency_key=PI_3NX)


@pytest.mark.usefixtures("market")
@pytest.mark.parametrize(
    "command",
    ["transfer till shop 1 USD", "issue till 1 USD", "burn till 1 USD", "reserve till shop 1 USD"],
)
def test_the_idempotency_key_option_is_a_unique_reference(run, command):
    words = (*command.split(), "-k", "alice")
    assert run(*words, "--idempotency-key", "pi_3Nx").exit_code == 0
    assert run(*words, "--idempotency-key", "pi_3Nx").exit_code == 3
    assert run(*words, "--idempotency-key", "pi_other", "--reference", "7").exit_code == 2


@pytest.mark.usefixtures("market")
def test_an_idempotency_key_pays_once():
    with Client.from_profile(Path(), key="alice") as client:
        pay = partial(client.payments.transfer, "till", "shop", 1)
        pay(idempotency_key="pi_3Nx")
        for again in (
            {"idempotency_key": PI_3NX},
            {"reference": "pi_3Nx", "idempotency_key": PI_3NX},
        ):
            with pytest.raises(ReferenceUsed):
                pay(**again)
        for wrong in (0, "0", "", -1):
            with pytest.raises(InvalidArgument):
                pay(idempotency_key=wrong)
        with pytest.raises(InvalidArgument, match="conflicts"):
            pay(idempotency_key="pi_other", reference=7)


@pytest.mark.usefixtures("market")
@pytest.mark.parametrize(("key", "stored"), [("pi_3Nx", PI_3NX), ("17", 17), (17, 17)])
def test_a_key_finds_the_payment_that_stored_it_as_a_unique_reference(run, key, stored):
    with Client.from_profile(Path(), key="alice") as client:
        till, shop = map(client._connection.ids.account, ("till", "shop"))
        client.send(Transfer(till, shop, client.read_amount("1 USD"), stored, unique=True))
        left = client.accounts.balance(till)
        pay = partial(client.payments.transfer, till, shop, client.read_amount("1 USD"))
        with pytest.raises(ReferenceUsed):
            pay(idempotency_key=key)
        with pytest.raises(TypeError):
            pay(reference=key, unique=True)
        words = ("transfer", "till", "shop", "1 USD", "-k", "alice")
        assert run(*words, "--idempotency-key", str(key)).exit_code == 3
        assert run(*words, "--reference", str(key), "--unique").exit_code == 2
        assert client.accounts.balance(till) == left
