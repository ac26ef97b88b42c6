"""Commands report expected exceptions in one line, and their help shows no Python types."""

import json

import pytest
from tests.client.whole_command import run

from tallystick_ledger.errors import LedgerError

ACCOUNT = b"\xf7\x90'y" * 4


def fail_with(monkeypatch, error):
    def command():
        raise error

    monkeypatch.setattr("tallystick_cli.app", command)


@pytest.mark.parametrize(
    ("error", "code", "message"),
    [
        (LookupError(f"no account {ACCOUNT!r}"), "NOT_FOUND", f"no account {ACCOUNT.hex()}."),
        (ExceptionGroup("tasks", [LookupError("no hold")]), "NOT_FOUND", "no hold."),
        (PermissionError(13, "Permission denied", "a.csv"), "FAILED", "a.csv: Permission denied."),
        (TimeoutError(), "FAILED", "TimeoutError."),
        (ValueError("the hash differs"), "FAILED", "the hash differs."),
        (LedgerError("unknown kind"), "FAILED", "unknown kind."),
    ],
)
def test_a_documented_exception_has_no_traceback(monkeypatch, error, code, message):
    fail_with(monkeypatch, error)
    result = run("--json")
    reported = json.loads(result.out)["error"]
    assert (result.exit_code, reported["code"], reported["message"]) == (1, code, message)
    assert result.err.startswith(f"tallystick: {message}\n")


def test_a_bug_keeps_its_traceback(monkeypatch):
    fail_with(monkeypatch, KeyError("bug"))
    with pytest.raises(KeyError):
        run()


@pytest.mark.parametrize("command", [(), ("transfer",), ("limit",), ("limit", "set")])
def test_flags_have_no_type_in_help(command):
    text = run(*command, "--help").out
    assert "--help" in text
    assert "<bool>" not in text


def test_the_gateway_is_in_the_first_help_panel():
    assert " gateway " in run("--help-all").out.partition("Start here")[2].partition("Money")[0]
