"""A profile with many customers' keys: commands ask about few of them, over one connection."""

from pathlib import Path

import pytest
from tests.cli.commands.command_line import cluster, market, run

from tallystick import Client
from tallystick.reading.read_requests import Reader
from tallystick.texts.address_book import FILE_NAME, AccountEntry, load_book
from tallystick_cli.support.account_journal import JOURNAL_NAME
from tallystick_ledger.state_rows import AccountRow

__all__ = ["cluster", "market", "run"]

CUSTOMERS = [f"c{number}" for number in range(8)]


@pytest.fixture
def asked(run, market, monkeypatch):  # noqa: ARG001 - the market has the unit
    """Registers the customers, and returns the list of the keys that then read accounts."""
    assert run("principal", "new", *CUSTOMERS, "zoe").exit_code == 0
    assert run("account", "open", *CUSTOMERS, "zoe", "--unit", "USD").exit_code == 0
    keys, accounts = [], Reader.accounts

    def recording(reader, ids, options, key, deadline_s):
        keys.append(key.public_key)
        return accounts(reader, ids, options, key, deadline_s)

    monkeypatch.setattr(Reader, "accounts", recording)
    return keys


def test_the_key_that_a_name_or_a_unit_points_to_is_tried_first(run, asked, monkeypatch):
    assert run("unit", "new", "EUR", "--issuer", "zoe").exit_code == 0
    assert run("account", "open", "c7", "--unit", "EUR").exit_code == 0
    clients, init = [], Client.__init__
    monkeypatch.setattr(Client, "__init__", lambda *x, **y: clients.append(init(*x, **y)))
    for line in ("account show zoe.usd", "issue c7.eur 1 EUR", "account freeze zoe.usd"):
        asked.clear()
        ran = run(*line.split())
        assert (ran.exit_code, ran.err, len({*asked})) == (0, "Using the key zoe.\n", 2)
    assert len(clients) == 3


def test_a_name_is_only_a_hint(run, asked):
    book = load_book(Path())
    book.accounts["c1.other"] = book.accounts.pop("zoe.usd")
    book.accounts["c2.foreign"] = AccountEntry(bytes(range(16)), "USD")
    book.save()
    assert run("account", "freeze", "c1.other").err == "Using the key zoe.\n"
    assert len({*asked}) > len(CUSTOMERS)
    listed = {
        each["name"]: each["owner"] for each in run("account", "list", "--json").json["accounts"]
    }
    assert [*listed] == ["till", "shop", *(f"{each}.usd" for each in CUSTOMERS), "c1.other"]
    assert listed["c1.other"] == book.principals["zoe"].hex()


def test_a_list_asks_each_customers_key_once(run, asked):
    assert len(run("account", "list", "--json").json["accounts"]) == len(CUSTOMERS) + 3
    assert len(asked) <= len(CUSTOMERS) + 5


@pytest.mark.usefixtures("market")
@pytest.mark.parametrize("is_sent", [False, True])
def test_a_repeat_names_the_accounts_of_a_killed_command(run, monkeypatch, is_sent):
    owners = ["dan", "eve", "fay"]
    assert run("principal", "new", *owners).exit_code == 0
    submit, files = Client.submit, []

    def die_at_second(client, envelope):
        files.append({x: Path(x).read_bytes() for x in (FILE_NAME, JOURNAL_NAME)})
        receipt = submit(client, envelope) if is_sent or len(files) == 1 else None
        if len(files) == 2:
            raise SystemExit(9)
        return receipt

    with monkeypatch.context() as patch:
        patch.setattr(Client, "submit", die_at_second)
        assert run("account", "open", *owners, "--unit", "USD").exit_code == 9
    for name, content in files[-1].items():  # a killed process cleans nothing up
        Path(name).write_bytes(content)
    assert run("account", "open", *owners, "--unit", "USD").exit_code == 0
    for owner in owners:
        with Client.from_profile(key=owner) as client:
            accounts = [row.account for row in client.rows(AccountRow)]
        assert accounts == [load_book(Path()).accounts[f"{owner}.usd"].id]
    assert not Path(JOURNAL_NAME).exists()
