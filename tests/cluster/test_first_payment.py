"""The commands that `tallystick cluster up` prints lead to a payment and a verified receipt."""

import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.client.cli.command_line import Run, run

from tallystick.profile import CLUSTER_DIRECTORY
from tallystick_cluster.layout import CLUSTER_FILE, ClusterLayout
from tallystick_cluster.manage import stop_nodes

__all__ = ["run"]  # a fixture
pytestmark = pytest.mark.cluster


@pytest.fixture(autouse=True)
def cluster_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The directory for the cluster, whose nodes are stopped afterwards."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    # The default deadline of a few seconds is too short for a busy machine.
    monkeypatch.setattr("tallystick.cli.support.cluster_health._DEADLINE_S", 60.0)
    monkeypatch.setattr("tallystick.cli.support.options._REACHABLE_WITHIN_S", 60.0)
    made = tmp_path / CLUSTER_DIRECTORY
    yield made
    if (made / CLUSTER_FILE).exists():
        stop_nodes(ClusterLayout.open(made))


def test_printed_commands_produce_a_verified_receipt(run: Run) -> None:
    started = run("cluster", "up", "--nodes", "1", "--timeout-s", "200")
    assert started.exit_code == 0, started.err
    assert "1 node is running in tallystick-cluster; node 1 leads." in started.out
    lines = [line for line in started.out.splitlines() if line.startswith("  tallystick ")]
    assert len(lines) <= 7
    for line in lines:
        ran = run(*shlex.split(line)[1:])
        assert ran.exit_code == 0, (line, ran.err)
    assert "12.50 USD" in ran.out
    assert ran.out.splitlines()[-1] == "Verified."
    again = run("cluster", "up", "--timeout-s", "200")  # alice and bob already exist
    assert again.out.splitlines()[-1] == "  tallystick status"
    handed_out = run("status", "--profile", f"{CLUSTER_DIRECTORY}/client")
    assert "1 of 1 nodes respond" in handed_out.out
    assert not [*Path(CLUSTER_DIRECTORY, "client").rglob("*.key")]
    status = run("status", "--digest")
    assert "1 of 1 nodes respond, node 1 leads. State digests agree" in status.out
    assert "tallystick-cluster/tallystick.toml" in status.out
