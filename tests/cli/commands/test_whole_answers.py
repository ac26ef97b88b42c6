"""An answer is whole, or says that it is not."""

from pathlib import Path

import pytest
from tests.cli.commands.command_line import cluster, market, run

from tallystick import Client, HistoryFilter, LookupFailed, limits
from tallystick.texts.text_files import MAX_BYTES

__all__ = ["cluster", "market", "run"]
pytestmark = pytest.mark.usefixtures("market")


def test_accounts_are_listed_beyond_a_page(run, monkeypatch):
    before = len(run("account", "list", "-k", "alice", "--json").json["accounts"])
    with Client.from_profile(key="alice") as client:
        for _ in range(5):
            client.accounts.open("USD")
    monkeypatch.setattr(limits, "MAX_PAGE_RECORDS", 2)
    assert len(run("account", "list", "-k", "alice", "--json").json["accounts"]) == before + 5


@pytest.mark.parametrize("command", ["history shop", "history shop --follow", "rows account ID"])
def test_what_a_key_cannot_read_is_an_error(run, command):
    ran = run(*command.replace("ID", "ab" * 16).split(), "-k", "alice", "--json")
    assert (ran.exit_code != 0, ran.json["error"]["code"]) == (True, "NOT_FOUND")


def test_the_sdk_tells_a_hidden_history_from_an_empty_one():
    with Client.from_profile(key="alice") as client:
        assert [*client.history("till", wanted=HistoryFilter(until_ns=1))] == []
        with pytest.raises(LookupFailed):
            client.history.page("shop")


@pytest.mark.parametrize("command", ["verify", "genesis show", "authority add"])
def test_a_huge_file_is_refused(run, command):
    with Path("huge").open("wb") as file:
        file.truncate(MAX_BYTES + 1)
    ran = run(*command.split(), "huge")
    assert ran.exit_code
    assert "larger than 16,777,216 bytes" in ran.err


@pytest.mark.parametrize(
    ("rate", "ratio"),
    [
        ("151.37 TOK=1 USD", (15_137, 100 * 10**9)),
        ("0.5 TOK=0.0000000001 USD", (5, 1)),
        ("150 TOK=1.5 USD", (150, 1_500_000_000)),
    ],
)
def test_a_rate_may_have_more_decimals_than_its_unit(run, rate, ratio):
    run("unit", "new", "TOK", "--exponent", "0", "--issuer", "bob")
    run("account", "open", "--unit", "TOK", "--name", "stock", "-k", "bob")
    ran = run("quote", "exchange", "stock", "shop", "9 TOK", "--rate", rate, "-k", "bob", "--json")
    assert (int(ran.json["give"]), int(ran.json["take"])) == ratio
