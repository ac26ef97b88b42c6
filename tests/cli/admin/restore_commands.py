"""Runs the commands that restore a ledger whose membership has changed."""

import shutil
from pathlib import Path

import pytest
from tests.cluster.nodes import Nodes
from typer.testing import CliRunner

from tallystick.profile import write_profile
from tallystick_cli import app
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import stop_nodes
from tallystick_node.admin.key_backup import back_up_keys


@pytest.fixture
def home(changeable: Nodes, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory of a running cluster with an auditor and key backups."""
    directory = changeable.layout.directory
    monkeypatch.setenv("TALLYSTICK_PROFILE", str(directory))
    monkeypatch.setenv("TALLYSTICK_CLUSTER", str(directory))
    profile = directory / "tallystick.toml"
    if not profile.exists():
        endpoints = tuple(changeable.layout.endpoints)
        write_profile(profile, endpoints=endpoints, key="keys/operator.key")
    for raft_id in changeable.raft_ids:
        back_up_keys(changeable.directory(raft_id))
    run("key", "add", "auditor", "--scope", "audit")
    return directory


def run(*words: object) -> str:
    done = CliRunner().invoke(app, [*map(str, words)])
    assert done.exit_code == 0, (done.output, done.exception)
    return done.stdout


def refused(*words: object) -> str:
    done = CliRunner().invoke(app, [*map(str, words)])
    assert done.exit_code != 0, done.output
    return str(done.exception)


def lose(home: Path, *raft_ids: int) -> list[Path]:
    stop_nodes(ClusterLayout.open(home), raft_ids)
    directories = [home / f"node-{each}" for each in raft_ids]
    for each in directories:
        shutil.rmtree(each)
    return directories


def decide_for(backup: Path) -> tuple[object, ...]:
    """Makes a backup, and returns the command that approves its restore."""
    run("backup", backup, "-k", "auditor")
    return ("restore", backup, "--decide", "--yes", "-k", "operator")
