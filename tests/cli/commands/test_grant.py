"""`tallystick grant`, `list` and `relation`."""

import shlex
import time
from types import SimpleNamespace

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run

from tallystick_cli.commands import grant as commands

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "market", "run"]


@pytest.mark.usefixtures("market")
def test_grant_commands_create_use_and_end_a_grant(run: Run) -> None:
    listed = run("list", "make", "alice", "bob", "-k", "alice", "--json").json["list"]
    make = ["grant", "make", "till", "bob", "40", "USD", "-k", "alice", "--providers", listed]
    ran = run(*make, "--ratio", "0.25", "--cap", "3", "--priority", "2", "--json")
    assert ran.exit_code == 0, ran.err
    grant = ran.json["grant"]
    assert run("account", "show", grant, "-k", "alice", "--json").json["available"] == str(
        40 * 10**9
    )
    for who in ("alice", "bob"):
        (state,) = run("grant", "list", "-k", who, "--json").json["grants"]
        assert (state["grant"], state["status"], state["ratio"]) == (grant, "OPEN", "0.25")
        assert (state["left"], state["held"]) == (str(40 * 10**9), "0")
        assert run("grant", "list", "-k", who).out.splitlines()[-1] == "1 grant."
    for wrong in (["--ratio", "x"], ["--ratio", "2"], ["--models", "ab"], ["--exclusivity", "z"]):
        assert run(*make, *wrong).exit_code == 2, wrong
    ended = run("grant", "claw-back", grant, "-k", "bob")
    assert ended.out.splitlines()[-1].startswith(f"Ended grant {grant}; sequence number ")
    assert run("grant", "claw-back", grant, "-k", "alice").exit_code == 3
    assert run("grant", "list", "-k", "bob", "--json").json == {"grants": []}
    (state,) = run("grant", "list", "--all", "-k", "bob", "--json").json["grants"]
    assert (state["left"], state["status"]) == ("0", "CLAWED_BACK")
    assert "clawed back" in run("grant", "list", "--all", "-k", "bob").out
    assert run("grant", "claw-back", "ab", "-k", "alice").exit_code == 2


@pytest.mark.usefixtures("market")
@pytest.mark.parametrize("key", [[], ["-k", "alice"]])
def test_the_command_that_make_suggests_lists_the_grant(run: Run, key: list[str]) -> None:
    made = run("grant", "make", "till", "bob", "1", "USD", *key)
    suggestion, summary = made.out.splitlines()
    grant = summary.split()[-1].rstrip(".")
    listed = run(*shlex.split(suggestion.partition("tallystick ")[2]))
    assert grant in listed.out, listed.err
    assert run("grant", "claw-back", grant, "-k", "alice").exit_code == 0


@pytest.mark.usefixtures("market")
def test_third_party_can_state_and_end_a_relation(run: Run) -> None:
    assert run("principal", "new", "registrar").exit_code == 0
    state = ["relation", "state", "alice", "bob", "-k", "registrar"]
    ran = run(*state)
    assert ran.exit_code == 0, ran.err
    assert ran.out.splitlines()[-1].startswith("alice and bob are related; sequence number ")
    assert run(*state).exit_code == 3
    assert run("relation", "end", "bob", "alice", "-k", "registrar").exit_code == 0
    assert run("relation", "state", "alice", "bob", "-k", "alice").exit_code == 3


@pytest.mark.usefixtures("market")
def test_grant_is_not_renewed_once_an_earlier_renewal_may_be_pruned(run: Run, monkeypatch) -> None:
    made = run("grant", "make", "till", "bob", "1", "USD", "--days", "1", "-k", "alice", "--json")
    later_ns = time.time_ns() + 3 * 86_400 * 10**9  # this ledger keeps idempotency keys for a day
    monkeypatch.setattr(commands, "time", SimpleNamespace(time_ns=lambda: later_ns))
    ran = run("grant", "renew", made.json["grant"], "-k", "alice")
    assert (ran.exit_code, "too long ago" in " ".join(ran.err.split())) == (2, True)
