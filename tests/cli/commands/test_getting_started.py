"""A new user's first commands: several at once, and with the names that result."""

from pathlib import Path

import pytest
from tests.cli.commands.command_line import Run, cluster, run
from tests.client.fake_node import FakeCluster

from tallystick_cluster.commands.cluster import _next_steps

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "run"]  # fixtures


def test_one_command_creates_several_principals_with_accounts(
    cluster: FakeCluster, run: Run
) -> None:
    made = run("principal", "new", "alice", "bob", "--json").json["principals"]
    assert [each["name"] for each in made] == ["alice", "bob"]
    assert run("unit", "new", "USD", "--issuer", "alice").exit_code == 0
    opened = run("account", "open", "alice", "bob", "--unit", "USD", "--json").json["accounts"]
    assert [each["name"] for each in opened] == ["alice.usd", "bob.usd"]
    owners = {row.owner.hex() for row in cluster.ledger.state.accounts}
    assert {each["principal"] for each in made} <= owners
    second = run("account", "open", "--unit", "USD", "--name", "till", "-k", "bob", "--json").json
    assert second["name"] == "till"
    assert "already" in run("account", "open", "bob", "--unit", "USD").err


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize(
    ("line", "told"),
    [
        (
            "principal new a b --key-file x.key",
            "--key-file cannot be used with multiple principals",
        ),
        ("principal new a zoë", "Invalid address book name"),
        ("account open a b --unit USD --name x", "cannot share a --name"),
        ("account open a --unit USD -k b", "cannot be combined with --key"),
        (f"account open --unit {'ab' * 16}", "Missing account name"),
    ],
)
def test_conflicting_arguments_are_rejected(run: Run, line: str, told: str) -> None:
    ran = run(*line.split())
    assert ran.exit_code == 2
    assert told in ran.err


def test_suggested_next_step_depend_on_the_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr("sys.argv", ["tallystick"])
    monkeypatch.delenv("TALLYSTICK_PROFILE", raising=False)
    here, elsewhere = Path("tallystick-cluster"), Path("my cluster")
    for place in (here, elsewhere):
        place.mkdir()
        (place / "tallystick.toml").touch()
    assert "export" not in _next_steps(here, is_new=True)
    assert f"  export TALLYSTICK_PROFILE='{tmp_path}/my cluster'" in _next_steps(
        elsewhere, is_new=True
    )
    (tmp_path / "tallystick.toml").touch()  # commands would use this one instead
    assert "export TALLYSTICK_PROFILE=" in _next_steps(here, is_new=False)
    (here / "marketplace.toml").touch()
    assert _next_steps(here, is_new=True).endswith("tallystick marketplace set-up")
