"""`tallystick rows`."""

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "market", "run"]


@pytest.mark.usefixtures("market")
def test_rows_command_shows_a_created_list(run: Run) -> None:
    made = run("list", "make", "alice", "bob", "-k", "alice", "--json").json["list"]
    (row,) = run("rows", "list", "-k", "alice", "--json").json["rows"]
    assert (row["list_id"], len(row["ids"])) == (made, 2)
    ran = run("rows", "list", made, "-k", "alice")
    assert f"list_id={made}  owner=alice  " in ran.out
    assert run("rows", "list", "-k", "bob").out == "0 rows.\n"
    assert run("rows", "list", "--principal", "alice", "--json").json["rows"] == [row]


@pytest.mark.usefixtures("market")
def test_issuer_can_list_all_accounts_of_its_unit(run: Run) -> None:
    shown = run("account", "show", "till", "-k", "alice", "--json").json
    (row,) = run("rows", "account", "till", "-k", "alice", "--json").json["rows"]
    assert row["account"] == shown["account"]
    assert "symbol=USD" in run("rows", "unit", "USD", "-k", "bob").out
    listed = run("rows", "account", "--unit", "USD", "-k", "bob", "--json").json["rows"]
    assert listed
    assert {row["owner"] for row in listed} != {row["owner"]}


@pytest.mark.usefixtures("market")
def test_invalid_row_kind_or_key_is_rejected(run: Run) -> None:
    assert run("rows", "thing").exit_code == 2
    assert run("rows", "account", "ab", "-k", "alice").exit_code == 2
    assert run("rows", "terms", "-k", "alice").exit_code != 0
