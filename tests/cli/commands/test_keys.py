"""Key selection and key names in commands, and the errors for missing keys."""

import json
from pathlib import Path

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run

from tallystick_cli.support.address_book import FILE_NAME

__all__ = ["cluster", "market", "run"]

pytestmark = [pytest.mark.usefixtures("market"), pytest.mark.thorough]


def test_account_owners_key_is_selected_by_default(run: Run) -> None:
    paid = run("transfer", "till", "shop", "5 USD")
    assert (paid.exit_code, paid.err) == (0, "Using the key alice.\n")
    assert "Paid 5.00 USD from till to shop" in paid.out
    assert run("transfer", "till", "shop", "5 USD", "--json").err == ""
    sequence = run("transfer", "till", "shop", "5 USD", "--json").json["receipt"]["sequence"]
    hold = run("reserve", "till", "shop", "5 USD", "--json").json["hold"]
    assert "2.00 USD" in run("capture", hold, "2 USD").out
    assert "Using the key bob" in run("release", hold).err
    assert "Refunded 1.00 USD" in run("refund", str(sequence), "1 USD").out
    assert "Issued 1.00 USD to shop" in run("issue", "shop", "1 USD").out
    assert "shop can spend" in run("account", "show", "shop").out
    assert run("account", "list").out.endswith("2 accounts.\n")


def test_explicit_key_overrides_the_default(run: Run) -> None:
    for who in ("operator", "bob"):
        refused = run("transfer", "till", "shop", "5 USD", "-k", who)
        assert refused.exit_code == 3
        assert f"till belongs to alice; the key {who} cannot sign for it." in refused.err
        assert "Add -k alice." in refused.err
        assert "Record 0" not in refused.err


def test_error_names_the_missing_owner_key(run: Run, tmp_path: Path) -> None:
    account = run("account", "open", "--unit", "USD", "-k", "alice").out.split()[-1]
    (tmp_path / "keys" / "alice.key").unlink()
    for name, owner in (("till", "NAME"), (account.rstrip("."), "alice")):
        refused = run("transfer", name, "shop", "5 USD")
        assert refused.exit_code == 3
        assert f"No key in keys/ belongs to the owner of {name}." in refused.err
        assert f"Pass the owner's key: -k {owner}." in refused.err


def test_commands_accept_and_show_key_names(run: Run) -> None:
    assert run(*["key", "add", "agent", "--scope", "spend", "-k", "alice"]).exit_code == 0
    shown = run("key", "show", "agent", "--json").json
    assert Path(shown["path"]) == Path("keys/agent.key")
    listed = run("key", "list", "--json").json["keys"]
    assert [key["name"] for key in listed] == ["agent", "alice", "bob", "operator"]
    assert "operator\toperator" in run("key", "list").out
    limited = run("limit", "set", "3 USD", "--of-key", "agent")
    assert limited.out.startswith("Limited key agent to 3.00 USD a day. ")
    assert "key agent" in run("limit", "list", "-k", "alice").out
    assert run("transfer", "till", "shop", "4 USD", "-k", "agent").exit_code == 3
    principals = run("principal", "list", "--json").json["principals"]
    assert principals[0]["keys"] == ["agent", "alice"]
    assert run("limit", "end", "USD", "--of-key", "agent").exit_code == 0
    assert run("key", "revoke", "agent").out == "Revoked agent.\n"
    unknown = run("key", "kill", "nobody", "-k", "alice")
    assert (unknown.exit_code, "key list" in unknown.err) == (2, True)


def test_misspelled_record_kind_gets_a_suggestion(run: Run) -> None:
    refused = run("history", "till", "--kind", "transfr")
    assert "Unknown kind 'transfr'; did you mean TRANSFER?" in refused.err
    assert ", RESERVE," in refused.err


def test_huge_numeric_arguments_do_not_crash_commands(run: Run) -> None:
    huge = "9" * 40
    assert run("history", "till", "--limit", huge).exit_code == 0
    refused = run("receipt", "till", huge)
    assert (refused.exit_code, "less than or equal to" in refused.err) == (2, True)


def test_hexadecimal_sequence_number_is_rejected(run: Run) -> None:
    refused = run("show", "0x10")
    assert (refused.exit_code, "Invalid envelope ID or sequence" in refused.err) == (2, True)


def test_non_utf8_argument_is_rejected(run: Run) -> None:
    for line in ("name add model zo\udceb -k bob", "name list model zo\udceb"):
        refused = run(*line.split())
        assert (refused.exit_code, "not valid UTF-8" in refused.err) == (2, True)


def test_limit_on_an_owner_key_is_rejected_with_advice(run: Run) -> None:
    refused = run("limit", "set", "3 USD", "--of-key", "alice")
    assert refused.exit_code == 3
    assert "Key limits apply to SPEND keys" in refused.err
    assert "tallystick key add NAME --scope spend" in refused.err


def test_bare_seed_key_file_works_once_registered(run: Run, tmp_path: Path) -> None:
    seed = "5a" * 32
    bare = tmp_path / "keys" / "carol.key"
    bare.write_text(seed)
    bare.chmod(0o600)
    unknown = run("account", "open", "--unit", "USD", "--name", "carols", "-k", "carol")
    assert (unknown.exit_code, "has no principal" in unknown.err) == (6, True)
    assert run("principal", "new", "carol").exit_code == 0
    bare.write_text(seed)
    assert (
        run(*["account", "open", "--unit", "USD", "--name", "carols", "-k", "carol"]).exit_code == 0
    )


def test_unit_missing_from_address_book_is_read_from_the_ledger(run: Run, tmp_path: Path) -> None:
    wrong = run("unit", "list", "--json").json["units"][0]["unit"]
    book = json.loads((tmp_path / FILE_NAME).read_text())
    book["units"] = {}
    (tmp_path / FILE_NAME).write_text(json.dumps(book))
    assert "Paid 5.00 USD" in run("transfer", "till", "shop", "5 USD", "-k", "alice").out
    refused = run("unit", "add", "USD", wrong, "--exponent", "2")
    assert (refused.exit_code, "as USD with 9 decimals" in refused.err) == (2, True)
    (tmp_path / "keys" / "alice.key").unlink()
    paid = run("transfer", "shop", "till", "0.000000005 USD", "-k", "bob")
    assert "Paid 0.000000005 USD from shop" in paid.out


def test_all_keys_of_a_principal_are_listed_with_their_state(run):
    """Includes a key whose file is held by someone else."""
    added = [
        run("key", "add", name, "--scope", scope, "-k", "alice", "--json").json
        for name, scope in (("agent", "spend"), ("thief", "read"))
    ]
    Path("keys/thief.key").unlink()
    assert run("key", "revoke", "agent", "-k", "alice").exit_code == 0
    listed = run("key", "registered", "-k", "alice").out
    assert "alice\towner\tactive\trecord" in listed
    assert "agent\tspend\trevoked by record" in listed
    assert f"{added[1]['public_key']}\tread\tactive" in listed
    assert "The ledger has 3 keys." in listed
    sequence = added[0]["receipt"]["sequence"]
    then = run("key", "registered", "-k", "alice", "--at", str(sequence), "--json").json["keys"]
    assert [(key["scope"], key["status"]) for key in then] == [
        ("owner", "active"),
        ("spend", "active"),
    ]


def test_commands_warn_when_a_principal_has_many_keys(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    added = run("key", "add", "first", "--scope", "read", "-k", "alice")
    assert "including revoked and expired keys" not in added.out
    monkeypatch.setattr("tallystick_cli.support.session._MANY_KEYS", 3)
    added = run("key", "add", "second", "--scope", "read", "-k", "alice")
    assert "3, including revoked and expired keys" in added.out
    opened = run("channel", "open", "till", "shop", "5", "USD", "-k", "alice")
    assert "4, including revoked and expired keys" in opened.out
