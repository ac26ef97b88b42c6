"""The advice for a new user's mistakes works when it is followed."""

import re

import pytest
from tests.cli.commands.command_line import cluster, market, run

from tallystick import Client, InvalidArgument, RecordRefused
from tallystick.texts.address_book import AccountEntry, AddressBook

__all__ = ["cluster", "market", "run"]


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_advice_leads_to_a_payment(run, tmp_path):
    opening = "account", "open", "carol", "--unit", "USD"
    run(*re.search(r"`tallystick\s([^`]+)`", run(*opening).err)[1].split())
    assert run(*opening).exit_code == 0
    with Client.from_profile(tmp_path, key="bob") as client:
        with pytest.raises(TypeError, match="read_amount"):
            client.payments.transfer("till", "carol.usd", "12.50 USD")
        with pytest.raises(RecordRefused, match=r"'bob' signed.*key="):
            client.payments.transfer("till", "carol.usd", 1)
    with Client.from_profile(tmp_path, key="alice") as client:
        client.payments.transfer("till", "carol.usd", client.read_amount("12.50 USD"))
    guess = re.search(r"mean '(.*) ACCOUNT'", run("balance").err)[1]
    assert "12.50 USD" in run(*guess.split(), "carol.usd").out


def test_only_the_unit_in_an_accounts_name_may_differ_in_case(tmp_path):
    names = "ann.USD", "bob.usd", "eve.usd", "eve.USD", "ann.main"
    book = AddressBook(tmp_path, accounts={x: AccountEntry(x.encode(), "USD") for x in names})
    found = [book.account(x) for x in ("ann.usd", "bob.USD", "eve.usd", "eve.USD")]
    assert found == [b"ann.USD", b"bob.usd", b"eve.usd", b"eve.USD"]
    for name in ("Ann.usd", "ann.MAIN", "ann.eur"):
        with pytest.raises(InvalidArgument):
            book.account(name)


@pytest.mark.parametrize(
    ("line", "party"),
    [
        ("refund {paid} 1 USD", "the payee of record {paid}"),
        ("meter till shop --model m --usage input=1 --mandate auto", "the owner of shop"),
    ],
)
@pytest.mark.usefixtures("market")
def test_a_missing_key_is_blamed_instead_of_the_operators(run, tmp_path, line, party):
    paid = run("transfer", "till", "shop", "2", "USD", "--json").json["receipt"]["sequence"]
    (tmp_path / "keys/bob.key").unlink()
    ran = run(*line.format(paid=paid).split())
    assert f"This needs a key of {party.format(paid=paid)}." in ran.err
    assert "OPERATE" not in ran.err


@pytest.mark.usefixtures("market")
def test_released_money_is_not_shown_as_going_to_the_payee(run):
    hold = run("reserve", "till", "shop", "5", "USD", "--json").json["hold"]
    number = run("release", hold, "--json").json["receipt"]["sequence"]
    assert re.search(r"hold released 5.00 USD back to till", run("show", str(number)).out)
